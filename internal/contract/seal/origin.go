package seal

import "tercet.dev/tercet/internal/codec"

const (
	// OriginsTable is the Query.Table that asks for Origins in place of idempotency keys. In the State,
	// IdempotentUntil is then when the cell's last origin of any topic expires. It needs feature level 5.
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

// EncodeOrigins returns the Query.Key that asks which of the origins a cell holds.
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
