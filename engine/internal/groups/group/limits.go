package group

import (
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/internal/limits"
)

// Live leases take memory on every node, so each group has a limit, and large groups share one (decision 17 in
// docs/development/decisions.md). While that is reached, a group receives new messages only up to a small allowance.

// ShardLimit is the limit that a shard's groups share.
type ShardLimit struct {
	// Allowance is what each group may always have. Limit caps the total of the groups that have reached theirs.
	Allowance, Limit int
	// Full reports whether the shard was at its limit after the last entry. It follows from replicated state.
	Full bool
}

// FullRecheckInterval is how often, in ms, a long poll that is blocked by a limit checks again. Room that a log entry
// frees wakes it at once, but room that an expiry frees does not.
const FullRecheckInterval = 1000

// Recount updates Limit.Full, and wakes the long polls if the shard has room again.
func (gs *Set) Recount() {
	counted, was := gs.Pager.Held(), gs.Limit.Full
	if gs.Store.Rules().LimitsOnlyLeases {
		counted = gs.Pager.Inflight()
	}
	gs.Limit.Full = counted >= gs.Limit.Limit && gs.countAboveAllowance() >= gs.Limit.Limit
	if was && !gs.Limit.Full {
		for g := range gs.each {
			g.Polls.RecheckIfAny()
		}
	}
}

// countAboveAllowance sums Leases.Counted of the groups that have reached their allowance. It folds them first, or
// replicas would count differently.
func (gs *Set) countAboveAllowance() (total int) {
	for g := range gs.each {
		if g.Unacked.Len() < gs.Limit.Allowance {
			continue
		}
		g.Fold()
		if n := g.Leases.Counted(); n >= gs.Limit.Allowance {
			total += n
		}
	}
	return total
}

// ReachesAllowance reports whether a group of the topic has reached its allowance.
func (gs *Set) ReachesAllowance(t *topic.Topic) bool {
	for _, g := range Of(t).ByInc {
		if g.Leases.Counted() >= gs.Limit.Allowance {
			return true
		}
	}
	return false
}

// Counted returns the number that is compared with Limit.
func (l *Leases) Counted() int {
	if l.g.Rules().LimitsOnlyLeases {
		return l.g.Unacked.Inflight()
	}
	return l.g.Unacked.Held()
}

// Limit returns the group's limit, which is lower while the shard is full.
func (l *Leases) Limit() int {
	if shared := &l.g.set.Limit; shared.Full {
		return min(shared.Allowance, l.ownLimit())
	}
	return l.ownLimit()
}

func (l *Leases) ownLimit() int {
	if l.g.Stream.valkey {
		return l.g.set.ValkeyMax
	}
	return l.g.set.UnackedMax
}

// HasRoomByID reports whether the limits allow the first delivery of a message by ID.
func (l *Leases) HasRoomByID() bool {
	g := l.g
	return l.Counted() < l.Limit() && (g.Rules().LimitsOnlyLeases || g.Unacked.DeadLetters() < limits.ParkedPerGroupMax)
}

// HasRoom reports whether they allow the next new message in log order.
func (l *Leases) HasRoom() bool {
	g := l.g
	return l.HasRoomByID() || g.Rules().ExceedsLimitWhenStuck && g.Unacked.DeadLetters() < limits.ParkedPerGroupMax &&
		g.Unacked.Pending() < min(g.set.Limit.Allowance, l.ownLimit())
}

// HasRoomForRetry reports whether they allow a redelivery. A limit on all unacknowledged messages has counted it.
func (l *Leases) HasRoomForRetry() bool { return !l.g.Rules().LimitsOnlyLeases || l.HasRoom() }

// HasRoomAt is HasRoom for a query, which discounts the leases that have run out by now.
func (l *Leases) HasRoomAt(now int64) bool {
	return l.HasRoom() || l.g.Rules().LimitsOnlyLeases && l.g.Unacked.InflightAt(now) < l.Limit()
}
