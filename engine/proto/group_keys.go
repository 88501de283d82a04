package proto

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

func (k *GroupKey) layout(f coder) coder {
	f = f.text(&k.Key).byte((*uint8)(&k.State)).uvarint(&k.Ready, &k.Inflight, &k.Waiting)
	return f.messageID(&k.ID).varint(&k.PublishedAt, &k.NextAt).uint32(&k.Count).text(&k.Error)
}
