package engine

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/feature"
)

// KeyLevel is the feature level that introduces message keys, keyed groups, coalescing, handoffs and Hold.
const KeyLevel = feature.Level3

// The message headers that set a message's key. If both are present, the concurrency key wins.
const (
	// HeaderKey is the key by which keyed groups order, limit and rotate deliveries.
	HeaderKey = "tercet-key"
	// HeaderConcurrencyKey works like HeaderKey. In addition, in every group, a message is coalesced into a live lease with the same key.
	HeaderConcurrencyKey = "vqs-experimental-concurrency-key"
)

// messageKey is 63 bits of the SHA-256 of a key, and a lowest bit that marks a concurrency key. 0 is no key. Block headers store
// it, so Apply schedules by key without reading payloads.
type messageKey uint64

func (k messageKey) id() uint64      { return uint64(k &^ 1) }
func (k messageKey) coalesces() bool { return k&1 != 0 }

func hashMessageKey(name []byte) messageKey { return messageKey(max(deployment(name)&^1, 2)) }

func (rec *record) messageKey() (key messageKey) {
	in := newReader(rec.headerBytes)
	for range rec.headers {
		switch name, value := in.Bytes(), in.Bytes(); string(name) {
		case HeaderConcurrencyKey:
			return hashMessageKey(value) | 1
		case HeaderKey:
			key = hashMessageKey(value)
		}
	}
	return key
}

// MessageKey returns the message key set by headers, or "" if there is none.
func MessageKey(headers []Header) (key string) {
	for _, h := range headers {
		switch h.Name {
		case HeaderConcurrencyKey:
			return h.Value
		case HeaderKey:
			key = h.Value
		}
	}
	return key
}

// key is the key of the i-th message.
func (b *block) key(i uint32) messageKey {
	switch {
	case b.keys != nil:
		return b.keys[i]
	case b.refs != nil:
		return b.ref(i).key
	}
	return 0
}

// addKey sets the key of the last message of a block under construction.
func (b *block) addKey(key messageKey) {
	if key != 0 && b.keys == nil {
		b.keys = make([]messageKey, b.count-1, max(int(b.count), cap(b.starts)))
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

func (b *block) parseKeys(r *reader) {
	if uint64(b.count) > uint64(len(r.Rest))/8 {
		r.Fail()
		return
	}
	b.keys = make([]messageKey, b.count)
	for i := range b.keys {
		b.keys[i] = messageKey(r.Uint64())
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

func parseRunKeys(r *reader, runs []refRun) {
	for i := range runs {
		runs[i].key = messageKey(r.Uint64())
	}
}
