package group

import (
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
)

// NeededBound returns an upper bound on the messages that some group has yet to receive or acknowledge.
// ok is false if the topic has no group. It needs feature level 4, and only Apply may call it.
func (gs *Set) NeededBound(t *topic.Topic) (n uint64, ok bool) {
	groups := Of(t).ByInc
	// The groups that receive in log order each lack a suffix of the log, so only the longest counts.
	var suffix uint64
	for _, inc := range order.SortedKeys(groups) {
		g := groups[inc]
		gs.Fold(g)
		if g.cleanup.reopens() { // its ledger lacks the messages that it has yet to reopen
			n += t.Next() - g.NearestCursor()
		}
		n += uint64(g.tracked - g.ackedAhead)
		undelivered := g.Ledger.Unaccounted(t.Next()) - g.Ledger.Unaccounted(gs.Audit(g).frontier())
		if len(g.Ledger.Credits) == 0 {
			suffix = max(suffix, undelivered)
		} else {
			n += undelivered
		}
	}
	return n + suffix, len(groups) > 0
}
