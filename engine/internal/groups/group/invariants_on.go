//go:build invariants

package group

import (
	"slices"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/groups/unacked"
	"tercet.dev/tercet/internal/limits"
)

// CheckInvariants asserts the invariants of the groups and of what they share.
func (gs *Set) CheckInvariants(assert func(bool, string, ...any)) {
	defer gs.Store.RowsRead.Store(gs.Store.RowsRead.Load()) // tests bound the reads of a log entry
	var sets []*unacked.Set
	for _, t := range gs.Topics.ByInc {
		for _, g := range Of(t).ByInc {
			assert(g.Cursors.Next() <= t.Next() && g.Inc <= gs.Store.Incarnations, "I5", g.Name, g.Cursors.Next())
			g.Unacked.CheckInvariants(assert)
			g.Leases.checkInvariants(assert)
			g.DeadLetters.checkInvariants(assert)
			sets = append(sets, &g.Unacked)
		}
	}
	gs.Pager.CheckInvariants(sets, assert)
}

func (l *Leases) checkInvariants(assert func(bool, string, ...any)) {
	g, now := l.g, l.g.now()
	valkey := g.Consumers.LastNumber() > 0 // XCLAIM sets counts, and may exceed the limit
	epochs := make(map[uint64]bool)
	g.Unacked.Each(func(off uint64, m *life.Message) {
		assert(m.State() != life.Finished || !g.Cursors.Passed(off, m.Dep()) || g.Cleanup.reopens(), "I6", g.Name, off)
		assert(m.Epoch() > 0 && m.Epoch() <= l.epoch && !epochs[m.Epoch()], "I7", g.Name, off, m.Epoch())
		assert((m.Count() > 0 || !m.HasLease() || valkey) && m.DeliveredAt() <= now, "I7", g.Name, off)
		epochs[m.Epoch()] = true
	})
	if g.Rules().LimitsOnlyLeases {
		assert(g.Unacked.InflightAt(now) <= l.ownLimit() || valkey, "I9", g.Name)
	} else {
		assert(g.Unacked.Pending() <= l.ownLimit(), "I9", g.Name, g.Unacked.Pending())
		assert(g.Unacked.DeadLetters() <= limits.ParkedPerGroupMax+l.ownLimit(), "I9", g.Name, g.Unacked.DeadLetters())
	}
}

func (d *DeadLetters) checkInvariants(assert func(bool, string, ...any)) {
	g := d.g
	assert(d.announces == slices.Contains(g.set.announcing, g), "I6", g.Name)
	assert(d.BeforeParking(g.now()) == g.now(), "I24", g.Name)
}

// assertClean guards code that must not meet the messages that a cleanup has yet to visit.
func (g *Group) assertClean() {
	g.Unacked.AssertFolded()
	if g.Cleanup.Active() {
		panic("engine: group " + g.Name + " is used before its cleanup is finished")
	}
}
