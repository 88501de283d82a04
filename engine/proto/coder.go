package proto

import (
	"encoding/binary"
	"math"
	"slices"
	"time"

	"tercet.dev/tercet/internal/codec"
)

// A coder encodes fields or decodes them, so that a type's layout method describes its format once, for both directions. Encoding never
// writes to a field, so a value may be encoded while others read it. A coder is passed by value to keep it off the heap. It must stay within
// four words, and its address must not be taken: otherwise Go copies it through memory, which makes layouts several times slower.
//
// Publish, Receive, Settle, StreamAdd and Call have no layout: they are the most frequent commands, and Apply parses most of them in place.
type coder struct {
	b                []byte // the unread input when decoding, and the output so far when encoding
	decoding, failed bool
}

// Limits on decoded numbers, so that arithmetic on them cannot overflow.
const (
	countLimit = 1 << 40
	stampLimit = 1 << 60
)

func encoder(b []byte, kind Kind) coder { return coder{b: append(b, byte(kind), commandVersion)} }

func decoder(r Reader) coder { return coder{r.Rest, true, r.Failed} }

func (f coder) reader() Reader { return Reader{codec.Reader{Rest: f.b, Failed: f.failed}} }

// done reports whether all input was decoded without a failure.
func (f coder) done() bool { return !f.failed && len(f.b) == 0 }

func decodeLayout[T any, C interface {
	*T
	Command
	layout(coder) coder
}](r *Reader) Command {
	c := C(new(T))
	*r = c.layout(decoder(*r)).reader()
	return c
}

// require makes decoding fail unless ok is true.
func (f coder) require(ok bool) coder {
	if f.decoding && !ok {
		f.b, f.failed = nil, true
	}
	return f
}

// more reports whether optional fields at the end of an encoding follow. When encoding, that is the argument.
func (f coder) more(present bool) bool {
	if f.decoding {
		return len(f.b) > 0
	}
	return present
}

func (f coder) byte(v *uint8) coder {
	switch {
	case !f.decoding:
		f.b = append(f.b, *v)
	case len(f.b) == 0:
		f.failed = true
	default:
		*v, f.b = f.b[0], f.b[1:]
	}
	return f
}

// enum encodes or decodes one byte. Decoding fails unless it is from first to last.
func (f coder) enum(v *uint8, first, last uint8) coder {
	f = f.byte(v)
	return f.require(*v >= first && *v <= last)
}

// version encodes a constant byte. Decoding fails on any other value.
func (f coder) version(v uint8) coder { return f.enum(&v, v, v) }

// flags encodes or decodes up to eight booleans as one byte, with the first field in its lowest bit.
func (f coder) flags(fields ...*bool) coder {
	var bits byte
	if f.decoding {
		f = f.byte(&bits)
		for i, v := range fields {
			*v = bits&(1<<i) != 0
		}
		return f.require(bits>>len(fields) == 0)
	}
	for i, v := range fields {
		bits |= Flags(*v) << i
	}
	return f.byte(&bits)
}

// text encodes or decodes strings, each with its length.
func (f coder) text(fields ...*string) coder {
	for _, v := range fields {
		if f.decoding {
			r := f.reader()
			*v = r.Text()
			f = decoder(r)
		} else {
			f.b = codec.AppendBytes(f.b, *v)
		}
	}
	return f
}

// varint encodes or decodes signed numbers.
func (f coder) varint(fields ...*int64) coder {
	for _, v := range fields {
		if f.decoding {
			r := f.reader()
			*v = r.Varint()
			f = decoder(r)
		} else {
			f.b = codec.AppendVarint(f.b, *v)
		}
	}
	return f
}

// uvarint encodes or decodes unsigned numbers.
func (f coder) uvarint(fields ...*uint64) coder {
	for _, v := range fields {
		if f.decoding {
			r := f.reader()
			*v = r.Uvarint()
			f = decoder(r)
		} else {
			f.b = binary.AppendUvarint(f.b, *v)
		}
	}
	return f
}

// unsigned encodes or decodes a number as an unsigned varint. Decoding fails if it exceeds limit.
func unsigned[T ~uint16 | ~uint32 | ~int64](f coder, limit uint64, v *T) coder {
	if f.decoding {
		r := f.reader()
		*v = T(r.UpTo(limit))
		f = decoder(r)
	} else {
		f.b = binary.AppendUvarint(f.b, uint64(*v))
	}
	return f
}

func (f coder) uint32(v *uint32) coder { return unsigned(f, math.MaxUint32, v) }

// int encodes or decodes counts of at most limit. A negative count is encoded as 0.
func (f coder) int(limit uint64, fields ...*int) coder {
	for _, v := range fields {
		if f.decoding {
			r := f.reader()
			*v = int(r.UpTo(limit))
			f = decoder(r)
		} else {
			f.b = binary.AppendUvarint(f.b, uint64(max(*v, 0)))
		}
	}
	return f
}

