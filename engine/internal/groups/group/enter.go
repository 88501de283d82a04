package group

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
)

// Enter brings a group up to date for a command, as the row of its kind says. It invalidates every *Lease. The order decides
// replicated state, so it cannot change within a feature level.
func (gs *Set) Enter(g *Group, kind proto.Kind) {
	counts := kind.Is(trait.CountsExpired)
	if counts {
		gs.Fold(g)
		gs.Audit(g).CatchUp()
	}
	if kind.Is(trait.FinishesCleanup) {
		gs.FinishCleanup(g)
	}
	if !counts {
		gs.Fold(g)
	}
}
