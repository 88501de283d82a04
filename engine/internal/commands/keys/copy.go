package keys

import (
	"fmt"
	"hash/crc32"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// COPY of a stream. The copy is a new topic. The source's live entries become one block, whose records are built here and appear in no Raft
// entry, and each group's pending list is rebuilt. All of this happens in one apply step, so the size of a copy is limited.
//
// An entry that is pending but deleted from the stream keeps its ID: it gets a placeholder in the block, in ID order, which is marked as
// removed at once.

// CopyStream copies a topic, and deletes any key in memory that has the new name.
func CopyStream(sh *shard.Shard, from, to string, res *proto.Result) error {
	src := sh.Topics.ByName[from]
	if src == nil || from == to {
		return nil
	}
	if !sh.Store.ValidTopicName(to) {
		res.Code = errs.InvalidName
		return nil
	}
	if sh.Topics.ByName[to] == nil && len(sh.Topics.ByName) >= limits.TopicsMax {
		res.Code = errs.TooManyTopics
		return nil
	}
	for _, inc := range order.SortedKeys(group.Of(src).ByInc) {
		group.Of(src).ByInc[inc].Cleanup.Finish()
		group.Of(src).ByInc[inc].Fold()
	}
	plan, err := sh.Groups.PlanCopy(src)
	if err != nil {
		return err
	}
	if plan == nil {
		res.Code = errs.CopyTooLarge
		return nil
	}
	if sh.Groups.Limit.Full && sh.Groups.ReachesAllowance(src) {
		res.Code = errs.UnsettledLimit
		return nil
	}
	records, bytes, err := copyRecords(sh.Topics, src, plan.Items)
	switch {
	case err != nil:
		return err
	case bytes > limits.CopyBytesMax:
		res.Code = errs.CopyTooLarge
		return nil
	case sh.Copied > 0 && sh.Copied+bytes > limits.CopyBytesMax:
		res.Code = errs.Overloaded // other COPYs in this Raft entry have used up the budget
		return nil
	}
	sh.Copied += bytes
	sh.DropKey(to)
	t, code := sh.EnsureTopic([]byte(to))
	if t == nil {
		return fmt.Errorf("copying a stream: %s", code) // unreachable: name and limit were checked above
	}
	parts := func(c *proto.RecordCopy) error { return copyParts(sh.Uploads, t, c) }
	if err := sh.Topics.Duplicate(t, src, plan.Items, records, parts); err != nil {
		return err
	}
	sh.Keyspace.ScheduleExpiry(t.Inc, t.Name, t.ExpireAt())
	for _, inc := range order.SortedKeys(group.Of(src).ByInc) {
		if err := sh.Groups.CopyGroup(t, group.Of(src).ByInc[inc], plan); err != nil {
			return err
		}
	}
	sh.Topics.ScheduleDrop(t)
	res.Count = 1
	return nil
}

// copyRecords loads the records of the stream entries that COPY duplicates, and counts their bytes, those of the parts of large messages
// included.
func copyRecords(ts *topic.Set, src *topic.Topic, items []topic.CopyItem) (records []proto.RecordCopy, bytes int64, err error) {
	now := ts.Store.Stamp.Cluster
	records = make([]proto.RecordCopy, len(items))
	ds := make([]proto.Delivery, 0, len(items))
	for k := range items {
		it, c := &items[k], &records[k]
		c.Topic = src.Inc
		if it.Expiry != order.Never {
			c.Retention = uint32((it.Expiry - now + 999) / 1000)
		}
		if it.Block == nil {
			c.Take(&proto.Record{Flags: proto.RecordFields, Body: proto.AppendFields(nil, nil)})
			continue
		}
		d := proto.Delivery{Receipt: proto.Receipt{Topic: src.Inc, Offset: it.Off}}
		proto.SourceOf(&d).Copy = c
		if s := ts.StreamEntry(it.Block, it.At); proto.LocationOf(&s).StagedIndex != 0 {
			d.ID = proto.MessageID{Index: proto.LocationOf(&s).StagedIndex, Pos: proto.LocationOf(&s).StagedPos, Kind: proto.KindDelayed}
		}
		ds = append(ds, d)
	}
	err = ts.LoadLocked(ds)
	if errs.CodeOf(err) == errs.MessageNotFound && ts.Store.Fork == nil { // a damaged block came from a replica that had already dropped records
		err = &store.CorruptError{File: ts.Store.Config.Dir, Detail: "a live message has no payload", Remedy: store.RemedyReplace}
	}
	if err != nil {
		return nil, 0, fmt.Errorf("copying topic %q: %w", src.Name, err)
	}
	for k := range records {
		bytes += records[k].Size()
	}
	if ts.Store.Fork == nil || bytes > limits.CopyBytesMax {
		return records, bytes, nil
	}
	// Replicas fetch from the packs, so the leader must not rely on its caches.
	var checked *block.Block
	for _, it := range items {
		if b := it.Block; b != nil && (checked == nil || b.Base != checked.Base) {
			if err := ts.CheckPayload(b.Topic, b.Base); err != nil {
				return nil, 0, fmt.Errorf("copying topic %q: %w", src.Name, err)
			}
			checked = b
		}
	}
	return records, bytes, nil
}

// copyParts duplicates the parts of a large message under a new upload ID. The copy will be the next message that the current Raft entry
// adds.
func copyParts(us *upload.Set, t *topic.Topic, c *proto.RecordCopy) error {
	from := *c.Large
	us.Store.Incarnations++
	l := c.Large
	l.Upload, l.CRC = us.Store.Incarnations, 0
	if !l.Fields {
		l.Topic = t.Inc
	}
	for n := range l.Parts {
		data, err := us.PartOf(from.Topic, from.Upload, n)
		if err != nil {
			return fmt.Errorf("copying part %d of upload %d: %w", n, from.Upload, err)
		}
		l.CRC = crc32.Update(l.CRC, proto.Castagnoli, data)
		us.NewParts = append(us.NewParts, upload.Part{Topic: l.Topic, Upload: l.Upload, Number: n, Data: data})
	}
	expiry := block.ExpiryAfter(us.Store.Stamp.Cluster, block.Retention(c.Retention))
	us.NewLarge = append(us.NewLarge, upload.NewLarge{Topic: t.Inc, Large: *l, ID: proto.MessageID{Shard: us.Store.Config.Shard, Index: us.Store.Index, Pos: us.Store.Pos, Kind: proto.KindPlain}, Expiry: expiry})
	return nil
}
