package block

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/proto"
)

// Key is the key of the i-th message.
func (b *Block) Key(i uint32) proto.HashedKey {
	switch {
	case b.keys != nil:
		return b.keys[i]
	case b.Refs != nil:
		return b.Ref(i).Key
	}
	return 0
}

// AddKey sets the key of the last message of a block under construction.
func (b *Block) AddKey(key proto.HashedKey) {
	if key != 0 && b.keys == nil {
		b.keys = make([]proto.HashedKey, b.Count-1, max(int(b.Count), cap(b.Starts)))
	}
	if b.keys != nil {
		b.keys = append(b.keys, key)
	}
}

func (b *Block) appendKeys(dst []byte) []byte {
	for _, key := range b.keys {
		dst = binary.LittleEndian.AppendUint64(dst, uint64(key))
	}
	return dst
}

func (b *Block) parseKeys(r *proto.Reader) {
	if uint64(b.Count) > uint64(len(r.Rest))/8 {
		r.Fail()
		return
	}
	b.keys = make([]proto.HashedKey, b.Count)
	for i := range b.keys {
		b.keys[i] = proto.HashedKey(r.Uint64())
	}
}
