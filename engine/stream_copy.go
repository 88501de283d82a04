package engine

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sort"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// COPY of a stream. The copy is a new topic. The source's live entries become one block, whose
// records are built here and appear in no Raft entry, and each group's pending list is rebuilt. All
// of this happens in one apply step, so the size of a copy is limited.
//
// An entry that is pending but deleted from the stream keeps its ID: it gets a placeholder in the
// block, in ID order, which is marked as removed at once.

// copyItem is an entry of the copy.
type copyItem struct {
	id     proto.StreamID
	off    uint64 // offset in the source topic
	dep    uint64
	expiry int64
	block  *block.Block // nil for an entry that is pending but deleted from the stream
	at     uint32
}

// planCopy lists the entries to copy, in ID order. An item's index is its offset in the copy.
type copyPlan struct {
	items []copyItem
	// Indexes into items: live has the entries still in the stream, byOff has all of them, sorted
	// by source offset.
	live, byOff []int
}

// copied maps a source cursor to the copy: it returns the new offset of the first live entry at or
// after off.
func (p *copyPlan) copied(off uint64) uint64 {
	if off == order.Endless {
		return off
	}
	if k := sort.Search(len(p.live), func(n int) bool { return p.items[p.live[n]].off >= off }); k < len(p.live) {
		return uint64(p.live[k])
	}
	return uint64(len(p.items))
}

// place returns the new offset of the entry at source offset off, or false if it is not copied.
func (p *copyPlan) place(off uint64) (int, bool) {
	k := sort.Search(len(p.byOff), func(n int) bool { return p.items[p.byOff[n]].off >= off })
	if k == len(p.byOff) || p.items[p.byOff[k]].off != off {
		return 0, false
	}
	return p.byOff[k], true
}

// applyKeyCopy is COPY.
func applyKeyCopy(sh *shardState, c *proto.KeyCopy, res *proto.Result) error {
	if !sh.Keyspace.exists(c.From) || c.From == c.To || sh.Keyspace.exists(c.To) && !c.Replace {
		return nil
	}
	if !sh.ValidTopicName(c.To) {
		res.Code = errs.InvalidName
		return nil
	}
	if s := sh.Keyspace.strings[c.From]; s != nil {
		set := &proto.StringSet{Key: c.To, Value: s.value, When: proto.Always}
		if s.expireAt != 0 {
			set.By = proto.Deadline{Set: true, Absolute: true, Ms: sh.Stamp.Wall + s.expireAt - sh.Stamp.Cluster}
		}
		applyStringSet(sh, set, res)
		return nil
	}
	if sh.Topics.ByName[c.To] == nil && len(sh.Topics.ByName) >= limits.TopicsMax {
		res.Code = errs.TooManyTopics
		return nil
	}
	src := sh.Topics.ByName[c.From]
	for _, inc := range order.SortedKeys(groupsOf(src).byInc) {
		sh.Groups.fold(groupsOf(src).byInc[inc])
	}
	plan, err := sh.Groups.planCopy(src)
	if err != nil {
		return err
	}
	if plan == nil {
		res.Code = errs.CopyTooLarge
		return nil
	}
	if sh.Groups.crowd.full && sh.Groups.hasLargeGroup(src) {
		res.Code = errs.UnsettledLimit
		return nil
	}
	records, bytes, err := copyRecords(sh.Topics, src, plan.items)
	switch {
	case err != nil:
		return err
	case bytes > limits.CopyBytesMax:
		res.Code = errs.CopyTooLarge
		return nil
	case sh.copied > 0 && sh.copied+bytes > limits.CopyBytesMax:
		res.Code = errs.Overloaded // other COPYs in this Raft entry have used up the budget
		return nil
	}
	sh.copied += bytes
	sh.dropKey(c.To)
	t, code := sh.ensureTopic([]byte(c.To))
	if t == nil {
		return fmt.Errorf("copying a stream: %s", code) // unreachable: name and limit were checked above
	}
	t.Settings, t.Rewound = src.Settings, src.Rewound
	if err := copyEntries(sh, t, src, plan.items, records); err != nil {
		return err
	}
	t.Last, t.Added, t.MaxDeleted = src.Last, src.Added, src.MaxDeleted
	t.ExpireAt, t.ExpireWall = src.ExpireAt, src.ExpireWall
	sh.Keyspace.scheduleExpiry(t.Inc, t.Name, t.ExpireAt)
	for _, inc := range order.SortedKeys(groupsOf(src).byInc) {
		if err := sh.Groups.copyGroup(t, groupsOf(src).byInc[inc], plan); err != nil {
			return err
		}
	}
	t.Dirty = true
	sh.Topics.ScheduleDrop(t)
	res.Count = 1
	return nil
}

