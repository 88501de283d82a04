// Package handle implements the operations that package raft needs and the engine does not export. raft/handle declares
// and documents them.
package handle

import (
	"tercet.dev/tercet/engine/internal/commands/keys"
	"tercet.dev/tercet/engine/internal/scrub"
	"tercet.dev/tercet/engine/kv/keyread"
)

// Handle is the value that Engine.Integrity returns.
type Handle struct{ scrub.Store }

// ReadKeys calls keys.ReadRun.
func (h *Handle) ReadKeys(run *keyread.Run, now int64) int {
	h.Shard.Store.Mu.RLock()
	defer h.Shard.Store.Mu.RUnlock()
	return keys.ReadRun(h.Shard, run, now)
}

// Chain returns the last applied entry and store.State.Chain.
func (h *Handle) Chain() (index, term, chain uint64) {
	st := h.Shard.Store
	st.Mu.RLock()
	defer st.Mu.RUnlock()
	if st.Err() != nil {
		return 0, 0, 0 // an entry may be half applied
	}
	return st.Index, st.Term, st.Chain
}

// Progress returns store.Store.Progress.
func (h *Handle) Progress() uint64 { return h.Shard.Store.Progress.Load() }
