package proto

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strconv"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/codec"
)

// DebounceLevel is the feature level from which the debounce headers take effect.
const DebounceLevel = feature.Level8

// The message headers that debounce a delayed message. No delivery has them: a consumer that published the message
// again with its debounce key would replace a newer one.
const (
	// HeaderDebounceKey makes the message replace the one of its topic, deployment and debounce key that is not due yet.
	HeaderDebounceKey = "tercet-debounce-key"
	// HeaderDebounceMaxWait bounds the due time, in seconds from the first message of a series of replacements.
	HeaderDebounceMaxWait = "tercet-debounce-max-wait-seconds"
)

func (h Header) debounces() bool {
	return h.Name == HeaderDebounceKey || h.Name == HeaderDebounceMaxWait
}

// HasDebounce reports whether headers has a debounce header.
func HasDebounce(headers []Header) bool { return slices.ContainsFunc(headers, Header.debounces) }

// WithoutDebounce returns the other headers, and leaves its argument unchanged.
func WithoutDebounce(headers []Header) []Header {
	if !HasDebounce(headers) {
		return headers
	}
	return slices.DeleteFunc(slices.Clone(headers), Header.debounces)
}

// DebounceKey is 127 bits of the SHA-256 of a deployment and a debounce key. The lowest bit is set, so zero is no key.
type DebounceKey struct{ Hi, Lo uint64 }

// Series describes the delayed messages of one debounce key that have replaced each other.
type Series struct {
	Key     DebounceKey
	Since   int64  // cluster time at which the first was published
	MaxWait uint32 // the lowest maximum wait that any of them named, in seconds; 0 for none
}

// Debounced reports whether there is a debounce key.
func (s *Series) Debounced() bool { return s.Key.Lo != 0 }

// Series returns the series that the record would begin at cluster time now. It is zero without a debounce key.
func (rec *Record) Series(now int64) Series {
	var key []byte
	var maxWait uint64
	in := NewReader(rec.headerBytes)
	for range rec.Headers {
		switch name, value := in.Bytes(), in.Bytes(); string(name) {
		case HeaderDebounceKey:
			key = value
		case HeaderDebounceMaxWait:
			maxWait, _ = strconv.ParseUint(string(value), 10, 32) // the server has validated it
		}
	}
	if len(key) == 0 {
		return Series{}
	}
	var buf [128]byte
	sum := sha256.Sum256(append(codec.AppendBytes(buf[:0], rec.Deployment), key...))
	hash := DebounceKey{binary.BigEndian.Uint64(sum[:]), binary.BigEndian.Uint64(sum[8:]) | 1}
	return Series{Key: hash, Since: now, MaxWait: uint32(maxWait)}
}

// Append appends the stored form of the series, which may be zero.
func (s *Series) Append(b []byte) []byte {
	b = codec.AppendBool(b, s.Debounced())
	if !s.Debounced() {
		return b
	}
	b = binary.LittleEndian.AppendUint64(b, s.Key.Hi)
	b = binary.LittleEndian.AppendUint64(b, s.Key.Lo)
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(s.Since)), uint64(s.MaxWait))
}

// Series reads what Series.Append wrote.
func (r *Reader) Series() Series {
	if !r.Bool() {
		return Series{}
	}
	s := Series{Key: DebounceKey{r.Uint64(), r.Uint64()}, Since: int64(r.UpTo(1 << 61)), MaxWait: uint32(r.UpTo(1<<32 - 1))}
	if !s.Debounced() {
		r.Fail()
	}
	return s
}
