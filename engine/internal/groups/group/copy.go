package group

import (
	"cmp"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/limits"
)

// CopyPlan lists the stream entries that COPY duplicates, in ID order. An item's index is its offset in the copy.
type CopyPlan struct {
	Items []topic.CopyItem
	// live and byOff are indexes into Items, sorted by source offset. live has the entries still in the stream, and byOff has all entries.
	live, byOff []int
}

// newCursor maps a group's cursor from the source stream of a COPY to the new stream: it returns the new offset of the first live entry at
// or after off.
func (p *CopyPlan) newCursor(off uint64) uint64 {
	if off == order.Endless {
		return off
	}
	if k := sort.Search(len(p.live), func(n int) bool { return p.Items[p.live[n]].Off >= off }); k < len(p.live) {
		return uint64(p.live[k])
	}
	return uint64(len(p.Items))
}

// newOffset returns the new offset of the entry at source offset off, or false if it is not copied.
func (p *CopyPlan) newOffset(off uint64) (int, bool) {
	k := sort.Search(len(p.byOff), func(n int) bool { return p.Items[p.byOff[n]].Off >= off })
	if k == len(p.byOff) || p.Items[p.byOff[k]].Off != off {
		return 0, false
	}
	return p.byOff[k], true
}

// PlanCopy lists the entries to copy from src, or returns nil if they exceed the limits. The groups' expired leases must have been cleaned
// up.
func (gs *Set) PlanCopy(src *topic.Topic) (*CopyPlan, error) {
	now := gs.Store.Stamp.Cluster
	var items []topic.CopyItem
	bytes := uint64(0)
	var b *block.Block
	var i uint32
	var err error
	for off := uint64(0); ; off++ {
		if b, i, err = gs.Topics.FirstLive(src, b, off, now, false); err != nil {
			return nil, err
		}
		if b == nil {
			break
		}
		off = b.Base + uint64(i)
		items = append(items, topic.CopyItem{ID: b.StreamOf(i), Off: off, Dep: b.Dep(i), Expiry: b.Expiry(i), Block: b, At: i})
		bytes += b.SizeOf(i)
		if len(items) > limits.CopyEntriesMax || bytes > 2*limits.CopyBytesMax {
			return nil, nil
		}
	}
	count := len(items)
	missing := make(map[uint64]bool)
	for _, inc := range order.SortedKeys(Of(src).ByInc) {
		g := Of(src).ByInc[inc]
		count += len(g.byNum) + g.tracked + 1
		if count > 2*limits.CopyEntriesMax {
			return nil, nil
		}
		g.Each(func(off uint64, l *Lease) {
			if !missing[off] && src.Removed(off) && g.isPending(off, l, now) {
				missing[off] = true
				items = append(items, topic.CopyItem{ID: l.streamID, Off: off, Dep: l.dep, Expiry: l.expiry})
			}
		})
	}
	p := &CopyPlan{Items: items, byOff: make([]int, len(items))}
	if len(missing) > 0 {
		slices.SortFunc(items, func(a, b topic.CopyItem) int { return cmp.Or(a.ID.Compare(b.ID), cmp.Compare(a.Off, b.Off)) })
	}
	for k := range items {
		p.byOff[k] = k
		if items[k].Block != nil {
			p.live = append(p.live, k)
		}
	}
	slices.SortFunc(p.byOff, func(a, b int) int { return cmp.Compare(items[a].Off, items[b].Off) })
	return p, nil
}

