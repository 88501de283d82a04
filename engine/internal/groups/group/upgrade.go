package group

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto/inventory"
)

// Upgrade migrates the groups from the rules of an earlier feature level to the current ones.
func (gs *Set) Upgrade(old *feature.Rules) {
	rules := gs.Store.Rules()
	for g := range gs.each {
		if g.Unacked.Rechunk() {
			g.grow(24 * g.Unacked.Len())
		}
		if !old.ParksUndelivered || g.Name == inventory.UnroutedGroup && rules.KeepsForFirstGroup && !old.KeepsForFirstGroup {
			g.DeadLetters.updateParking(&g.Policies)
		}
		if rules.CountsLosses && !old.CountsLosses {
			g.Override.Merged = true
			g.Audit().resetLedger()
		}
	}
	for _, inc := range order.SortedKeys(gs.Topics.ByInc) {
		t := gs.Topics.ByInc[inc]
		if rules.KeepsDeadLettersByDefault && !old.KeepsDeadLettersByDefault {
			for _, g := range Of(t).Sorted() {
				g.DeadLetters.recordPromises()
				g.applySettings(&g.Settings)
			}
		}
		if !old.CountsLossesWithoutGroup {
			gs.Unrouted.noteStored(t)
		}
	}
	gs.Unrouted.load()
}

// recordPromises gives the unacknowledged messages of a topic with a maximum retention their times to be deleted.
func (d *DeadLetters) recordPromises() {
	g := d.g
	if g.Topic.Settings.RetentionMax == 0 {
		return
	}
	var b *block.Block
	for c := range g.Unacked.Chunks() {
		c.Each(func(off uint64, m *life.Message) {
			deleteBy := m.Expiry()
			if deleteBy == order.Never {
				return
			}
			if !m.Retained() && !g.Topic.Removed(off) { // otherwise its block may be gone
				at, i, err := g.set.Topics.BlockAt(g.Topic, b, off)
				store.MustRead(err)
				b, deleteBy = at, d.promise(at, i)
			}
			g.Unacked.Apply(off, m, m.Promise(deleteBy))
		})
		g.set.Pager.TrimInApply()
	}
}
