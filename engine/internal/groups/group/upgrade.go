package group

import (
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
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
