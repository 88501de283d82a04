package store

import (
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/internal/sys/headroom"
)

// SetTightest records the voter with the least memory to spare.
func (st *Store) SetTightest(v budget.Voter) { st.tightest.Store(&v) }

// Tightest returns that voter. It is local, so Apply must not use it.
func (st *Store) Tightest() budget.Voter {
	if v := st.tightest.Load(); v != nil {
		return *v
	}
	return budget.Voter{}
}

// CheckpointExceeds reports whether the next checkpoint's batch may take more than one nth of the memory that the process has left.
func (st *Store) CheckpointExceeds(nth int64) bool {
	s, size := headroom.Current(), st.DirtyBytes.Load()
	if s.Held > s.Limit/2 {
		size = max(size, st.LogBytes.Load()) // DirtyBytes omits the names in rows that are rewritten
	}
	return s.Limit != 0 && size > max((s.Room()-s.Backlog)/nth, 64<<20/nth)
}
