package proto

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/internal/codec"
)

// A coder encodes fields or decodes them, so that a command's layout method describes its format once, for both directions. It decodes
// from r if that is set, and otherwise appends to b. It is passed by value to keep it off the heap.
type coder struct {
	b []byte
	r *Reader
}

// encoder starts the encoding of a command.
func encoder(b []byte, kind Kind) coder { return coder{b: append(b, byte(kind), commandVersion)} }

// decodeLayout decodes the body of a command that has a layout method.
func decodeLayout[T any, C interface {
	*T
	Command
	layout(coder) coder
}](r *Reader) Command {
	c := C(new(T))
	c.layout(coder{r: r})
	return c
}

// flags encodes or decodes up to eight booleans as one byte, with the first field in its lowest bit.
func (f coder) flags(fields ...*bool) coder {
	var bits byte
	if f.r != nil {
		bits = f.r.Flags(len(fields))
	}
	for i, v := range fields {
		if f.r != nil {
			*v = bits&(1<<i) != 0
		}
		bits |= Bit(*v, 1<<i)
	}
	if f.r == nil {
		f.b = append(f.b, bits)
	}
	return f
}

// enum encodes or decodes one byte. Decoding fails unless it is from first to last.
func (f coder) enum(v *uint8, first, last uint8) coder {
	if f.r == nil {
		f.b = append(f.b, *v)
	} else if *v = f.r.Byte(); *v < first || *v > last {
		f.r.Fail()
	}
	return f
}

// text encodes or decodes strings, each with its length.
func (f coder) text(fields ...*string) coder {
	for _, v := range fields {
		if f.r != nil {
			*v = f.r.Text()
		} else {
			f.b = codec.AppendBytes(f.b, *v)
		}
	}
	return f
}

// varint encodes or decodes signed numbers.
func (f coder) varint(fields ...*int64) coder {
	for _, v := range fields {
		if f.r != nil {
			*v = f.r.Varint()
		} else {
			f.b = codec.AppendVarint(f.b, *v)
		}
	}
	return f
}

// uvarint encodes or decodes unsigned numbers.
func (f coder) uvarint(fields ...*uint64) coder {
	for _, v := range fields {
		if f.r != nil {
			*v = f.r.Uvarint()
		} else {
			f.b = binary.AppendUvarint(f.b, *v)
		}
	}
	return f
}

// bytes encodes or decodes a value with its length. Decoding copies it.
func (f coder) bytes(v *[]byte) coder {
	if f.r != nil {
		*v = slices.Clone(f.r.Bytes())
	} else {
		f.b = codec.AppendBytes(f.b, *v)
	}
	return f
}

func (f coder) texts(v *[]string) coder { return code(f, v, (*Reader).strings, appendStrings) }

func (f coder) id(v *StreamID) coder { return code(f, v, (*Reader).StreamID, AppendStreamID) }

func (f coder) ids(v *[]StreamID) coder { return code(f, v, (*Reader).streamIDs, appendStreamIDs) }

func (f coder) positions(v *[]StreamPosition) coder {
	return code(f, v, (*Reader).positions, appendPositions)
}

func (f coder) trim(v *Trim) coder {
	return code(f, v, (*Reader).trim, func(b []byte, t Trim) []byte { return t.append(b) })
}

// code encodes or decodes a field whose type has its own pair of functions.
func code[T any](f coder, v *T, read func(*Reader) T, write func([]byte, T) []byte) coder {
	if f.r != nil {
		*v = read(f.r)
	} else {
		f.b = write(f.b, *v)
	}
	return f
}
