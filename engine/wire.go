package engine

import "tercet.dev/tercet/internal/codec"

// errMalformed is returned by every decoder in this package for invalid input.
var errMalformed = codec.ErrMalformed

// reader adds the decoders of the engine's types to codec.Reader.
type reader struct{ codec.Reader }

func newReader(b []byte) reader { return reader{codec.Reader{Rest: b}} }

// nested returns a reader of the next length-prefixed field. It inherits a failure of r.
func (r *reader) nested() reader {
	field := r.Bytes()
	return reader{codec.Reader{Rest: field, Failed: r.Failed}}
}
