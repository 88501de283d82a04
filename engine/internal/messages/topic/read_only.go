package topic

import (
	"cmp"

	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// Other packages read the state through these methods, and change it only through transitions.

// First returns the offset below which all messages were removed.
func (t *Topic) First() uint64 { return t.first }

// Gone returns an offset below which all messages are expired or removed. It is local to a node.
func (t *Topic) Gone() uint64 { return t.gone }

// Next returns the offset of the next message.
func (t *Topic) Next() uint64 { return t.next }

// LastID returns the highest stream ID assigned.
func (t *Topic) LastID() proto.StreamID { return t.lastID }

// Floor returns where the stored rows begin.
func (t *Topic) Floor() Floor { return t.floor }

// OpenBlock returns the block that the current log entry is adding, or nil.
func (t *Topic) OpenBlock() *block.Block { return t.openBlock }

// NewDelayed returns the delayed messages of the current log entry.
func (t *Topic) NewDelayed() []Message { return t.newDelayed }

// Published counts all messages ever published.
func (t *Topic) Published() uint64 { return t.published }

// Bytes returns their total size.
func (t *Topic) Bytes() uint64 { return t.bytes }

// Delayed counts the messages that are not due yet.
func (t *Topic) Delayed() uint64 { return t.delayed }

// Added returns the entries-added counter of XINFO STREAM.
func (t *Topic) Added() uint64 { return t.added }

// Marked counts the removed messages from First on.
func (t *Topic) Marked() uint64 { return t.marked }

// MaxDeleted returns the highest ID that XDEL has removed.
func (t *Topic) MaxDeleted() proto.StreamID { return t.maxDeleted }

// Rewound reports whether XSETID has lowered the last ID.
func (t *Topic) Rewound() bool { return t.rewound }

// Expires reports whether any message has had a retention.
func (t *Topic) Expires() bool { return t.expires }

// ExpiresOutOfOrder reports whether a message may expire before an earlier one.
func (t *Topic) ExpiresOutOfOrder() bool { return t.expiresOutOfOrder }

// LastExpiry returns the latest expiry of any message.
func (t *Topic) LastExpiry() int64 { return t.lastExpiry }

// ExpireAt returns the key time at which the topic's key expires, or 0.
func (t *Topic) ExpireAt() int64 { return t.expireAt }

// ExpireWall is ExpireAt in Unix time.
func (t *Topic) ExpireWall() int64 { return t.expireWall }

// Usage returns how the topic has been used.
func (t *Topic) Usage() Usage { return t.usage }

// IdempotencySalt returns what idempotency keys are hashed with after a purge, or 0.
func (t *Topic) IdempotencySalt() uint64 { return t.idempotencySalt }

// CreatedByUpload returns the log index at which an upload created the topic, or 0.
func (t *Topic) CreatedByUpload() uint64 { return t.createdByUpload }

// Version returns the log index of the last change.
func (t *Topic) Version() uint64 { return t.version }

// WatchVersion returns the version that WATCH compares.
func (t *Topic) WatchVersion() uint64 { return cmp.Or(t.watched, t.version) }

// Dirty reports whether the topic has changed since it was saved.
func (t *Topic) Dirty() bool { return t.dirty }

// Attached returns the value given to Attach.
func (t *Topic) Attached() any { return t.attached }
