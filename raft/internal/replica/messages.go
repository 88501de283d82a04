package replica

import (
	"context"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/raft/internal/transport"
)

var _ notify.Log = (*Replica)(nil)

// horizon is what a node knows of the cluster's commit index, which can be far beyond its own log.
type horizon struct {
	mu    sync.Mutex
	known uint64
	// current is set from a leader's commit index until the node is cut off. While it is not set,
	// subscriptions share pending.
	current bool
	pending *atomic.Uint64
	// guessed is the index that pending has taken. Entries up to it may have been committed after those subscriptions began.
	guessed atomic.Uint64
}

// LeaderCommitted takes a leader's commit index, before this node can apply it.
func (h *horizon) LeaderCommitted(index uint64) {
	if index == 0 {
		return // the leader has just started, and does not know it yet
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.known, h.current = max(h.known, index), true
	if h.pending != nil {
		h.guessed.Store(h.known)
		h.pending.Store(h.known)
		h.pending = nil
	}
}

// CutOff takes note of a network partition.
func (r *Replica) CutOff() {
	r.horizon.mu.Lock()
	r.horizon.current = false
	r.horizon.mu.Unlock()
	r.Missed("this node is cut off from another")
}

// reportedLog is the log as the transport sees it.
type reportedLog struct {
	transport.Log
	*horizon
}

// Horizon implements notify.Log.
func (r *Replica) Horizon() *atomic.Uint64 {
	h, index := &r.horizon, new(atomic.Uint64)
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.current || r.openTerm.Load() != 0 {
		index.Store(max(h.known, r.Raft.CommitIndex()))
		return index
	}
	if h.pending == nil {
		h.pending = index
		index.Store(notify.Unknown)
	}
	return h.pending
}

// NoteCommitted implements notify.Log.
func (r *Replica) NoteCommitted(index uint64) {
	r.horizon.mu.Lock()
	defer r.horizon.mu.Unlock()
	r.horizon.known = max(r.horizon.known, index)
}

// OnMessages implements notify.Log.
func (r *Replica) OnMessages(applied func(uint64, []notify.Message)) { r.onMessages.Store(&applied) }

// OnMissed implements notify.Log.
func (r *Replica) OnMissed(missed func(cause string)) { r.onMissed.Store(&missed) }

// Missed tells the front end that its subscribers may have missed a message.
func (r *Replica) Missed(cause string) {
	if f := r.onMissed.Load(); f != nil {
		(*f)(cause)
	}
}

func (r *Replica) reportMessages(index uint64, fx *proto.Effects) {
	f := r.onMessages.Load()
	if len(fx.Messages) == 0 || f == nil {
		return
	}
	if guessed := r.horizon.guessed.Load(); index <= guessed {
		r.horizon.guessed.CompareAndSwap(guessed, 0)
		r.Missed("messages were committed while this node was away")
	}
	(*f)(index, fx.Messages)
}

// AwaitApplied implements notify.Log and keyread.Replica.
func (r *Replica) AwaitApplied(index uint64) {
	if !r.Reported(index) && r.Raft.CommitIndex() < index { // the leader would announce the commit late
		ctx, cancel := context.WithTimeout(context.Background(), commitTimeout)
		r.following.awaitReadIndex(ctx)
		cancel()
	}
	r.AwaitReported(index)
}
