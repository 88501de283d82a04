package kv

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// Type is the type of a Value. The numbers are stored: append only.
type Type uint8

// The types of values.
const (
	TypeNull Type = iota
	TypeInt
	TypeStatus
	TypeError
	TypeBulk
	TypeArray
)

// Value is the reply to a command, independent of the RESP version. The zero Value is null.
type Value struct {
	Type Type
	Int  int64
	// Bytes is the text of a status or an error, or the contents of a bulk string.
	Bytes []byte
	Items []Value
}

// Null and OK are replies.
var (
	Null = Value{}
	OK   = Value{Type: TypeStatus, Bytes: []byte("OK")}
)

// Int returns an integer reply.
func Int[T int | int64](n T) Value { return Value{Type: TypeInt, Int: int64(n)} }

// Error returns an error reply. text begins with the error's prefix, such as ERR.
func Error(text string) Value { return Value{Type: TypeError, Bytes: []byte(text)} }

// Bulk returns a bulk string reply that refers to b.
func Bulk(b []byte) Value { return Value{Type: TypeBulk, Bytes: b} }

// Array returns an array reply.
func Array(items []Value) Value { return Value{Type: TypeArray, Items: items} }

// MaxSize returns an upper bound on the size of the encoding.
func (v *Value) MaxSize() int {
	n := 1 + binary.MaxVarintLen64 + len(v.Bytes)
	for i := range v.Items {
		n += v.Items[i].MaxSize()
	}
	return n
}

// AppendTo appends the encoding: the type, followed by a varint, by length-prefixed bytes, or by a count and the items.
func (v *Value) AppendTo(b []byte) []byte {
	b = append(b, byte(v.Type))
	switch v.Type {
	case TypeInt:
		b = codec.AppendVarint(b, v.Int)
	case TypeStatus, TypeError, TypeBulk:
		b = codec.AppendBytes(b, v.Bytes)
	case TypeArray:
		b = binary.AppendUvarint(b, uint64(len(v.Items)))
		for i := range v.Items {
			b = v.Items[i].AppendTo(b)
		}
	}
	return b
}

// maxDepth bounds the nesting of arrays that Decode accepts.
const maxDepth = 32

// Decode is the inverse of Value.AppendTo. The result refers to b.
func Decode(b []byte) (Value, error) {
	r := codec.Reader{Rest: b}
	v := decode(&r, 0)
	return v, r.Err()
}

func decode(r *codec.Reader, depth int) Value {
	v := Value{Type: Type(r.Byte())}
	switch v.Type {
	case TypeNull:
	case TypeInt:
		v.Int = r.Varint()
	case TypeStatus, TypeError, TypeBulk:
		v.Bytes = r.Bytes()
	case TypeArray:
		if depth == maxDepth {
			r.Fail()
		}
		for n := r.Count(1); n > 0 && !r.Failed; n-- {
			v.Items = append(v.Items, decode(r, depth+1))
		}
	default:
		r.Fail()
	}
	return v
}
