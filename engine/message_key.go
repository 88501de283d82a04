package engine

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/internal/proto"
)

// key is the key of the i-th message.
func (b *block) key(i uint32) proto.HashedKey {
	switch {
	case b.keys != nil:
		return b.keys[i]
	case b.refs != nil:
		return b.ref(i).key
	}
	return 0
}

// addKey sets the key of the last message of a block under construction.
func (b *block) addKey(key proto.HashedKey) {
	if key != 0 && b.keys == nil {
		b.keys = make([]proto.HashedKey, b.count-1, max(int(b.count), cap(b.starts)))
	}
	if b.keys != nil {
		b.keys = append(b.keys, key)
	}
}

func (b *block) appendKeys(dst []byte) []byte {
	for _, key := range b.keys {
		dst = binary.LittleEndian.AppendUint64(dst, uint64(key))
	}
	return dst
}

func (b *block) parseKeys(r *proto.Reader) {
	if uint64(b.count) > uint64(len(r.Rest))/8 {
		r.Fail()
		return
	}
	b.keys = make([]proto.HashedKey, b.count)
	for i := range b.keys {
		b.keys[i] = proto.HashedKey(r.Uint64())
	}
}

func anyKey(runs []refRun) bool {
	for i := range runs {
		if runs[i].key != 0 {
			return true
		}
	}
	return false
}

// appendRunKeys appends the message key of each run of delayed messages, or nothing if no run has one. A flag in the row records which.
func appendRunKeys(dst []byte, runs []refRun) []byte {
	if anyKey(runs) {
		for i := range runs {
			dst = binary.LittleEndian.AppendUint64(dst, uint64(runs[i].key))
		}
	}
	return dst
}

func parseRunKeys(r *proto.Reader, runs []refRun) {
	for i := range runs {
		runs[i].key = proto.HashedKey(r.Uint64())
	}
}
