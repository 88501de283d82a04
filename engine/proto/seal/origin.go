package seal

import "tercet.dev/tercet/internal/codec"

const (
	// OriginsTable records when the cell's last origin expires. Between nodes, its name also marks a Request for origins.
	OriginsTable = "\xfforigins"

	// OriginStored replaces the origin of a message that some cell has stored, and makes it a duplicate.
	// Real origins end with a number.
	OriginStored = "stored"
	// UnknownOriginal is the log index that such a duplicate has for its original, if that is gone. The
	// log's first entry holds no message.
	UnknownOriginal = 1
)

// An Origin identifies a message from another region. ID is the value of limits.OriginHeader.
type Origin struct{ Deployment, Key, ID string }

// EncodeOrigins returns origins as they travel between nodes.
func EncodeOrigins(origins []Origin) string {
	var b []byte
	for _, o := range origins {
		b = codec.AppendBytes(codec.AppendBytes(codec.AppendBytes(b, o.Deployment), o.Key), o.ID)
	}
	return string(b)
}

// DecodeOrigins is the inverse of EncodeOrigins.
func DecodeOrigins(text string) (origins []Origin, err error) {
	r := codec.Reader{Rest: []byte(text)}
	for len(r.Rest) > 0 {
		origins = append(origins, Origin{r.Text(), r.Text(), r.Text()})
	}
	return origins, r.Err()
}
