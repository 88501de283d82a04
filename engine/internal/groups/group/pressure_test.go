package group

import (
	"testing"

	"tercet.dev/tercet/internal/sys/headroom"
)

func TestShortagePagesLeasesOutInSteps(t *testing.T) {
	const full = 1 << 19
	f := newFixture(t)
	p, before := &f.gs.Pager, f.hash(f.g)
	f.Store.Config.ResidentSlots = full
	p.Slots += full / 2 // those of other groups
	resize := f.Store.PagedCache(func() int { return p.Slots })
	f.Want("the leases count as evictable", resize(headroom.PressureMax) > 0, true)
	evictedAfter := func(entries int) bool {
		for range entries {
			f.Store.StepSlotBudget()
			p.Trim()
		}
		return f.g.Chunks[0].Evicted()
	}
	f.Want("evicted after 10 entries", evictedAfter(10), false)
	f.Want("evicted after 50", evictedAfter(40), true)
	f.Want("hash", f.hash(f.g), before)
	resize(0)
	f.Store.StepSlotBudget()
	f.Want("the budget after the shortage", f.Store.SlotBudget(), full)
}
