package store

import (
	"tercet.dev/tercet/engine/internal/storage/lsm"
)

// A StatePart is a piece of the replicated state that owns its memory and its checkpoint rows. To add one, give it a field in
// shard.Shard and a place in Shard.Parts.
type StatePart interface {
	// Reset clears this part of the state from memory.
	Reset()
	// Load reads the part's rows of the last checkpoint. It follows Reset.
	Load(scan ScanFunc) error
	// Save adds what changed since the last checkpoint to the next one.
	Save(w *CheckpointWriter)
	// AppendHash appends the part in the canonical encoding that StateHash covers.
	AppendHash(b []byte) []byte
}

// ScanFunc visits all stored rows of a kind.
type ScanFunc func(kind byte, visit func(key, value []byte) error) error

// CheckpointWriter adds rows to the batch of a checkpoint. Writes to a batch that is not indexed cannot fail.
type CheckpointWriter struct {
	Batch lsm.Batch
	Keys  keyLayout
	// State is the state being checkpointed, and Previous that of the last durable checkpoint.
	State, Previous *State
}

// Put sets the row of a kind whose key has the given parts.
func (w *CheckpointWriter) Put(value []byte, kind byte, parts ...uint64) {
	_ = w.Batch.Set(w.Keys.Key(kind, parts...), value, nil)
}

// Delete deletes the row of a kind whose key has the given parts.
func (w *CheckpointWriter) Delete(kind byte, parts ...uint64) {
	_ = w.Batch.Delete(w.Keys.Key(kind, parts...), nil)
}
