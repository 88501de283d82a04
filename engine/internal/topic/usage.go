package topic

import "tercet.dev/tercet/internal/feature"

// Usage records how a topic has been used, which decides whether and how its route can change. It is zero below feature level 4.
type Usage struct {
	// Streamed is set once the topic has been used as a Valkey stream, and Coalesces once it has had a message with a concurrency key.
	Streamed, Coalesces bool
	// Every idempotency key expires by IdempotentUntil, and every message with a message key by KeyedUntil.
	IdempotentUntil, KeyedUntil int64
}

// MarkStreamed records that a Valkey command has changed the topic or read it through a group.
func (ts *Set) MarkStreamed(t *Topic) {
	if !t.Usage.Streamed && ts.Level >= feature.Level4 {
		t.Usage.Streamed, t.Dirty = true, true
	}
}
