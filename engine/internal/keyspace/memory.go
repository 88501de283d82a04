package keyspace

import "tercet.dev/tercet/internal/budget"

// Reserve resizes a grant, and leaves room for the next checkpoint's copy of the write buffer.
func (ks *State) Reserve(grant *budget.Grant, c budget.Cost) error {
	return grant.ReserveLeaving(c, budget.Buffer(ks.Buffered.Load()))
}

// ReadMemory is the kv.Memory of one read, which must release it.
type ReadMemory struct {
	budget.Grant
	Keyspace *State
}

// Fit implements kv.Memory.
func (m *ReadMemory) Fit(n int) error { return m.Keyspace.Reserve(&m.Grant, budget.Buffer(n)) }
