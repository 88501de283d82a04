package topic

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// Usage records how a topic has been used, which decides whether and how its route can change. It is zero below feature level 4.
type Usage struct {
	// Streamed is set once the topic has been used as a Valkey stream, and Coalesces once it has had a message with a concurrency key.
	Streamed, Coalesces bool
	// Every idempotency key expires by IdempotentUntil, and every message with a message key or debounce key by KeyedUntil.
	IdempotentUntil, KeyedUntil int64
}

// MarkStreamed records that a Valkey command has changed the topic or read it through a group.
func (ts *Set) MarkStreamed(t *Topic) {
	if !t.usage.Streamed && ts.Store.Level >= feature.Level4 {
		t.usage.Streamed, t.dirty = true, true
	}
}

// KeepKeyedUntil records the expiry of a message with a message key or a debounce key.
func (t *Topic) KeepKeyedUntil(expiry int64) {
	t.usage.KeyedUntil, t.dirty = max(t.usage.KeyedUntil, expiry), true
}

// SetUnclaimedAt changes UnclaimedAt.
func (t *Topic) SetUnclaimedAt(at int64) {
	t.dirty = t.dirty || at != t.unclaimedAt
	t.unclaimedAt = at
}

// UnclaimedAt returns the first expiry among the messages that were published while the topic had no group, or 0. A group resets it,
// except one that was created to scan those messages by then.
func (t *Topic) UnclaimedAt() int64 { return t.unclaimedAt }

// InferUsage derives the usage of a topic that predates feature level 4. It reads no payload,
// because Apply could not survive a damaged one. streamGroups is set if Valkey commands have
// created one of its groups or consumers.
func (t *Topic) InferUsage(now int64, streamGroups bool) {
	var u Usage
	forever := t.lastExpiry == order.Never // only XADD adds messages without a retention
	u.Streamed = streamGroups || forever || t.expireAt != 0 || t.rewound || t.maxDeleted != proto.StreamID{}
	if t.published > 0 {
		u.KeyedUntil = now + max(limits.VercelRetentionMax, t.Settings.RetentionMax).Milliseconds()
		if !forever {
			u.KeyedUntil = max(u.KeyedUntil, t.lastExpiry)
		}
		u.IdempotentUntil = u.KeyedUntil
	}
	t.usage, t.dirty = u, true
}
