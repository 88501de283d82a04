package engine

import (
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/feature"
)

// Unacknowledged messages take memory on every node, so large groups share one limit (decision 17). While that limit is reached, a
// group receives new messages only up to a small guaranteed allowance.

// crowd counts the unacknowledged messages of all groups in a shard.
type crowd struct {
	// held counts the entries of all groups except dead letters. If it included them, many dead letters would make every log entry scan
	// all groups.
	held int
	// leases counts the live leases. From feature level 3 only these count against the limit.
	leases int
	// always is each group's guaranteed allowance; groups below it do not count against the limit. most is the limit for all other
	// groups together.
	always, most int
	// full reports whether the limit was reached after the last applied entry. It is derived from replicated state and not stored.
	full bool
}

// fullAgain is how often, in ms, a long poll that is blocked by a limit checks again. Capacity freed by a log entry wakes it at once,
// but capacity freed by expiry does not.
const fullAgain = 1000

// recount updates crowd.full, and wakes long polls if the shard is no longer full.
func (gs *groupState) recount() {
	c := &gs.crowd
	was := c.full
	counted := c.held
	if gs.Level >= feature.Level3 {
		counted = c.leases
	}
	c.full = counted >= c.most && gs.countLargeGroups() >= c.most
	if was && !c.full {
		for _, g := range gs.groups {
			if g != nil && g.parked {
				gs.recheckWaiters(g)
			}
		}
	}
}

// countLargeGroups counts the entries of the groups that are at or above their guaranteed allowance. It folds them first, because replicas fold
// at different times and an unfolded group overcounts.
func (gs *groupState) countLargeGroups() (held int) {
	for _, g := range gs.groups {
		if g == nil || g.live < gs.crowd.always {
			continue
		}
		g.fold(gs.Stamp.Cluster, foldAll)
		if n := g.counted(); n >= gs.crowd.always {
			held += n
		}
	}
	return held
}

// hasLargeGroup reports whether any group of the topic is at or above its guaranteed allowance.
func (gs *groupState) hasLargeGroup(t *topic.Topic) bool {
	for _, g := range groupsOf(t).byInc {
		if g.counted() >= gs.crowd.always {
			return true
		}
	}
	return false
}

// AtLimit implements Engine.Full.
func (gs *groupState) AtLimit() bool {
	gs.Mu.RLock()
	defer gs.Mu.RUnlock()
	return gs.crowd.full
}
