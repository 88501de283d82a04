package keyspace

import "tercet.dev/tercet/internal/node/budget"

// Fit implements kv.Memory. It leaves room for the next checkpoint's copy of the write buffer.
func (ks *State) Fit(n int) error { return budget.Fit(n + int(ks.Buffered.Load())) }
