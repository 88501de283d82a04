package proto

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// QueryGroupKeys returns, in Answer.Keys, a group's Max message keys with the most messages and its Max most blocked keys. Answer.Next is
// the number of keys that have messages.
const QueryGroupKeys QueryKind = 40

// KeyState says whether the next message with a given message key can be delivered.
type KeyState uint8

// The states of a key, from the least to the most blocked.
const (
	// KeyActive: nothing blocks the key.
	KeyActive KeyState = iota
	// KeyLimited: messages wait because the key has as many leases as the group allows, or has reached the key rate.
	KeyLimited
	// KeyFailing: a message of an ordered key has failed, and the key waits for its retry.
	KeyFailing
)

// String returns the state's stable name.
func (s KeyState) String() string {
	return [...]string{"active", "limited", "failing"}[min(s, KeyFailing)]
}

// GroupKey describes one message key of a group.
type GroupKey struct {
	Key   string
	State KeyState
	// Ready counts undelivered messages, Inflight live leases, Waiting retries. Ready may include messages that have just expired.
	Ready, Inflight, Waiting uint64
	// These fields describe the key's oldest unacknowledged message: its ID, its publish and next retry times (Unix ms; NextAt is 0 if
	// it waits neither for a retry nor for the key rate), its delivery count and the reason for its last release.
	ID                  MessageID
	PublishedAt, NextAt int64
	Count               uint32
	Error               string
}

// appendGroupKeys appends Answer.Keys to an encoded Answer, unless there are none. An Answer with Keys has no Topics, whose optional fields
// would go in the same place.
func appendGroupKeys(b []byte, keys []GroupKey) []byte {
	for i := range keys {
		k := &keys[i]
		b = append(codec.AppendBytes(b, k.Key), byte(k.State))
		for _, n := range [...]uint64{k.Ready, k.Inflight, k.Waiting} {
			b = binary.AppendUvarint(b, n)
		}
		b = codec.AppendVarint(codec.AppendVarint(AppendMessageID(b, k.ID), k.PublishedAt), k.NextAt)
		b = codec.AppendBytes(binary.AppendUvarint(b, uint64(k.Count)), k.Error)
	}
	return b
}

func (r *Reader) groupKeys() (keys []GroupKey) {
	for len(r.Rest) > 0 && !r.Failed {
		keys = append(keys, GroupKey{Key: r.Text(), State: KeyState(r.Byte()), Ready: r.Uvarint(), Inflight: r.Uvarint(), Waiting: r.Uvarint(),
			ID: r.MessageID(), PublishedAt: r.Varint(), NextAt: r.Varint(), Count: uint32(r.UpTo(1<<32 - 1)), Error: r.Text()})
	}
	return keys
}
