package engine

import "github.com/cockroachdb/pebble/v2"

// A statePart is a piece of the replicated state that owns its memory and its checkpoint rows. To add one, give it a field and a place in
// parts.
type statePart interface {
	// Reset empties the part.
	Reset()
	// Load reads the part's rows of the last checkpoint. It follows Reset.
	Load(scan scanFunc) error
	// Save adds what changed since the last checkpoint to the next one.
	Save(w *checkpointWriter)
	// AppendHash appends the part in the canonical encoding that StateHash covers.
	AppendHash(b []byte) []byte
}

// parts lists the parts. Their order is part of the state hash, which replicas of different releases compare.
func (sh *shardState) parts() []statePart {
	return []statePart{sh.Sessions, sh.Documents, sh.Delays, sh.Uploads, sh.Dedup, sh.Keyspace}
}

// scanFunc visits all stored rows of a kind.
type scanFunc func(kind byte, visit func(key, value []byte) error) error

// checkpointWriter adds rows to the batch of a checkpoint. Writes to a batch that is not indexed cannot fail.
type checkpointWriter struct {
	batch *pebble.Batch
	keys  keyspace
	// state is the state being checkpointed, and previous that of the last durable checkpoint.
	state, previous *state
}

func (w *checkpointWriter) put(value []byte, kind byte, parts ...uint64) {
	_ = w.batch.Set(w.keys.key(kind, parts...), value, nil)
}

func (w *checkpointWriter) delete(kind byte, parts ...uint64) {
	_ = w.batch.Delete(w.keys.key(kind, parts...), nil)
}
