package stream

import (
	"cmp"
	"math"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// infoRequest is XINFO STREAM. With full, count limits each list of entries; 0 is no limit.
type infoRequest struct {
	key   string
	full  bool
	count uint64
}

type infoResult proto.StreamInfo

func (i *infoResult) put(out *proto.StreamAnswer) { out.Info = (*proto.StreamInfo)(i) }

func (q infoRequest) run(r reader) (*infoResult, error) {
	t, shape, err := r.shape(q.key)
	if err != nil {
		return nil, err
	}
	groups := group.Of(t).ByName
	info := &infoResult{Length: shape.Length, Last: t.LastID(), MaxDeleted: t.MaxDeleted(), EntriesAdded: t.Added(), FirstID: shape.First, GroupCount: len(groups),
		RadixKeys: (shape.Length + proto.ApproxRun - 1) / proto.ApproxRun}
	info.RadixNodes = info.RadixKeys + 1
	if !q.full {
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
	if err := r.forward(t, proto.StreamIDMin, proto.StreamIDMax, q.count, &read); err != nil {
		return nil, err
	}
	info.Entries = read.Entries
	cut := read.Cut
	all := pendingRangeRequest{end: proto.StreamIDMax, count: cmp.Or(q.count, math.MaxUint64)}
	for _, name := range order.SortedKeys(groups) {
		g := groups[name]
		f := r.groupInfo(g, shape)
		f.Entries, f.Consumers = all.list(r, g, nil), r.Groups.ConsumerInfos(g, r.now)
		cut = cut || uint64(len(f.Entries)) < min(all.count, f.Pending)
		for i := range f.Consumers {
			if c := g.Consumers[f.Consumers[i].Name]; c != nil {
				f.Consumers[i].Entries = all.list(r, g, c)
				cut = cut || uint64(len(f.Consumers[i].Entries)) < min(all.count, f.Consumers[i].Pending)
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

// groupList is the result of groupsRequest and consumersRequest. total is the stream's number of groups.
type groupList struct {
	total  int
	groups []proto.StreamGroupInfo
}

func (l groupList) put(out *proto.StreamAnswer) {
	out.Info = &proto.StreamInfo{GroupCount: l.total, Groups: l.groups}
}

// groupsRequest is XINFO GROUPS.
type groupsRequest struct{ key string }

func (q groupsRequest) run(r reader) (l groupList, err error) {
	t, shape, err := r.shape(q.key)
	if err != nil {
		return l, err
	}
	for _, name := range order.SortedKeys(group.Of(t).ByName) {
		l.groups = append(l.groups, r.groupInfo(group.Of(t).ByName[name], shape))
	}
	l.total = len(l.groups)
	return l, nil
}

// consumersRequest is XINFO CONSUMERS.
type consumersRequest struct{ key, group string }

func (q consumersRequest) run(r reader) (groupList, error) {
	g, err := r.group(q.key, q.group)
	if err != nil {
		return groupList{}, err
	}
	shape, err := r.Topics.Shape(g.Topic, r.now)
	info := r.groupInfo(g, shape)
	info.Consumers = r.Groups.ConsumerInfos(g, r.now)
	return groupList{len(group.Of(g.Topic).ByName), []proto.StreamGroupInfo{info}}, err
}

func (r reader) groupInfo(g *group.Group, s topic.StreamShape) proto.StreamGroupInfo {
	info := proto.StreamGroupInfo{Name: g.Name, LastDelivered: g.LastID(), EntriesRead: g.EntriesRead(), Lag: r.Groups.Lag(g, s), ConsumerCount: len(g.Consumers)}
	counts := g.PendingBy(r.now)
	for _, n := range counts {
		info.Pending += n
	}
	if counts[0] > 0 {
		info.ConsumerCount++
	}
	return info
}
