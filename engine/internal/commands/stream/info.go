package stream

import (
	"cmp"
	"math"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

func xinfoStream(r reader, q query.StreamInfo) (*proto.StreamInfo, error) {
	t, shape, err := r.shape(q.Key)
	if err != nil {
		return nil, err
	}
	groups := group.Of(t).ByName
	info := &proto.StreamInfo{Length: shape.Length, Last: t.LastID(), MaxDeleted: t.MaxDeleted(), EntriesAdded: t.Added(), FirstID: shape.First, GroupCount: len(groups),
		RadixKeys: (shape.Length + proto.ApproxRun - 1) / proto.ApproxRun}
	info.RadixNodes = info.RadixKeys + 1
	if !q.Full {
		if shape.Length == 0 {
			return info, nil
		}
		b, i, err := r.Topics.FirstLive(t, nil, t.First(), r.now, false)
		if err != nil || b == nil {
			return info, err
		}
		first := r.Topics.StreamEntry(b, i)
		b, i, err = r.Topics.LastLive(t, nil, t.Next(), r.now)
		if b != nil {
			info.First, info.Final = &first, new(r.Topics.StreamEntry(b, i))
		}
		return info, err
	}
	var read proto.StreamRead
	if err := r.forward(t, proto.StreamIDMin, proto.StreamIDMax, q.Count, &read); err != nil {
		return nil, err
	}
	info.Entries = read.Entries
	cut := read.Cut
	all := pendingRange{End: proto.StreamIDMax, Count: cmp.Or(q.Count, math.MaxUint64)}
	for _, name := range order.SortedKeys(groups) {
		g := groups[name]
		f := r.groupInfo(g, shape)
		f.Entries, f.Consumers = all.list(r, g, nil), g.Stream.Pending(r.now).Consumers()
		cut = cut || uint64(len(f.Entries)) < min(all.Count, f.Pending)
		for i := range f.Consumers {
			if c := g.Consumers.Named(f.Consumers[i].Name); c != nil {
				f.Consumers[i].Entries = all.list(r, g, c)
				cut = cut || uint64(len(f.Consumers[i].Entries)) < min(all.Count, f.Consumers[i].Pending)
			}
		}
		info.Groups = append(info.Groups, f)
	}
	if cut {
		return nil, errs.New(errs.ReplyTooLarge, "the reply would be too large, use a smaller COUNT")
	}
	return info, nil
}

// shape returns a stream that must exist, with its length and first ID.
func (r reader) shape(key string) (t *topic.Topic, s topic.StreamShape, err error) {
	if t, err = r.existing(key); err == nil {
		s, err = r.Topics.Shape(t, r.now)
	}
	return t, s, err
}

func xinfoGroups(r reader, q query.StreamGroups) (l []proto.StreamGroupInfo, err error) {
	t, shape, err := r.shape(q.Key)
	if err != nil {
		return l, err
	}
	for _, name := range order.SortedKeys(group.Of(t).ByName) {
		l = append(l, r.groupInfo(group.Of(t).ByName[name], shape))
	}
	return l, nil
}

func xinfoConsumers(r reader, q query.StreamConsumers) (query.GroupConsumers, error) {
	g, err := r.group(q.Key, q.Group)
	if err != nil {
		return query.GroupConsumers{}, err
	}
	shape, err := r.Topics.Shape(g.Topic, r.now)
	info := r.groupInfo(g, shape)
	info.Consumers = g.Stream.Pending(r.now).Consumers()
	return query.GroupConsumers{StreamGroupInfo: info, GroupCount: len(group.Of(g.Topic).ByName)}, err
}

func (r reader) groupInfo(g *group.Group, s topic.StreamShape) proto.StreamGroupInfo {
	info := proto.StreamGroupInfo{Name: g.Name, LastDelivered: g.Cursors.LastID(), EntriesRead: g.Stream.EntriesRead(), Lag: g.Stream.Lag(s), ConsumerCount: g.Consumers.Len()}
	counts := g.Stream.Pending(r.now).ByConsumer()
	for _, n := range counts {
		info.Pending += n
	}
	if counts[0] > 0 {
		info.ConsumerCount++
	}
	return info
}
