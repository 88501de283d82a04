package keyspace

import (
	"tercet.dev/tercet/internal/node/budget"
	"tercet.dev/tercet/internal/sys/headroom"
)

// Reserve resizes a grant, and leaves room for the next checkpoint's copy of the write buffer.
func (ks *State) Reserve(grant *headroom.Grant, n int) error {
	if grant.ReserveLeaving(int64(n), ks.Buffered.Load()) {
		return nil
	}
	return budget.NoRoom()
}

// ReadMemory is the kv.Memory of one read, which must release it.
type ReadMemory struct {
	headroom.Grant
	Keyspace *State
}

// Fit implements kv.Memory.
func (m *ReadMemory) Fit(n int) error { return m.Keyspace.Reserve(&m.Grant, n) }
