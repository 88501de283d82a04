package group

import (
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/settings"
)

// A foreign message is set aside when it is appended. Those that a topic already has when their deployment becomes
// foreign are swept at the end of each log entry, a bounded number at a time.

// sweepBlockCost is what reading a block costs a sweep, in messages.
const sweepBlockCost = 16

// firstOf returns the offset of a deployment's first live message from an offset on, or order.Endless.
func (ds *Deployments) firstOf(dep, from uint64) uint64 {
	b, i, err := ds.g.set.Topics.NextOf(ds.g.Topic, dep, from, ds.g.now())
	store.MustRead(err)
	if b == nil {
		return order.Endless
	}
	return b.Base + uint64(i)
}

// scheduleSweep has the group's messages swept from an offset on.
func (ds *Deployments) scheduleSweep(from uint64) {
	if g, r := ds.g, &ds.roster; from < g.Topic.Next() && (r.unswept == 0 || from < r.unswept) {
		r.unswept, g.dirty = from+1, true
		g.set.sweeping.put(g, true)
	}
}

// relieveOthers has the topic's other groups set aside what they kept because this one was not yet owed it.
func (ds *Deployments) relieveOthers() {
	t := ds.g.Topic
	for _, g := range Of(t).settingAside {
		other, next := &g.Deployments, g.Cursors.Next()
		for dep, f := range other.roster.foreign { // the lowest offset wins, so map order does not matter
			if !f.asked && ds.Owes(dep) && next < t.Next() {
				other.scheduleSweep(other.firstOf(dep, max(f.From, next)))
			}
		}
	}
}

// Sweeping reports whether Sweep has work left.
func (gs *Set) Sweeping() bool { return len(gs.sweeping) > 0 }

// Sweep continues the scheduled sweeps, oldest group first.
func (gs *Set) Sweep() {
	for left := gs.Store.ScanLimit(); len(gs.sweeping) > 0 && left > 0; {
		g := gs.sweeping[0]
		r := &g.Deployments.roster
		if r.unswept > 0 {
			next := g.Deployments.sweep(r.unswept-1, &left)
			g.Polls.Recheck()
			r.unswept, g.dirty = next+1, true
			if next < g.Topic.Next() {
				return
			}
		}
		r.unswept, gs.sweeping = 0, slices.Delete(gs.sweeping, 0, 1)
	}
}

// sweep sets aside the foreign messages from an offset on, while work is left. It returns the offset at which it stopped.
func (ds *Deployments) sweep(from uint64, left *int) uint64 {
	g, a, begun := ds.g, ds.g.Audit(), false
	b, off := a.firstLive(nil, from)
	for ; b != nil && *left > 0; *left-- {
		i := uint32(off - b.Base)
		if ds.foreignAt(off, b.Dep(i)) && g.Undelivered(b, i, a.now) && ds.takenElsewhere(b, i) {
			if !begun {
				ds.passReceived(off)
				begun = true
			}
			ds.setAside(b, i)
			g.Keys.withdraw(b, i)
			g.set.Drops.note(g, off)
		}
		last, atCursor := b.Base, g.Cursors.Next() == off+1
		b, off = a.firstLive(b, off+1)
		if b != nil && b.Base != last {
			*left -= sweepBlockCost
			g.set.Pager.TrimInApply()
		}
		if atCursor && begun {
			g.Advance(off) // over expired messages
		}
	}
	return off
}

// takenElsewhere reports whether another group is owed message i of b, or still counts it. The last group keeps a
// message that none is owed, so that its expiry is a loss.
func (ds *Deployments) takenElsewhere(b *block.Block, i uint32) bool {
	g := ds.g
	// Another route has taken an earlier message even if its group has been deleted since.
	if b.Index < g.set.Store.Index && ds.roster.statuses[b.Dep(i)] == settings.Elsewhere {
		return true
	}
	for _, other := range Of(g.Topic).ByInc { // map order does not matter
		if other != g && (other.Deployments.Owes(b.Dep(i)) || other.Undelivered(b, i, g.now())) {
			return true
		}
	}
	return false
}

// passReceived moves the cursor towards end, up to the first undelivered message. No receive does that in the group of
// a removed route.
func (ds *Deployments) passReceived(end uint64) {
	g, a := ds.g, ds.g.Audit()
	g.Fold()
	a.CatchUp()
	if g.Cursors.Next() >= end || g.Cleanup.reopens() {
		return
	}
	b, off := a.firstLive(g.blockHint, g.Cursors.Next())
	for left := SkipsMax; off < end && left > 0 && !g.Undelivered(b, uint32(off-b.Base), a.now); left-- {
		b, off = a.firstLive(b, off+1)
	}
	g.Advance(off)
}
