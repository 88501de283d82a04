// Package codec has the primitives of Tercet's binary formats: LEB128 varints, length-prefixed bytes and flag bytes. Every value
// has exactly one encoding, so replicas can compare and hash encoded state.
package codec

import (
	"encoding/binary"
	"errors"
)

// ErrMalformed is returned for bytes that are not a valid encoding.
var ErrMalformed = errors.New("malformed encoding")

// Reader decodes a byte slice. It never panics: the first failure sets Failed, and every later call returns a zero value, so
// a decoder checks once, at its end.
type Reader struct {
	// Rest is the input that has not been read.
	Rest   []byte
	Failed bool
}

// Fail marks the input as malformed.
func (r *Reader) Fail() { r.Failed, r.Rest = true, nil }

// Byte reads one byte.
func (r *Reader) Byte() byte {
	if len(r.Rest) == 0 {
		r.Fail()
		return 0
	}
	v := r.Rest[0]
	r.Rest = r.Rest[1:]
	return v
}

// Bool reads a byte that is 0 or 1.
func (r *Reader) Bool() bool {
	v := r.Byte()
	if v > 1 {
		r.Fail()
	}
	return v == 1
}

// Flags reads a byte in which only the lowest n bits may be set.
func (r *Reader) Flags(n int) byte {
	b := r.Byte()
	if b>>n != 0 {
		r.Fail()
	}
	return b
}

// Uvarint reads an unsigned varint. It accepts only the shortest form.
func (r *Reader) Uvarint() uint64 {
	if len(r.Rest) != 0 && r.Rest[0] < 0x80 {
		v := uint64(r.Rest[0])
		r.Rest = r.Rest[1:]
		return v
	}
	v, n := binary.Uvarint(r.Rest)
	if n <= 0 || (n > 1 && r.Rest[n-1] == 0) {
		r.Fail()
		return 0
	}
	r.Rest = r.Rest[n:]
	return v
}

// UpTo reads an unsigned varint of at most limit.
func (r *Reader) UpTo(limit uint64) uint64 {
	v := r.Uvarint()
	if v > limit {
		r.Fail()
		return 0
	}
	return v
}

// Varint reads a zigzag varint.
func (r *Reader) Varint() int64 {
	u := r.Uvarint()
	return int64(u>>1) ^ -int64(u&1)
}

// Uint64 reads eight little-endian bytes.
func (r *Reader) Uint64() uint64 {
	if len(r.Rest) < 8 {
		r.Fail()
		return 0
	}
	v := binary.LittleEndian.Uint64(r.Rest)
	r.Rest = r.Rest[8:]
	return v
}

// Take returns the next n bytes without copying them.
func (r *Reader) Take(n uint64) []byte {
	if n > uint64(len(r.Rest)) {
		r.Fail()
		return nil
	}
	v := r.Rest[:n:n]
	r.Rest = r.Rest[n:]
	return v
}

// Bytes returns a length-prefixed field without copying it.
func (r *Reader) Bytes() []byte { return r.Take(r.Uvarint()) }

// Text returns a copy of a length-prefixed field.
func (r *Reader) Text() string { return string(r.Bytes()) }

// Count reads the length of a list whose items take at least size bytes each. It fails if the rest of the input cannot hold them,
// so the result is safe to allocate by.
func (r *Reader) Count(size uint64) int {
	n := r.Uvarint()
	if n > uint64(len(r.Rest))/size {
		r.Fail()
		return 0
	}
	return int(n)
}

// Done reports whether all input was read without a failure.
func (r *Reader) Done() bool { return !r.Failed && len(r.Rest) == 0 }

// Err returns ErrMalformed unless Done.
func (r *Reader) Err() error {
	if r.Done() {
		return nil
	}
	return ErrMalformed
}

// AppendVarint appends a zigzag varint.
func AppendVarint(b []byte, v int64) []byte {
	return binary.AppendUvarint(b, uint64(v<<1)^uint64(v>>63))
}

// AppendBytes appends a length-prefixed field.
func AppendBytes[T ~string | ~[]byte](b []byte, s T) []byte {
	b = binary.AppendUvarint(b, uint64(len(s)))
	return Append(b, s)
}

// AppendBool appends 0 or 1.
func AppendBool(b []byte, v bool) []byte {
	if v {
		return append(b, 1)
	}
	return append(b, 0)
}

// UvarintLen returns the size of v as an unsigned varint.
func UvarintLen(v uint64) int {
	n := 1
	for v >= 0x80 {
		v >>= 7
		n++
	}
	return n
}
