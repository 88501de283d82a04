package stream

import (
	"errors"
	"math"
	"sort"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/keys"
	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// Query answers a stream or key query and loads the entries' fields. DBMu must be held.
func Query(sh *shard.Shard, q *proto.Query) (proto.Answer, error) {
	a, err := lockedStreamAnswer(sh, q)
	if err != nil {
		return proto.Answer{}, err
	}
	if err := sh.Topics.LoadEntries(proto.AnswerEntries(a.Stream)); err != nil {
		return proto.Answer{}, err
	}
	a.Stream.DropGone()
	return a, nil
}

func lockedStreamAnswer(sh *shard.Shard, q *proto.Query) (a proto.Answer, err error) {
	sh.Mu.RLock()
	defer sh.Mu.RUnlock()
	defer sh.RecoverPageFault(&err)
	return AnswerStream(sh, q, &proto.ReplyBudget{Left: proto.AnswerBytes})
}

// AnswerStream answers a query without changing state. It charges the entries' sizes to room but does not load their fields. Mu must be
// held.
func AnswerStream(sh *shard.Shard, q *proto.Query, room *proto.ReplyBudget) (proto.Answer, error) {
	s := q.Stream
	if s == nil {
		s = &proto.StreamQuery{}
	}
	now := max(q.Now, sh.Stamp.Cluster)
	out := &proto.StreamAnswer{}
	if q.Kind == proto.QueryCall || sh.Level >= feature.Level3 && proto.KeyQuery(q.Kind) {
		k := sh.Keyspace.At(0, now)
		k.Budget = sh.Keyspace.Meter
		return proto.Answer{Stream: out}, keys.Access{Keyspace: k, Sh: sh}.Answer(q, out)
	}
	if sh.Level < feature.Level3 && q.DB != 0 {
		return proto.Answer{Stream: out}, errs.Of(errs.Unsupported)
	}
	err := answerKeys(sh.Keyspace, q, s, now, room, out)
	if errors.Is(err, errNotKeys) {
		err = answerTopic(sh, q, s, now, room, out)
	}
	return proto.Answer{Stream: out}, err
}

var errNotKeys = errs.New(errs.BadRequest, "the query is about one stream")

// answerKeys answers queries about keys, and XREAD. It returns errNotKeys for other queries.
func answerKeys(ks *keyspace.State, q *proto.Query, s *proto.StreamQuery, now int64, room *proto.ReplyBudget, out *proto.StreamAnswer) error {
	switch q.Kind {
	case proto.QueryKeys:
		for _, name := range s.Keys {
			out.Keys = append(out.Keys, ks.KeyInfo(name, now))
		}
	case proto.QueryString:
		if ks.Topics.ByNameAt(q.Topic, now) != nil {
			return errs.Of(errs.WrongType)
		}
		if k := ks.StringAt(q.Topic, now); k != nil {
			out.Value = append([]byte{}, k.Value...)
		}
	case proto.QueryDBSize:
		out.Count = uint64(len(ks.Topics.ByName) + len(ks.Strings))
		for _, name := range ks.ByExpiry {
			if ks.Topics.ByNameAt(name, now) == nil && ks.StringAt(name, now) == nil {
				out.Count--
			}
		}
	case proto.QueryScan:
		return ks.ScanKeys(s, now, out)
	case proto.QueryRandomKey:
		keys, _ := ks.SortedNames(true, proto.AnswerWork(out))
		for n := 0; n < len(keys); n++ {
			k := keys[(s.Cursor+uint64(n))%uint64(len(keys))]
			if info := ks.KeyInfo(k.Name, now); info.Type != proto.KeyNone {
				out.Keys = append(out.Keys, info)
				break
			}
		}
	case proto.QueryStreamRead:
		if s.Size > 0 {
			room.Left = min(room.Left, int64(min(s.Size, proto.AnswerBytes)))
		}
		left := s.Total
		if left == 0 {
			left = math.MaxUint64
		}
		for i := range s.Streams {
			p := &s.Streams[i]
			if left == 0 { // the read's overall entry limit is reached, but the key's type must still be checked
				if _, err := streamAt(ks, p.Key, now); err != nil {
					return err
				}
				out.Reads = append(out.Reads, proto.StreamRead{Key: p.Key, From: p.ID})
				continue
			}
			count := left
			if s.Count > 0 {
				count = min(count, s.Count)
			}
			read, err := readStream(ks, p, count, now, room)
			if err != nil {
				return err
			}
			left -= uint64(len(read.Entries))
			out.Reads = append(out.Reads, read)
		}
	default:
		return errNotKeys
	}
	return nil
}

// streamAt returns the topic of a key for a query.
func streamAt(ks *keyspace.State, key string, now int64) (*topic.Topic, error) {
	if t := ks.Topics.ByNameAt(key, now); t != nil {
		return t, nil
	}
	if ks.HoldsValue(key, now) {
		return nil, errs.Of(errs.WrongType)
	}
	return nil, nil
}

// readStream is XREAD of one stream.
func readStream(ks *keyspace.State, p *proto.StreamPosition, count uint64, now int64, room *proto.ReplyBudget) (proto.StreamRead, error) {
	read := proto.StreamRead{Key: p.Key, From: p.ID}
	t, err := streamAt(ks, p.Key, now)
	switch {
	case err != nil:
		return read, err
	case p.New:
		if read.From = (proto.StreamID{}); t != nil {
			read.From = t.Last
		}
		return read, nil
	case p.Tail:
		if read.From = (proto.StreamID{}); t == nil {
			return read, nil
		}
		read.From = t.Last
		b, i, err := ks.Topics.LastLive(t, nil, t.Next, now)
		if err != nil || b == nil {
			return read, err
		}
		read.Entries = []proto.StreamEntry{ks.Topics.StreamEntry(b, i)}
		room.ChargeEntry(b.SizeOf(i), true)
		return read, nil
	case t == nil:
		return read, nil
	}
	if from, ok := proto.StreamID.Next(p.ID); ok && proto.Less(p.ID, t.Last) {
		err = forward(ks.Topics, t, from, proto.StreamIDMax, count, now, room, &read)
	}
	return read, err
}

// forward adds the stream entries of an ID range to a reply in ascending order, at most count (0: all).
func forward(ts *topic.Set, t *topic.Topic, start, end proto.StreamID, count uint64, now int64, room *proto.ReplyBudget, read *proto.StreamRead) error {
	off, err := ts.SeekID(t, start)
	if err != nil {
		return err
	}
	var hint *block.Block
	for {
		b, i, err := ts.FirstLive(t, hint, off, now, false)
		if err != nil || b == nil {
			return err
		}
		hint, off = b, b.Base+uint64(i)+1
		id := b.StreamOf(i)
		switch {
		case proto.Less(id, start):
			continue
		case proto.Less(end, id), count > 0 && uint64(len(read.Entries)) == count:
			return nil
		case !room.ChargeEntry(b.SizeOf(i), !room.NonEmpty):
			read.Cut = true
			return nil
		}
		read.Entries = append(read.Entries, ts.StreamEntry(b, i))
	}
}

// backward adds the stream entries of an ID range to a reply in descending order, at most count (0: all).
func backward(ts *topic.Set, t *topic.Topic, start, end proto.StreamID, count uint64, now int64, room *proto.ReplyBudget, read *proto.StreamRead) error {
	off := t.Next
	if proto.Less(end, t.Last) {
		above, _ := proto.StreamID.Next(end)
		b, i, err := ts.FirstFromID(t, above, now)
		if err != nil {
			return err
		}
		if b != nil {
			off = b.Base + uint64(i)
		}
	}
	var hint *block.Block
	for {
		b, i, err := ts.LastLive(t, hint, off, now)
		if err != nil || b == nil {
			return err
		}
		hint, off = b, b.Base+uint64(i)
		id := b.StreamOf(i)
		switch {
		case proto.Less(end, id):
			continue
		case proto.Less(id, start), count > 0 && uint64(len(read.Entries)) == count:
			return nil
		case !room.ChargeEntry(b.SizeOf(i), !room.NonEmpty):
			read.Cut = true
			return nil
		}
		read.Entries = append(read.Entries, ts.StreamEntry(b, i))
	}
}

// parkedEntries lists a group's dead letters.
func parkedEntries(gs *group.Set, g *group.Group, s *proto.StreamQuery, now int64, room *proto.ReplyBudget, out *proto.StreamAnswer) error {
	offs, next, err := gs.SelectDeadLetters(g, &proto.ParkedFilter{}, s.Cursor, int(min(max(s.Count, 1), limits.ParkedPerCommandMax)), now)
	if err != nil {
		return err
	}
	out.Next = next
	for _, off := range offs {
		v, _ := g.View(off, g.Find(off), now)
		b, i, err := gs.Topics.BlockAt(g.Topic, nil, off)
		if err != nil {
			return err
		}
		if !room.ChargeEntry(b.SizeOf(i), !room.NonEmpty) {
			out.Next = off
			return nil
		}
		entry := gs.Topics.StreamEntry(b, i)
		entry.Claimed, entry.Idle, entry.Count = true, max(now-v.Deadline, 0), uint64(v.Count)
		out.Parked = append(out.Parked, proto.ParkedEntry{Entry: entry, Error: g.RecordedError(off, &v)})
	}
	return nil
}

// answerTopic answers queries about one stream.
func answerTopic(sh *shard.Shard, q *proto.Query, s *proto.StreamQuery, now int64, room *proto.ReplyBudget, out *proto.StreamAnswer) error {
	t, err := streamAt(sh.Keyspace, q.Topic, now)
	if err != nil {
		return err
	}
	switch q.Kind {
	case proto.QueryStreamRange:
		read := proto.StreamRead{Key: q.Topic}
		if t != nil && !proto.Less(s.End, s.Start) {
			if s.Reverse {
				err = backward(sh.Topics, t, s.Start, s.End, s.Count, now, room, &read)
			} else {
				err = forward(sh.Topics, t, s.Start, s.End, s.Count, now, room, &read)
			}
		}
		out.Reads = []proto.StreamRead{read}
		return err
	case proto.QueryStreamLen:
		if t != nil {
			out.Count, err = sh.Topics.Length(t, now)
		}
		return err
	}
	if t == nil {
		return errs.Of(errs.TopicNotFound)
	}
	switch q.Kind {
	case proto.QueryStreamInfo:
		out.Info, err = streamInfo(sh.Groups, t, s, now, room)
		return err
	case proto.QueryStreamGroups:
		shape, err := sh.Topics.Shape(t, now)
		if err != nil {
			return err
		}
		out.Info = &proto.StreamInfo{GroupCount: len(group.Of(t).ByName)}
		for _, name := range order.SortedKeys(group.Of(t).ByName) {
			out.Info.Groups = append(out.Info.Groups, streamGroupInfo(sh.Groups, group.Of(t).ByName[name], shape, now))
		}
		return nil
	}
	g := group.Of(t).ByName[q.Group]
	if g == nil {
		return errs.Of(errs.GroupNotFound)
	}
	switch q.Kind {
	case proto.QueryStreamConsumers:
		shape, err := sh.Topics.Shape(t, now)
		if err != nil {
			return err
		}
		info := streamGroupInfo(sh.Groups, g, shape, now)
		info.Consumers = sh.Groups.ConsumerInfos(g, now)
		out.Info = &proto.StreamInfo{GroupCount: len(group.Of(t).ByName), Groups: []proto.StreamGroupInfo{info}}
	case proto.QueryPending:
		out.Pending = pendingSummary(sh.Store, g, now)
	case proto.QueryPendingRange:
		out.Pending = pendingRange(sh.Store, g, s, now)
	case proto.QueryStreamParked:
		return parkedEntries(sh.Groups, g, s, now, room, out)
	default:
		return errs.New(errs.BadRequest, "query kind %d is not known", q.Kind)
	}
	return nil
}

func streamInfo(gs *group.Set, t *topic.Topic, s *proto.StreamQuery, now int64, room *proto.ReplyBudget) (*proto.StreamInfo, error) {
	shape, err := gs.Topics.Shape(t, now)
	if err != nil {
		return nil, err
	}
	info := &proto.StreamInfo{Length: shape.Length, Last: t.Last, MaxDeleted: t.MaxDeleted, EntriesAdded: t.Added, FirstID: shape.First, GroupCount: len(group.Of(t).ByName),
		RadixKeys: (shape.Length + proto.ApproxRun - 1) / proto.ApproxRun}
	info.RadixNodes = info.RadixKeys + 1
	if !s.Full {
		if shape.Length == 0 {
			return info, nil
		}
		b, i, err := gs.Topics.FirstLive(t, nil, t.First, now, false)
		if err != nil || b == nil {
			return info, err
		}
		first := gs.Topics.StreamEntry(b, i)
		if b, i, err = gs.Topics.LastLive(t, nil, t.Next, now); err != nil || b == nil {
			return info, err
		}
		last := gs.Topics.StreamEntry(b, i)
		info.First, info.Final = &first, &last
		return info, nil
	}
	var read proto.StreamRead
	if err := forward(gs.Topics, t, proto.StreamIDMin, proto.StreamIDMax, s.Count, now, room, &read); err != nil {
		return nil, err
	}
	info.Entries = read.Entries
	limit := s.Count
	if limit == 0 {
		limit = math.MaxUint64
	}
	for _, name := range order.SortedKeys(group.Of(t).ByName) {
		g := group.Of(t).ByName[name]
		f := streamGroupInfo(gs, g, shape, now)
		f.Entries = pendingList(gs.Store, g, nil, proto.StreamIDMin, proto.StreamIDMax, limit, 0, now, room)
		f.Consumers = gs.ConsumerInfos(g, now)
		for i := range f.Consumers {
			if c := g.Consumers[f.Consumers[i].Name]; c != nil {
				f.Consumers[i].Entries = pendingList(gs.Store, g, c, proto.StreamIDMin, proto.StreamIDMax, limit, 0, now, room)
			}
		}
		info.Groups = append(info.Groups, f)
	}
	return info, nil
}

func streamGroupInfo(gs *group.Set, g *group.Group, s topic.StreamShape, now int64) proto.StreamGroupInfo {
	counts := g.PendingBy(now)
	total := uint64(0)
	for _, n := range counts {
		total += n
	}
	info := proto.StreamGroupInfo{Name: g.Name, LastDelivered: g.Pos, EntriesRead: g.EntriesRead, Lag: gs.Lag(g, s), Pending: total, ConsumerCount: len(g.Consumers)}
	if counts[0] > 0 {
		info.ConsumerCount++
	}
	return info
}

func describePending(st *store.Store, g *group.Group, l *group.Lease, now int64) proto.PendingEntry {
	if l.Unowned(now) {
		return proto.PendingEntry{ID: l.Stream, Idle: -1, Count: uint64(l.Count)}
	}
	return proto.PendingEntry{ID: l.Stream, Consumer: g.ConsumerName(l.Consumer), Idle: max(now-l.Granted, 0), DeliveredAt: st.WallAt(l.Granted), Count: uint64(l.Count)}
}

// pendingList lists up to limit pending entries with IDs in [start, end] that have been idle for at least idle ms. If c is not nil, it
// lists only that consumer's.
func pendingList(st *store.Store, g *group.Group, c *group.Consumer, start, end proto.StreamID, limit uint64, idle, now int64, room *proto.ReplyBudget) []proto.PendingEntry {
	var out []proto.PendingEntry
	if limit == 0 {
		return nil
	}
	g.EachFrom(start, c, now, func(_ uint64, l *group.Lease) bool {
		if proto.Less(end, l.Stream) {
			return g.Topic.Rewound
		}
		if st.Level >= feature.Level2 && l.Unowned(now) {
			if c != nil {
				return true // skip it: a listing for one consumer, even the HTTP one, omits entries without an owner
			}
		} else if now-l.Granted < idle {
			return true
		}
		if !room.Charge(64, len(out) == 0) {
			return false
		}
		out = append(out, describePending(st, g, l, now))
		return uint64(len(out)) < limit
	})
	return out
}

func pendingSummary(st *store.Store, g *group.Group, now int64) *proto.PendingInfo {
	p := &proto.PendingInfo{}
	counts := g.PendingBy(now)
	for num, n := range counts {
		p.Total += n
		if num != group.NoConsumer {
			p.Consumers = append(p.Consumers, proto.ConsumerInfo{Name: g.ConsumerName(num), Pending: n})
		}
	}
	sort.Slice(p.Consumers, func(i, j int) bool { return p.Consumers[i].Name < p.Consumers[j].Name })
	if p.Total == 0 {
		return p
	}
	g.EachFrom(proto.StreamIDMin, nil, now, func(_ uint64, l *group.Lease) bool {
		p.Min = l.Stream
		return false
	})
	p.Max = g.LastPending(now)
	return p
}

func pendingRange(st *store.Store, g *group.Group, s *proto.StreamQuery, now int64) *proto.PendingInfo {
	p := &proto.PendingInfo{}
	var c *group.Consumer
	if s.Consumer == proto.HTTPConsumer {
		c = &group.Consumer{} // the HTTP consumer has number 0
	} else if s.Consumer != "" {
		if c = g.Consumers[s.Consumer]; c == nil {
			return p
		}
	}
	room := proto.ReplyBudget{Left: proto.AnswerBytes}
	p.Entries = pendingList(st, g, c, s.Start, s.End, s.Count, s.MinIdle, now, &room)
	return p
}