// millis encodes or decodes a duration in milliseconds. A negative duration is encoded as 0.
func (f coder) millis(v *time.Duration) coder {
	ms := max(v.Milliseconds(), 0)
	f = unsigned(f, advanceLimit, &ms)
	if f.decoding {
		*v = time.Duration(ms) * time.Millisecond
	}
	return f
}

// fixed64 encodes or decodes a number as eight little-endian bytes.
func (f coder) fixed64(v *uint64) coder {
	if f.decoding {
		r := f.reader()
		*v = r.Uint64()
		f = decoder(r)
	} else {
		f.b = binary.LittleEndian.AppendUint64(f.b, *v)
	}
	return f
}

// view encodes or decodes bytes with their length. The decoded slice points into the input.
func (f coder) view(v *[]byte) coder {
	if f.decoding {
		r := f.reader()
		*v = r.Bytes()
		f = decoder(r)
	} else {
		f.b = codec.AppendBytes(f.b, *v)
	}
	return f
}

// viewOrNil is view, but decodes an empty value as nil.
func (f coder) viewOrNil(v *[]byte) coder {
	f = f.view(v)
	if f.decoding && len(*v) == 0 {
		*v = nil
	}
	return f
}

// bytes encodes or decodes bytes with their length. The decoded slice is a copy, and is never nil.
func (f coder) bytes(v *[]byte) coder {
	f = f.view(v)
	if f.decoding {
		*v = codec.Append([]byte{}, *v)
	}
	return f
}

// tail encodes or decodes bytes that extend to the end of the encoding. The decoded slice points into the input.
func (f coder) tail(v *[]byte) coder {
	if f.decoding {
		*v, f.b = slices.Clip(f.b), nil
	} else {
		f.b = append(f.b, *v...)
	}
	return f
}

// nested encodes or decodes a layout with its length in bytes. Decoding fails unless the layout reads all of them.
func (f coder) nested(layout func(coder) coder) coder {
	var inner []byte
	if !f.decoding {
		inner = layout(coder{}).b
	}
	f = f.view(&inner)
	return f.require(!f.decoding || layout(decoder(NewReader(inner))).done())
}

func (f coder) id(v *StreamID) coder { return f.uvarint(&v.Ms, &v.Seq) }

func (f coder) stamp(v *Stamp) coder {
	return unsigned(unsigned(f, stampLimit, &v.Cluster), stampLimit, &v.Wall)
}

func (f coder) messageID(v *MessageID) coder {
	if f.decoding {
		r := f.reader()
		*v = r.MessageID()
		f = decoder(r)
	} else {
		f.b = AppendMessageID(f.b, *v)
	}
	return f
}

func (f coder) texts(v *[]string) coder {
	return list(f, v, 1, func(s *string, f coder) coder { return f.text(s) })
}

func (f coder) ids(v *[]StreamID) coder {
	return list(f, v, 2, func(id *StreamID, f coder) coder { return f.id(id) })
}

func (f coder) messageIDs(v *[]MessageID) coder {
	return list(f, v, 4, func(id *MessageID, f coder) coder { return f.messageID(id) })
}

// listPreallocMax is the most items that list allocates before it has decoded them. An item may take far more memory than input.
const listPreallocMax = 4096

// list encodes or decodes the length of a list and then its items, each of which takes at least itemBytesMin. An empty list is decoded as
// nil.
func list[T any](f coder, v *[]T, itemBytesMin int, layout func(*T, coder) coder) coder {
	n := len(*v)
	f = f.int(math.MaxInt, &n)
	f = f.require(n <= len(f.b)/itemBytesMin)
	if f.decoding && !f.failed && n > 0 {
		*v = make([]T, 0, min(n, listPreallocMax))
	}
	for i := 0; i < n && !f.failed; i++ {
		if f.decoding {
			*v = slices.Grow(*v, 1)[:i+1]
		}
		f = layout(&(*v)[i], f)
	}
	return f
}

// optional encodes or decodes a byte that says whether a pointer is set, and then the value that it points to.
func optional[T any](f coder, v **T, layout func(*T, coder) coder) coder {
	present := *v != nil
	f = f.flags(&present)
	if present {
		f = layout(allocate(v), f)
	}
	return f
}

// allocate points *v to a new value if it is nil, as it is when an optional field is decoded, and returns *v.
func allocate[T any](v **T) *T {
	if *v == nil {
		*v = new(T)
	}
	return *v
}

// extension encodes or decodes further fields for each item of a list, at the end of an encoding. They are present only if isSet is true
// for some item.
func extension[T any](f coder, items []T, isSet func(T) bool, layout func(*T, coder) coder) coder {
	if len(items) == 0 || !f.more(slices.ContainsFunc(items, isSet)) {
		return f
	}
	for i := range items {
		f = layout(&items[i], f)
	}
	return f.require(slices.ContainsFunc(items, isSet))
}
