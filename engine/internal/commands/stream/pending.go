package stream

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/consumer"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/limits"
)

func xpending(r reader, q query.Pending) (p proto.PendingInfo, err error) {
	g, err := r.group(q.Key, q.Group)
	if err != nil {
		return p, err
	}
	for num, n := range g.Stream.Pending(r.now).ByConsumer() {
		p.Total += n
		if num != consumer.Nobody {
			p.Consumers = append(p.Consumers, proto.ConsumerInfo{Name: g.Consumers.NameOf(num), Pending: n})
		}
	}
	slices.SortFunc(p.Consumers, func(a, b proto.ConsumerInfo) int { return cmp.Compare(a.Name, b.Name) })
	if p.Total > 0 {
		g.Stream.Pending(r.now).Scan(proto.StreamIDMin, nil, 0).Each(func(_ uint64, l *life.Message) bool {
			p.Min = l.StreamID()
			return false
		})
		p.Max = g.Stream.Pending(r.now).LastID()
	}
	return p, nil
}

// pendingRange is the request with the methods that list it.
type pendingRange query.PendingRange

func xpendingRange(r reader, q query.PendingRange) (p []proto.PendingEntry, err error) {
	g, err := r.group(q.Key, q.Group)
	if err != nil {
		return p, err
	}
	var c *consumer.Consumer
	if q.Consumer == proto.HTTPConsumer {
		c = &consumer.Consumer{} // the HTTP consumer has number 0
	} else if q.Consumer != "" {
		c = g.Consumers.Named(q.Consumer)
		if c == nil {
			return p, nil
		}
	}
	r.room = &proto.ReplyBudget{Left: max(r.room.Left, proto.AnswerBytes)}
	if r.pause != nil && g.Large() && q.Count > 0 {
		return pendingRange(q).listInSteps(r, g, c)
	}
	return pendingRange(q).list(r, g, c), nil
}

// pendingEntryBytes is what a pending entry counts against a reply budget.
const pendingEntryBytes = proto.AnswerBytes / limits.PendingPerReadMax

// list lists the requested pending entries of g. If c is not nil, it lists only that consumer's.
func (q pendingRange) list(r reader, g *group.Group, c *consumer.Consumer) (out []proto.PendingEntry) {
	if q.Count == 0 {
		return nil
	}
	g.Stream.Pending(r.now).Scan(q.Start, c, q.MinIdle).Each(q.collector(r, g, c, &out))
	return out
}

// collector returns a visitor that appends the requested entries to out.
func (q pendingRange) collector(r reader, g *group.Group, c *consumer.Consumer, out *[]proto.PendingEntry) func(uint64, *life.Message) bool {
	return func(_ uint64, l *life.Message) bool {
		if proto.Less(q.End, l.StreamID()) {
			return g.Topic.Rewound()
		}
		if g.Rules().ReleasedHaveNoOwner && l.Unowned(r.now) {
			if c != nil {
				return true // skip it: a listing for one consumer, even the HTTP one, omits entries without an owner
			}
		} else if r.now-l.DeliveredAt() < q.MinIdle {
			return true
		}
		if !r.room.Charge(pendingEntryBytes, len(*out) == 0) {
			return false
		}
		p := proto.PendingEntry{ID: l.StreamID(), Idle: -1, Count: uint64(l.Count())}
		if !l.Unowned(r.now) {
			p.Consumer, p.Idle, p.DeliveredAt = g.Consumers.NameOf(l.Consumer()), l.IdleAt(r.now), r.Store.WallWhen(l.DeliveredAt())
		}
		*out = append(*out, p)
		return uint64(len(*out)) < q.Count
	}
}

func listDeadLetters(r reader, q query.StreamDeadLetters) (p query.DeadEntryPage, err error) {
	g, err := r.group(q.Key, q.Group)
	if err != nil {
		return p, err
	}
	offs, next, err := g.At(r.now).DeadLetters(&proto.ParkedFilter{}, q.From, int(min(max(q.Count, 1), limits.ParkedPerCommandMax)))
	if err != nil {
		return p, err
	}
	for _, off := range offs {
		v, _ := g.At(r.now).View(off, g.Unacked.Find(off))
		b, i, err := r.Topics.BlockAt(g.Topic, nil, off)
		if err != nil || !r.room.ChargeEntry(b.SizeOf(i), !r.room.NonEmpty) {
			return query.DeadEntryPage{Entries: p.Entries, Next: off}, err
		}
		entry := r.Topics.StreamEntry(b, i)
		entry.Claimed, entry.Idle, entry.Count = true, max(r.now-v.Deadline(), 0), uint64(v.Count())
		p.Entries = append(p.Entries, proto.ParkedEntry{Entry: entry, Error: g.Unacked.RecordedError(off, &v)})
	}
	return query.DeadEntryPage{Entries: p.Entries, Next: next}, nil
}
