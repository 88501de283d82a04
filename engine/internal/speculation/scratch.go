package speculation

import (
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

// scratch is the memory that a speculation passes on to the next. Nothing that outlives Close may
// refer to it.
type scratch struct {
	arena *kv.Arena
	rows  rowCache
	keys  map[string]bool
	// store is that of the fork.
	store store.Store
	// These are the buffers of a Transaction's stream changes, delta and results, and of the fork's entry.
	changes, delta, results, entry []byte
	// result and add belong to the running stream command.
	result proto.Result
	add    proto.StreamAdd
}

// A speculation that outgrows these sizes allocates its own memory.
const (
	scratchBytes = 128 << 10
	scratchKeys  = 4096
)

// takeScratch needs the engine's lock, because Invalidate may have been reading the last keys.
func (h *Host) takeScratch() *scratch {
	m := h.spare.Swap(nil)
	if m == nil {
		buffer := func() []byte { return make([]byte, 0, scratchBytes) }
		m = &scratch{arena: kv.NewArena(), changes: buffer(), delta: buffer(), results: buffer(), entry: buffer()}
	}
	clear(m.keys)
	if m.keys == nil {
		m.keys = map[string]bool{}
	}
	return m
}

func (h *Host) returnScratch(m *scratch) {
	m.arena.Reset()
	m.rows.forget()
	m.store, m.result, m.add = store.Store{}, proto.Result{}, proto.StreamAdd{}
	h.spare.Store(m)
}
