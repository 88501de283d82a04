package engine

import "tercet.dev/tercet/engine/internal/group"

// spareTurns is the slack in the limit on turns: a group may have twice as many turns as messages, plus spareTurns.
const spareTurns = 1024

// takeTurn moves a key to the back of the round after a delivery.
func (x *keyIndex) takeTurn(key uint64) {
	g := x.g
	if x.reconcileAll(); x.stale {
		x.update()
	}
	var t group.Turn
	for q := x.queues[key]; q != nil && t == (group.Turn{}); q = q.sibling {
		if b, _ := x.firstQueued(q); b != nil || x.firstRetry(q) != group.NoMessage {
			t = group.Turn{At: x.gs.Stamp.Cluster, Epoch: g.Epoch}
		}
		x.touch(q)
	}
	g.Turns.Set(key, t)
	// Keys whose remaining messages expire leave their turns behind. Starting a new round frees them.
	if n := len(g.Turns.Of) - spareTurns; n > 0 && n > 2*min(int(g.Topic.Next-g.NearestCursor())+g.Live, x.gs.Config.LookAhead) {
		g.Turns.Clear()
		x.stale = true
	}
}

// buildIndexes builds the key indexes of a loaded shard, so that the first receive after a start is not slow.
func buildIndexes(gs *group.Set) {
	for _, g := range gs.All {
		if group.ByKey(&g.Settings) {
			indexOf(gs, g)
		}
	}
}