// planCopy lists the entries to copy from src, or returns nil if they exceed the limits. The
// groups' expired leases must have been cleaned up.
func (gs *groupState) planCopy(src *topic.Topic) (*copyPlan, error) {
	now := gs.Stamp.Cluster
	var items []copyItem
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
		items = append(items, copyItem{id: b.StreamOf(i), off: off, dep: b.Dep(i), expiry: b.Expiry(i), block: b, at: i})
		bytes += b.SizeOf(i)
		if len(items) > limits.CopyEntriesMax || bytes > 2*limits.CopyBytesMax {
			return nil, nil
		}
	}
	count := len(items)
	missing := make(map[uint64]bool)
	for _, inc := range order.SortedKeys(groupsOf(src).byInc) {
		g := groupsOf(src).byInc[inc]
		if count += len(g.byNum) + g.live + 1; count > 2*limits.CopyEntriesMax {
			return nil, nil
		}
		g.each(func(off uint64, l *lease) {
			if !missing[off] && src.Removed(off) && g.pends(l, now) {
				missing[off] = true
				items = append(items, copyItem{id: l.stream, off: off, dep: l.dep, expiry: l.expiry})
			}
		})
	}
	p := &copyPlan{items: items, byOff: make([]int, len(items))}
	if len(missing) > 0 {
		slices.SortFunc(items, func(a, b copyItem) int { return cmp.Or(a.id.Compare(b.id), cmp.Compare(a.off, b.off)) })
	}
	for k := range items {
		p.byOff[k] = k
		if items[k].block != nil {
			p.live = append(p.live, k)
		}
	}
	slices.SortFunc(p.byOff, func(a, b int) int { return cmp.Compare(items[a].off, items[b].off) })
	return p, nil
}

// copyRecords loads the records of a copy and counts their bytes, those of the parts of large messages included.
func copyRecords(ts *topic.Set, src *topic.Topic, items []copyItem) (records []proto.RecordCopy, bytes int64, err error) {
	now := ts.Stamp.Cluster
	records = make([]proto.RecordCopy, len(items))
	ds := make([]proto.Delivery, 0, len(items))
	for k := range items {
		it, c := &items[k], &records[k]
		c.Topic = src.Inc
		if it.expiry != order.Never {
			c.Retention = uint32((it.expiry - now + 999) / 1000)
		}
		if it.block == nil {
			c.Take(&proto.Record{Flags: proto.RecordFields, Body: proto.AppendFields(nil, nil)})
			continue
		}
		d := proto.Delivery{Receipt: proto.Receipt{Topic: src.Inc, Offset: it.off}}
		proto.SourceOf(&d).Copy = c
		if s := ts.StreamEntry(it.block, it.at); proto.LocationOf(&s).StagedIndex != 0 {
			d.ID = proto.MessageID{Index: proto.LocationOf(&s).StagedIndex, Pos: proto.LocationOf(&s).StagedPos, Kind: proto.KindDelayed}
		}
		ds = append(ds, d)
	}
	cold, err := ts.LoadRecent(ds)
	if err == nil && cold {
		err = ts.LoadStored(ds)
	}
	if err != nil {
		return nil, 0, fmt.Errorf("copying topic %q: %w", src.Name, err)
	}
	for k := range records {
		bytes += records[k].Size()
	}
	return records, bytes, nil
}

// copyEntries puts the entries of a copy into its block.
func copyEntries(sh *shardState, t, src *topic.Topic, items []copyItem, records []proto.RecordCopy) error {
	if len(items) == 0 {
		return nil
	}
	b := sh.Topics.BlockOf(t, len(items))
	b.Own, b.Data = true, nil
	var data []byte
	for k := range items {
		it, c := &items[k], &records[k]
		if c.Large != nil {
			if err := copyParts(sh.Uploads, t, c); err != nil {
				return err
			}
		}
		start := len(data)
		data = c.Append(data)
		b.Add(sh.Pos, c.Retention, len(data)-start, int(c.Size()))
		sh.Pos++
		b.AddID(it.id)
		b.AddDep(it.dep)
		if it.block != nil {
			b.AddKey(it.block.Key(it.at))
		} else {
			b.AddKey(0)
		}
		b.Starts = append(b.Starts, uint32(start))
		t.CountAdded(b.Expiry(b.Count - 1))
		if it.block != nil {
			t.Published++
			t.Bytes += sh.Publisher.publishedSize(uint32(len(data)-start), uint32(c.Size()))
		}
	}
	b.Data = data
	t.Next = uint64(len(items))
	for k := range items {
		if items[k].block == nil {
			t.Mark(uint64(k))
		}
	}
	return nil
}

