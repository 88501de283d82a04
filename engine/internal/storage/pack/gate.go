package pack

import (
	"context"
	"sync/atomic"

	"golang.org/x/sync/semaphore"
)

const (
	// gateBytes fills any volume's pipe, and takes the smallest volume a seventh of a second.
	gateBytes = 4 << 20
	// requestBytesMin is what a small read counts as, since volumes also limit their requests.
	requestBytesMin = gateBytes / 64
	// narrowBytes is the largest read of a narrow Gate, and the largest that cloud volumes count as one request.
	narrowBytes = 256 << 10
)

// A Gate bounds the reads of payloads that are in flight. A volume serves requests in order, so each sync of the log waits for all
// the reads before it. With the queue in this process instead, the volume is as busy as before, and syncs go first.
type Gate struct {
	slots  *semaphore.Weighted
	narrow atomic.Bool
}

// NewGate returns a Gate that is not narrow.
func NewGate() *Gate { return &Gate{slots: semaphore.NewWeighted(gateBytes)} }

// SetNarrow sets whether only one small read is in flight at a time.
func (g *Gate) SetNarrow(on bool) { g.narrow.Store(on) }

// Narrow returns the value of SetNarrow.
func (g *Gate) Narrow() bool { return g.narrow.Load() }

// Pass waits for a turn to read size bytes, and calls read with the number that it may read now. read must not call Pass.
func (g *Gate) Pass(size int, read func(size int) error) error {
	size = min(size, gateBytes)
	weight := int64(max(size, requestBytesMin))
	if g.Narrow() {
		size, weight = min(size, narrowBytes), gateBytes
	}
	_ = g.slots.Acquire(context.Background(), weight) // it fails only with its context
	defer g.slots.Release(weight)
	return read(size)
}

// PassRow is Pass for a payload in a row of the database, whose size is unknown and which is read whole.
func (g *Gate) PassRow(read func() error) error {
	return g.Pass(narrowBytes, func(int) error { return read() })
}
