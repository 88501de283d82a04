package store

import (
	"sync/atomic"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/internal/sys/headroom"
)

const (
	// In a shortage, paged state keeps the default budgets of a node with 512 MiB, so that consumers can still drain a backlog.
	indexBytesMin, residentSlotsMin = 16 << 20, 1 << 16
	// slotBytes is about the memory of an unacknowledged message with its timers.
	slotBytes = 136
	// slotsPerEntry bounds by how much one log entry lowers SlotBudget, and so what it evicts.
	slotsPerEntry = 1 << 13
)

// paging lowers the budgets of Spill and of unacknowledged messages while memory is short.
type paging struct {
	pressure atomic.Int32
	// withheldSlots follows the pressure. Store.Mu guards it.
	withheldSlots int
}

// withheld returns how much a budget gives up of what it has above its minimum.
func (p *paging) withheld(flexible int64) int64 {
	return headroom.Pressure(p.pressure.Load()).Of(flexible)
}

func (st *Store) indexBudget() int64 {
	return st.Config.IndexBytes - st.paging.withheld(st.Config.IndexBytes-indexBytesMin)
}

// SlotBudget returns what a shortage leaves of Config.ResidentSlots.
func (st *Store) SlotBudget() int { return st.Config.ResidentSlots - st.paging.withheldSlots }

// StepSlotBudget moves SlotBudget towards what the pressure allows. Each log entry calls it, because only Apply may evict messages.
func (st *Store) StepSlotBudget() {
	p := &st.paging
	p.withheldSlots = min(int(p.withheld(int64(st.Config.ResidentSlots-residentSlotsMin))), p.withheldSlots+slotsPerEntry)
}

// PagedCache returns the function that resizes both budgets. It waits for Mu and for the disk. slots counts the resident messages.
func (st *Store) PagedCache(slots func() int) headroom.Cache {
	return func(p headroom.Pressure) (evictable int64) {
		st.paging.pressure.Store(int32(p))
		for done := false; !done; {
			evictable, done = st.resizePaged(slots)
		}
		return evictable
	}
}

func (st *Store) resizePaged(slots func() int) (evictable int64, done bool) {
	st.Mu.RLock()
	defer st.Mu.RUnlock()
	if st.DB == nil || st.Err() != nil {
		return 0, true
	}
	budget := st.indexBudget()
	done = st.Spill.Resize(budget)
	resident, _ := st.Spill.Usage()
	evictable = max(min(resident, budget)-indexBytesMin, 0) // pages beyond the budget could not be written
	if st.Level >= feature.Level3 {
		evictable += slotBytes * int64(max(slots()-2*residentSlotsMin, 0)) // live leases double the budget
	}
	return evictable, done
}
