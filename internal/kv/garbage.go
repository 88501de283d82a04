package kv

import "encoding/binary"

// prefix returns the beginning of the keys of an object's rows, with room for n more bytes. The object has an ID.
func (o *object) prefix(n int) []byte {
	return binary.BigEndian.AppendUint64(append(make([]byte, 0, 9+n), rowNode), o.id)
}

// discard drops the rows under an ID.
func (k *Keyspace) discard(*header) { panic("kv: no object has rows yet") }