// copyParts duplicates the parts of a large message under a new upload ID. The copy will be the
// next message that the current Raft entry adds.
func copyParts(us *uploadState, t *topic.Topic, c *proto.RecordCopy) error {
	from := *c.Large
	us.Incarnations++
	l := c.Large
	l.Upload, l.CRC = us.Incarnations, 0
	if !l.Fields {
		l.Topic = t.Inc
	}
	for n := range l.Parts {
		data, err := us.partOf(from.Topic, from.Upload, n)
		if err != nil {
			return fmt.Errorf("copying part %d of upload %d: %w", n, from.Upload, err)
		}
		l.CRC = crc32.Update(l.CRC, proto.Castagnoli, data)
		us.newParts = append(us.newParts, part{topic: l.Topic, upload: l.Upload, number: n, data: data})
	}
	expiry := int64(order.Never)
	if c.Retention != 0 {
		expiry = us.Stamp.Cluster + int64(c.Retention)*1000
	}
	us.newLarge = append(us.newLarge, newLarge{t.Inc, *l, proto.MessageID{Shard: us.Config.Shard, Index: us.Index, Pos: us.Pos, Kind: proto.KindPlain}, expiry})
	return nil
}

// partOf reads a part of a large message while applying.
func (us *uploadState) partOf(topic, upload uint64, number uint32) (data []byte, err error) {
	defer us.RecoverCorruption(&err)
	for i := range us.newParts {
		if p := &us.newParts[i]; p.topic == topic && p.upload == upload && p.number == number {
			return p.data, nil
		}
	}
	if data, err = us.readPart(topic, upload, number, false); err == nil && data == nil {
		err = errors.New("not stored")
	}
	return data, err
}

// copyGroup copies the group from into topic t. Its expired leases must have been cleaned up.
func (gs *groupState) copyGroup(t *topic.Topic, from *group, p *copyPlan) error {
	now := gs.Stamp.Cluster
	gs.Incarnations++
	g := newGroup(t, from.name, gs.Incarnations)
	g.pos, g.next, g.epoch = from.pos, p.copied(from.next), from.epoch
	g.delivered, g.redelivered, g.acked = from.delivered, from.redelivered, from.acked
	g.settings = from.settings
	g.settings.ExcludeDeployments = slices.Clone(from.settings.ExcludeDeployments)
	g.compile()
	g.lost, _ = gs.audit(from).lost()
	if g.override.merged = from.override.merged; from.override.layers != nil {
		g.override.layers = proto.CloneLayers(from.override.layers) // the leader removes it unless a subscription matches the copy
	}
	g.valkey, g.entriesRead, g.consumerCount = from.valkey, from.entriesRead, from.consumerCount
	for _, num := range from.consumerNumbers() {
		k := from.byNum[num]
		g.addConsumer(&consumer{name: k.name, num: k.num, seen: k.seen, active: k.active, dirty: true})
	}
	for dep, old := range from.parts {
		n := &partition{next: p.copied(old.next)}
		for _, s := range old.open {
			s.from, s.to = p.copied(s.from), p.copied(s.to)
			n.open = append(n.open, s)
		}
		if g.parts == nil {
			g.parts = make(map[uint64]*partition, len(from.parts))
		}
		g.parts[dep] = n
	}
	g.countBehind()
	gs.add(t, g)
	if err := gs.copyLeases(g, from, p, now); err != nil {
		return err
	}
	g.rebuild()
	gs.audit(g).open()
	g.dirty = true
	gs.DirtyBytes.Add(int64(64 + len(g.name) + 48*g.live + 48*len(g.byNum)))
	return nil
}

// copyLeases copies a group's unacknowledged set. Parked or acknowledged entries that were deleted
// from the stream are left out.
func (gs *groupState) copyLeases(g, from *group, p *copyPlan, now int64) error {
	type placed struct {
		off  uint64
		l    lease
		note string
	}
	var all []placed
	from.each(func(off uint64, entry *lease) {
		l, ok := from.view(off, entry, now)
		place, there := p.place(off)
		if !ok || !there {
			return
		}
		it := &p.items[place]
		if it.block == nil && l.idle() {
			return // the placeholder exists only for another group's pending list
		}
		to := uint64(place)
		l.flags, l.low = 0, uint16(to%(1<<g.shift))
		if it.block != nil && !l.kept && it.expiry != order.Never {
			l.expiry = now + (it.expiry-now+999)/1000*1000 // rounded up to seconds, like the copied record's retention
		}
		all = append(all, placed{to, l, from.noteOf(off, &l)})
	})
	slices.SortFunc(all, func(a, b placed) int { return cmp.Compare(a.off, b.off) })
	for len(all) > 0 {
		key := all[0].off >> g.shift
		n := sort.Search(len(all), func(i int) bool { return all[i].off>>g.shift > key })
		c := &chunk{slots: make([]lease, 0, n), live: n, dirty: true}
		for i := range all[:n] {
			c.slots = append(c.slots, all[i].l)
			c.setNote(all[i].l.low, all[i].note)
		}
		if err := g.addChunk(key, c); err != nil {
			return err
		}
		all = all[n:]
	}
	return nil
}
