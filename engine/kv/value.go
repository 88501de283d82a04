package kv

import (
	"encoding/binary"
	"slices"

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
	// TypeNullArray is null, which RESP2 writes as *-1.
	TypeNullArray
	// TypeDouble has its text in Bytes. RESP2 writes it as a bulk string.
	TypeDouble
	// TypeMap has keys and values alternating in Items. RESP2 writes it as an array.
	TypeMap
	// TypeSet is an array in RESP2.
	TypeSet
	// TypePairs has an even number of Items. RESP3 writes an array of two-item arrays, RESP2 a flat array.
	TypePairs
	// TypeBool has 0 or 1 in Int. RESP2 writes it as an integer.
	TypeBool
	// TypeBigNumber has its digits in Bytes, and TypeVerbatim a format of three bytes, a colon and the
	// text. RESP2 writes the digits or the text as a bulk string. Both need feature level 5.
	TypeBigNumber
	TypeVerbatim
	// TypeChunks is a bulk string whose parts are in Items, and whose length is in Int. It has no encoding: see Keyspace.InChunks.
	TypeChunks
)

// VerbatimHeadBytes is the size of the format and the colon of a TypeVerbatim.
const VerbatimHeadBytes = 4

// Value is the reply to a command, independent of the RESP version. The zero Value is null.
type Value struct {
	Type Type
	Int  int64
	// Bytes is the text of a status or an error, or the contents of a bulk string.
	Bytes []byte
	Items []Value
}

// Constant replies.
var (
	Null      = Value{}
	NullArray = Value{Type: TypeNullArray}
	OK        = Value{Type: TypeStatus, Bytes: []byte("OK")}
)

// IsNull reports whether v is Null or NullArray.
func (v *Value) IsNull() bool { return v.Type == TypeNull || v.Type == TypeNullArray }

// Int returns an integer reply.
func Int[T int | int64](n T) Value { return Value{Type: TypeInt, Int: int64(n)} }

// Error returns an error reply. text begins with the error's prefix, such as ERR.
func Error(text string) Value { return Value{Type: TypeError, Bytes: []byte(text)} }

// Bulk returns a bulk string reply that refers to b.
func Bulk(b []byte) Value { return Value{Type: TypeBulk, Bytes: b} }

// Array returns an array reply.
func Array(items []Value) Value { return Value{Type: TypeArray, Items: items} }

// Double returns a floating-point reply.
func Double(f float64) Value { return Value{Type: TypeDouble, Bytes: AppendDouble(nil, f)} }

// Map returns a map reply of alternating keys and values.
func Map(items []Value) Value { return Value{Type: TypeMap, Items: items} }

// Set returns a set reply.
func Set(items []Value) Value { return Value{Type: TypeSet, Items: items} }

// Pairs returns a reply of pairs, such as members and their scores, which alternate in items.
func Pairs(items []Value) Value { return Value{Type: TypePairs, Items: items} }

// Bool returns a boolean reply.
func Bool(b bool) Value { return Value{Type: TypeBool, Int: int64(btoi(b))} }

// MaxSize returns an upper bound on the size of the encoding.
func (v *Value) MaxSize() int {
	n := 1 + binary.MaxVarintLen64 + len(v.Bytes)
	for i := range v.Items {
		n += v.Items[i].MaxSize()
	}
	return n
}

// Size returns the size of the encoding.
func (v *Value) Size() int {
	var head [binary.MaxVarintLen64]byte
	switch v.Type {
	case TypeInt, TypeBool:
		return 1 + len(codec.AppendVarint(head[:0], v.Int))
	case TypeStatus, TypeError, TypeBulk, TypeDouble, TypeBigNumber, TypeVerbatim:
		return 1 + binary.PutUvarint(head[:], uint64(len(v.Bytes))) + len(v.Bytes)
	case TypeArray, TypeMap, TypeSet, TypePairs:
		n := 1 + binary.PutUvarint(head[:], uint64(len(v.Items)))
		for i := range v.Items {
			n += v.Items[i].Size()
		}
		return n
	}
	return 1
}

// AppendTo appends the encoding: the type, followed by a varint, by length-prefixed bytes, or by a count and the items.
func (v *Value) AppendTo(b []byte) []byte {
	b = append(b, byte(v.Type))
	switch v.Type {
	case TypeInt, TypeBool:
		b = codec.AppendVarint(b, v.Int)
	case TypeStatus, TypeError, TypeBulk, TypeDouble, TypeBigNumber, TypeVerbatim:
		b = codec.AppendBytes(b, v.Bytes)
	case TypeArray, TypeMap, TypeSet, TypePairs:
		b = binary.AppendUvarint(b, uint64(len(v.Items)))
		for i := range v.Items {
			b = v.Items[i].AppendTo(b)
		}
	}
	return b
}

// MaxDepth bounds the nesting of arrays in an encoded Value.
const MaxDepth = 32

// Decode is the inverse of Value.AppendTo. The result refers to b.
func Decode(b []byte) (Value, error) {
	r := codec.Reader{Rest: b}
	v := decode(&r, 0)
	return v, r.Err()
}

func decode(r *codec.Reader, depth int) Value {
	v, n := ReadHead(r)
	if n > 0 && depth == MaxDepth {
		r.Fail()
	}
	for v.Items = slices.Grow(v.Items, min(n, 1024)); n > 0 && !r.Failed; n-- {
		v.Items = append(v.Items, decode(r, depth+1))
	}
	return v
}

// ReadHead reads an encoded Value without its items, and returns their number. They follow in r. A reply of a million items can thus
// be passed on without a Value for each.
func ReadHead(r *codec.Reader) (v Value, items int) {
	switch v.Type = Type(r.Byte()); v.Type {
	case TypeNull, TypeNullArray:
	case TypeInt, TypeBool:
		v.Int = r.Varint()
	case TypeStatus, TypeError, TypeBulk, TypeDouble, TypeBigNumber, TypeVerbatim:
		v.Bytes = r.Bytes()
		if v.Type == TypeVerbatim && len(v.Bytes) < VerbatimHeadBytes {
			r.Fail()
			return Null, 0
		}
	case TypeArray, TypeMap, TypeSet, TypePairs:
		items = r.Count(1)
		if (v.Type == TypeMap || v.Type == TypePairs) && items%2 != 0 {
			r.Fail()
		}
	default:
		r.Fail()
	}
	return v, items
}
