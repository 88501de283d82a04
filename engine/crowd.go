package engine

// A group with few unsettled messages is given new ones whatever the others do. The larger sets are bounded together,
// since each takes memory on every node (decision 17): while they are full, groups are given new messages only up to
// what is always allowed.

// crowd is what all unsettled sets of a shard hold.
type crowd struct {
	// held counts the entries of all of them, but for those that are parked: with them each entry of the log would have to look at all
	// groups once there are many.
	held int
	// leases counts their live leases, which are all that counts from level 3 on.
	leases int
	// always is how many entries a set may have in any case; sets with fewer do not count. most is how many entries
	// all others may have together.
	always, most int
	// full says that they had as many when the last entry was applied. It follows from the replicated state alone, so it
	// is not stored.
	full bool
}

// fullAgain is how long, in ms, whoever waits for a new message waits before it looks again whether there is room.
// Room that an entry of the log makes is announced at once; time makes some without.
const fullAgain = 1000

// recount finds out whether the larger sets are full.
func (e *Engine) recount() {
	c := &e.crowd
	was := c.full
	counted := c.held
	if e.level >= levelThree {
		counted = c.leases
	}
	c.full = counted >= c.most && e.larger() >= c.most
	if was && !c.full {
		for _, g := range e.groups {
			if g != nil && g.parked {
				e.look(g)
			}
		}
	}
}

// larger counts the entries of the larger sets. Replicas fold at different moments, and only ever count too much without.
func (e *Engine) larger() (held int) {
	for _, g := range e.groups {
		if g == nil || g.live < e.crowd.always {
			continue
		}
		g.fold(e.stamp.Cluster, foldAll)
		if n := g.counted(); n >= e.crowd.always {
			held += n
		}
	}
	return held
}

// crowded reports whether a topic has one of the larger sets.
func (e *Engine) crowded(t *topic) bool {
	for _, g := range t.byInc {
		if g.counted() >= e.crowd.always {
			return true
		}
	}
	return false
}

// Full reports that the unsettled messages of all groups together are as many as they may be: groups that have more
// than a few are given no new ones.
func (e *Engine) Full() bool {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return e.crowd.full
}