// CopyGroup copies the group from into topic t. Its expired leases must have been cleaned up.
func (gs *Set) CopyGroup(t *topic.Topic, from *Group, p *CopyPlan) error {
	now := gs.Store.Stamp.Cluster
	gs.Store.Incarnations++
	g := New(t, from.Name, gs.Store.Incarnations)
	g.lastID, g.next, g.epoch = from.lastID, p.newCursor(from.next), from.epoch
	g.delivered, g.redelivered, g.acked = from.delivered, from.redelivered, from.acked
	g.Settings = settings.WithoutDeadLetterTopic(from.Settings) // COPY needs no permission for that topic
	g.Settings.ExcludeDeployments = slices.Clone(from.Settings.ExcludeDeployments)
	g.indexExcludes()
	g.Lost, _ = gs.Audit(from).Lost()
	g.Override.Merged = from.Override.Merged
	if from.Override.Layers != nil {
		g.Override.Layers = proto.CloneLayers(from.Override.Layers) // copy the push subscriptions' settings too; the leader removes them if no subscription matches the new topic
		g.Override.Layers.Own = settings.WithoutDeadLetterTopic(g.Override.Layers.Own)
	}
	g.derive()
	g.roster.standings = standingsOf(g.Override.Layers)
	for _, r := range from.losses {
		g.losses.Record(p.newCursor(r.From), p.newCursor(r.To), r.Why)
	}
	g.valkey, g.entriesRead, g.consumerCount = from.valkey, from.entriesRead, from.consumerCount
	for _, num := range from.consumerNumbers() {
		k := from.byNum[num]
		g.addConsumer(&Consumer{name: k.name, num: k.num, seen: k.seen, polled: k.polled, active: k.active, dirty: true})
	}
	for dep, old := range from.Parts {
		n := &Partition{next: p.newCursor(old.next)}
		for _, s := range old.Open {
			s.from, s.to = p.newCursor(s.from), p.newCursor(s.to)
			n.Open = append(n.Open, s)
		}
		if g.Parts == nil {
			g.Parts = make(map[uint64]*Partition, len(from.Parts))
		}
		g.Parts[dep] = n
	}
	g.countBehind()
	gs.addNew(t, g)
	if err := gs.copyLeases(g, from, p, now); err != nil {
		return err
	}
	g.rebuild()
	gs.Audit(g).resetLedger()
	g.dirty = true
	gs.Store.DirtyBytes.Add(int64(64 + len(g.Name) + 48*g.tracked + 48*len(g.byNum)))
	return nil
}

// copyLeases copies a group's unacknowledged set. Dead-lettered or acknowledged entries that were deleted from the stream are left out.
func (gs *Set) copyLeases(g, from *Group, p *CopyPlan, now int64) error {
	type placed struct {
		off         uint64
		l           Lease
		last, first string
	}
	var all []placed
	from.Each(func(off uint64, entry *Lease) {
		l, ok := from.View(off, entry, now)
		place, there := p.newOffset(off)
		if !ok || !there {
			return
		}
		it := &p.Items[place]
		if it.Block == nil && l.Idle() {
			return // this deleted entry was copied only for another group's pending list
		}
		to, first := uint64(place), from.FirstError(off, &l)
		l.flags, l.low = l.flags&(flagEarly|flagCancelled|flagRequeued), uint16(to%(1<<g.shift))
		if it.Block != nil && !l.retained && it.Expiry != order.Never {
			l.expiry = now + (it.Expiry-now+999)/1000*1000 // rounded up to seconds, like the copied record's retention
		}
		if l.deleteBy != 0 && !l.retained {
			l.deleteBy = max(l.deleteBy, l.expiry)
		}
		all = append(all, placed{to, l, from.RecordedError(off, &l), first})
	})
	slices.SortFunc(all, func(a, b placed) int { return cmp.Compare(a.off, b.off) })
	for len(all) > 0 {
		key := all[0].off >> g.shift
		n := sort.Search(len(all), func(i int) bool { return all[i].off>>g.shift > key })
		c := &Chunk{slots: make([]Lease, 0, n), live: n, dirty: true}
		for i := range all[:n] {
			c.slots = append(c.slots, all[i].l)
			c.setNote(all[i].l.low, all[i].last)
			c.setNote(firstNote|all[i].l.low, all[i].first)
		}
		if err := g.addChunk(key, c); err != nil {
			return err
		}
		all = all[n:]
	}
	return nil
}
