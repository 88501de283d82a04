package group

import (
	"math"

	"tercet.dev/tercet/engine/feature"
)

// A SkipBudget is what one receive may still pass without delivering it. The next receive continues from there.
type SkipBudget struct {
	Received int // messages that were received ahead of the cursor
	Runs     int // runs of messages of excluded deployments
	Removed  int // retries of trimmed or deleted messages
}

// SkipBudgetOf returns the budget of a receive. Once one has stopped early, the log entry's others stop at their first skip.
func (gs *Set) SkipBudgetOf(g *Group) SkipBudget {
	switch {
	case gs.Store.Level < feature.Level8:
		return SkipBudget{gs.Store.ScanLimit(), SkipsMax, math.MaxInt}
	case g.exhaustedAt == gs.Store.Index:
		return SkipBudget{1, 1, 1}
	}
	return SkipBudget{gs.Store.ScanLimit(), SkipsMax, 4 * SkipsMax}
}

// EndSkips ends a receive. From feature level 8 it reports whether the receive stopped early, so that another may find more.
func (gs *Set) EndSkips(g *Group, left SkipBudget) (early bool) {
	if gs.Store.Level < feature.Level8 {
		return false
	}
	if min(left.Received, left.Runs, left.Removed) <= 0 {
		g.exhaustedAt = gs.Store.Index
	}
	return g.exhaustedAt == gs.Store.Index
}
