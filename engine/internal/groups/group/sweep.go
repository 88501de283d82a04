package group

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/settings"
)

// A foreign message is set aside when it is appended. Those that a topic already has when their
// deployment becomes foreign are swept at the end of each log entry, a bounded number at a time.

// sweepBlockCost is what reading a block costs a sweep, in messages.
const sweepBlockCost = 16

// firstOf returns the offset of a deployment's first live message from an offset on, or order.Endless.
func (gs *Set) firstOf(g *Group, dep, from uint64) uint64 {
	b, i, err := gs.Topics.NextOf(g.Topic, dep, from, gs.Store.Stamp.Cluster)
	store.MustRead(err)
	if b == nil {
		return order.Endless
	}
	return b.Base + uint64(i)
}

// scheduleSweep has the group's messages swept from an offset on.
func (gs *Set) scheduleSweep(g *Group, from uint64) {
	if r := &g.roster; from < g.Topic.Next() && (r.unswept == 0 || from < r.unswept) {
		r.unswept, g.dirty = from+1, true
		gs.listSweeping(g)
	}
}

// relieveOthers has the topic's other groups set aside what they kept because g was not yet owed it.
func (gs *Set) relieveOthers(g *Group) {
	for _, other := range Of(g.Topic).settingAside {
		for dep, f := range other.roster.foreign { // the lowest offset wins, so map order does not matter
			if !f.asked && g.Owes(dep) && other.next < g.Topic.Next() {
				gs.scheduleSweep(other, gs.firstOf(other, dep, max(f.from, other.next)))
			}
		}
	}
}

func (gs *Set) listSweeping(g *Group) {
	i, listed := slices.BinarySearchFunc(gs.sweeping, g, byInc)
	if !listed && g.roster.unswept > 0 {
		gs.sweeping = slices.Insert(gs.sweeping, i, g)
	}
}

func byInc(a, b *Group) int { return cmp.Compare(a.Inc, b.Inc) }

// Sweeping reports whether Sweep has work left.
func (gs *Set) Sweeping() bool { return len(gs.sweeping) > 0 }

// Sweep continues the scheduled sweeps, oldest group first.
func (gs *Set) Sweep() {
	for left := gs.Store.ScanLimit(); len(gs.sweeping) > 0 && left > 0; {
		g := gs.sweeping[0]
		if g.roster.unswept > 0 {
			next := gs.sweep(g, g.roster.unswept-1, &left)
			gs.RecheckWaiters(g)
			g.roster.unswept, g.dirty = next+1, true
			if next < g.Topic.Next() {
				return
			}
		}
		g.roster.unswept, gs.sweeping = 0, slices.Delete(gs.sweeping, 0, 1)
	}
}

// sweep sets aside the foreign messages from an offset on, while work is left. It returns the offset
// at which it stopped.
func (gs *Set) sweep(g *Group, from uint64, left *int) uint64 {
	a, begun := gs.Audit(g), false
	// Another route has taken an earlier message even if its group has been deleted since.
	taken := func(b *block.Block, i uint32) bool {
		return b.Index < gs.Store.Index && g.roster.standings[b.Dep(i)] == settings.Elsewhere || a.countedElsewhere(b, i)
	}
	b, off := a.firstLive(nil, from)
	for ; b != nil && *left > 0; *left-- {
		i := uint32(off - b.Base)
		if g.foreignAt(off, b.Dep(i)) && g.Undelivered(b, i, a.Now) && taken(b, i) {
			if !begun {
				gs.passReceived(g, off)
				begun = true
			}
			gs.setAside(g, b, i)
			g.withdraw(b, i)
			gs.NoteAcknowledged(g, off)
		}
		last, atCursor := b.Base, g.next == off+1
		b, off = a.firstLive(b, off+1)
		if b != nil && b.Base != last {
			*left -= sweepBlockCost
			gs.Pager.TrimInApply()
		}
		if atCursor && begun {
			g.Advance(off) // over expired messages
		}
	}
	return off
}

// countedElsewhere reports whether another group is owed a message, or still counts it. The last group
// keeps a message that none is owed, so that its expiry is a loss.
func (a Auditor) countedElsewhere(b *block.Block, i uint32) bool {
	for _, other := range Of(a.G.Topic).ByInc { // map order does not matter
		if other != a.G && (other.Owes(b.Dep(i)) || other.Undelivered(b, i, a.Now)) {
			return true
		}
	}
	return false
}

// passReceived moves the cursor towards end, up to the first undelivered message. No receive does that
// in the group of a removed route.
func (gs *Set) passReceived(g *Group, end uint64) {
	a := gs.Audit(g)
	gs.Fold(g)
	a.CatchUp()
	if g.next >= end || g.cleanup.reopens() {
		return
	}
	b, off := a.firstLive(g.blockHint, g.next)
	for left := SkipsMax; off < end && left > 0 && !g.Undelivered(b, uint32(off-b.Base), a.Now); left-- {
		b, off = a.firstLive(b, off+1)
	}
	g.Advance(off)
}
