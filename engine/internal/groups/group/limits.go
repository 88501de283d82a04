package group

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/internal/limits"
)

// Unacknowledged messages take memory on every node, so large groups share one limit (decision 17 in docs/development/decisions.md). While that limit
// is reached, a group receives new messages only up to a small guaranteed allowance.

// shardLimit counts the unacknowledged messages of all groups in a shard.
type shardLimit struct {
	// Held counts the unacknowledged messages of all groups. It omits dead letters: otherwise many dead letters would keep it above the
	// limit, and every log entry would recount all groups.
	Held int
	// leases counts the live leases of all groups. From feature level 3 only these count against the shard's limit on unacknowledged
	// messages.
	leases int
	// Allowance is the number of unacknowledged messages that each group may always have. Limit caps the total of the groups that have
	// reached their allowance; smaller groups do not count against it.
	Allowance, Limit int
	// Full reports whether the shard was at its limit of unacknowledged messages after the last applied entry. It is derived from
	// replicated state and not stored.
	Full bool
}

// FullRecheckInterval is how often, in ms, a long poll that is blocked by a limit checks again. Capacity freed by a log entry wakes it at once,
// but capacity freed by expiry does not.
const FullRecheckInterval = 1000

// Recount recomputes whether the shard is at its limit of unacknowledged messages, and wakes long polls if it no longer is.
func (gs *Set) Recount() {
	c := &gs.Limit
	was := c.Full
	counted := c.Held
	if gs.Store.Level >= feature.Level3 {
		counted = c.leases
	}
	c.Full = counted >= c.Limit && gs.countLargeGroups() >= c.Limit
	if was && !c.Full {
		for _, g := range gs.All {
			if g != nil && g.hasWaiters {
				gs.RecheckWaiters(g)
			}
		}
	}
}

// countLargeGroups sums the unacknowledged messages (Group.Counted: from feature level 3, only live leases) of the groups that are at or
// above their guaranteed allowance. It processes their expiries first, because replicas do that at different times and would otherwise
// count differently.
func (gs *Set) countLargeGroups() (held int) {
	for _, g := range gs.All {
		if g == nil || g.tracked < gs.Limit.Allowance {
			continue
		}
		g.Fold(gs.Store.Stamp.Cluster, FoldAll)
		if n := g.Counted(); n >= gs.Limit.Allowance {
			held += n
		}
	}
	return held
}

// HasLargeGroup reports whether any group of the topic is at or above its guaranteed allowance of unacknowledged messages.
func (gs *Set) HasLargeGroup(t *topic.Topic) bool {
	for _, g := range Of(t).ByInc {
		if g.Counted() >= gs.Limit.Allowance {
			return true
		}
	}
	return false
}

// HasRoom reports whether the group's limits allow the next new message in log order.
//
// At level 2, messages acknowledged ahead of the cursor count against the limit until the cursor passes them. A set
// filled with those would block the group forever, so a few extra deliveries are allowed.
func (gs *Set) HasRoom(g *Group) bool {
	return gs.HasRoomByID(g) || gs.Store.Level == feature.Level2 && g.deadLetters < limits.ParkedPerGroupMax &&
		g.Unacked()-g.ackedAhead < min(gs.Limit.Allowance, gs.groupLimit(g))
}

// HasRoomByID reports whether the group's limits allow the first delivery of a message by ID.
func (gs *Set) HasRoomByID(g *Group) bool {
	return g.Counted() < gs.UnackedLimit(g) && (gs.Store.Level >= feature.Level3 || g.deadLetters < limits.ParkedPerGroupMax)
}

// HasRoomForRetry reports whether the group's limits allow a redelivery. Below feature level 3 it is always true, because the limits count
// all unacknowledged messages, including the one to redeliver.
func (gs *Set) HasRoomForRetry(g *Group) bool {
	return gs.Store.Level < feature.Level3 || gs.HasRoom(g)
}

// HasRoomAt reports whether the group's limits allow another delivery at now. Queries cannot remove expired leases, so it discounts those
// that have expired by now.
func (gs *Set) HasRoomAt(g *Group, now int64) bool {
	return gs.HasRoom(g) || gs.Store.Level >= feature.Level3 && g.InflightAt(now) < gs.UnackedLimit(g)
}
