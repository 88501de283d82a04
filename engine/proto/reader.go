package proto

import "tercet.dev/tercet/internal/codec"

// ErrMalformed is returned by every decoder in this package for invalid input.
var ErrMalformed = codec.ErrMalformed

// Reader adds the decoders of the engine's types to codec.Reader.
type Reader struct{ codec.Reader }

// NewReader returns a Reader over b.
func NewReader(b []byte) Reader { return Reader{codec.Reader{Rest: b}} }

// nested returns a reader of the next length-prefixed field. It inherits a failure of r.
func (r *Reader) nested() Reader {
	field := r.Bytes()
	return Reader{codec.Reader{Rest: field, Failed: r.Failed}}
}

// Flags packs conditions into a byte, the first into the lowest bit.
func Flags(list ...bool) byte {
	var b byte
	for i, on := range list {
		if on {
			b |= 1 << i
		}
	}
	return b
}
