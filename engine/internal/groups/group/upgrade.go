package group

import (
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// Upgrade migrates the groups from an earlier feature level to the current one.
func (gs *Set) Upgrade(from uint32) {
	accounts := from < feature.Level4 && gs.Store.Level >= feature.Level4
	for _, g := range gs.All {
		if g != nil && g.shift != gs.chunkShift() {
			gs.Store.DirtyBytes.Add(int64(24 * g.tracked))
			g.rechunk(gs.chunkShift())
		}
		if g != nil && from < feature.Level7 {
			gs.updateParking(g, &g.policies)
		}
		if g != nil && accounts {
			g.Override.Merged = true
			gs.Audit(g).resetLedger()
		}
	}
	if from < feature.Level10 && gs.Store.Level >= feature.Level10 {
		for _, inc := range order.SortedKeys(gs.Topics.ByInc) {
			gs.keepByDefault(gs.Topics.ByInc[inc])
		}
	}
}

// keepByDefault begins the rules of feature level 10 in a topic.
func (gs *Set) keepByDefault(t *topic.Topic) {
	for _, inc := range order.SortedKeys(Of(t).ByInc) {
		g := Of(t).ByInc[inc]
		if t.Settings.RetentionMax > 0 {
			gs.recordPromises(g)
		}
		gs.set(g, &g.Settings)
	}
	if gs.awaitsGroup(t) {
		b, i, err := gs.Topics.FirstLive(t, nil, 0, gs.Store.Stamp.Cluster, false)
		store.MustRead(err)
		if b != nil {
			gs.expectGroupBy(t, b.Expiry(i))
		}
	}
}

// recordPromises sets deleteBy in the entries of an earlier feature level.
func (gs *Set) recordPromises(g *Group) {
	var b *block.Block
	for c := range g.ChunksIn(0, order.Endless) {
		g.EachIn(c, 0, order.Endless, func(off uint64, l *Lease) {
			if l.expiry == order.Never {
				return
			}
			l.deleteBy = l.expiry
			if !l.retained && !g.Topic.Removed(off) { // otherwise its block may be gone
				at, i, err := gs.Topics.BlockAt(g.Topic, b, off)
				store.MustRead(err)
				b, l.deleteBy = at, g.promise(at, i)
			}
			g.touch(off)
		})
		gs.Pager.TrimInApply()
	}
}

// rechunk moves a group's unacknowledged messages into chunks of another size. The group's counters
// and timers do not change.
func (g *Group) rechunk(shift uint8) {
	old := slices.Collect(g.ChunksIn(0, order.Endless))
	for _, c := range old {
		g.deleteChunk(g.pager.open(c))
	}
	g.shift, g.dirty = shift, true
	for _, from := range old {
		for _, l := range from.slots {
			if l.state == slotFree {
				continue
			}
			off, note := from.offset(&l), from.notes[l.low]
			c := g.chunk(off)
			if c == nil {
				c = &Chunk{dirty: true}
				g.putChunk(off>>shift, c)
			}
			l.low = uint16(off - c.Base)
			c.extendIDBounds(l.streamID, c.live == 0)
			c.noteConsumer(l.consumer)
			c.setNote(l.low, note)
			c.slots = append(c.slots, l)
			c.live++
			g.pager.charge(c)
		}
		from.slots = nil
	}
}

// UsedByValkey reports whether Valkey commands have created one of the groups, or a consumer in
// one.
func (s *List) UsedByValkey() bool {
	for _, g := range s.ByInc {
		if g.valkey || len(g.Consumers) > 0 {
			return true
		}
	}
	return false
}
