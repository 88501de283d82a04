package engine

import (
	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// A statePart is a piece of the replicated state that owns its memory and its checkpoint rows. Engine embeds each part, and Engine.mu
// guards it. To add one, embed it and append it to Engine.parts.
type statePart interface {
	// reset empties the part.
	reset()
	// load reads the part's rows of the last checkpoint. It follows reset.
	load(scan scanFunc) error
	// save adds what changed since the last checkpoint to the next one.
	save(w *checkpointWriter)
	// appendHash appends the part in the canonical encoding that StateHash covers.
	appendHash(b []byte) []byte
}

// parts lists the parts. Their order is part of the state hash, which replicas of different releases compare.
func (e *Engine) parts() []statePart {
	return []statePart{&e.intakeState, &e.documentState, &e.delayState, &e.uploadState, &e.dedupState, &e.keyspaceState}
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

// entryScratch holds the temporary data of the log entry being applied. Between entries it keeps only reusable buffers.
type entryScratch struct {
	applying bool
	entry    []byte
	fx       *Effects
	// scriptTime is set while the stream commands of a script are applied: see commandTime.
	scriptTime Stamp
	// giving is the remaining reply size budget of the running transaction, or nil outside one.
	giving   *answerRoom
	pos      uint32
	open     []*topic
	heads    []recordHeadNote
	specials []special
	// deploymentNames caches the hashes of deployment names.
	deploymentNames map[string]uint64
	staging         []*topic
	newParts        []part
	newLarge        []newLarge
	copied          int64    // bytes copied by this entry's COPY commands
	intake          IntakeID // client session of the command being applied
	scratch         []Delivery
	done            []doneNote
	touched         []*group
	advance         int64
	rowBuf          []byte
	// rowBytesExempt is the number of keyspace bytes that the entry had written before the running transaction began.
	rowBytesExempt int
	// effectsApplied counts the entry's script effects, and rowsBefore is the hash of the keyspace's rows when it began.
	effectsApplied, rowsBefore uint64
	// budget sums the entry's work on keys. meter is the budget of the running command, nil for the limits of feature level 3.
	budget kv.Budget
	meter  *kv.Budget
	// fenced is set by a Fence, and committed by a transaction's commit.
	fenced, committed bool
}

// reset drops the references to topics and groups, which a load replaces.
func (s *entryScratch) reset() { s.touched, s.open = nil, nil }

// begin prepares for an entry whose first message gets position pos.
func (s *entryScratch) begin(entry []byte, fx *Effects, pos uint32) {
	s.applying, s.entry, s.fx = true, entry, fx
	s.budget, s.fenced, s.committed = kv.Budget{Command: limits.StepWorkMax}, false, false
	s.pos, s.advance, s.copied, s.rowBytesExempt = pos, 0, 0, 0
	s.open, s.touched, s.done = s.open[:0], s.touched[:0], s.done[:0]
	s.staging, s.newParts, s.newLarge = s.staging[:0], s.newParts[:0], s.newLarge[:0]
}
