package stream

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

type pendingResult proto.PendingInfo

func (p pendingResult) put(out *proto.StreamAnswer) { out.Pending = new(proto.PendingInfo(p)) }

// pendingSummaryRequest is XPENDING without a range.
type pendingSummaryRequest struct{ key, group string }

func (q pendingSummaryRequest) run(r reader) (p pendingResult, err error) {
	g, err := r.group(q.key, q.group)
	if err != nil {
		return p, err
	}
	for num, n := range g.PendingBy(r.now) {
		p.Total += n
		if num != group.NoConsumer {
			p.Consumers = append(p.Consumers, proto.ConsumerInfo{Name: g.ConsumerName(num), Pending: n})
		}
	}
	slices.SortFunc(p.Consumers, func(a, b proto.ConsumerInfo) int { return cmp.Compare(a.Name, b.Name) })
	if p.Total > 0 {
		g.EachFrom(proto.StreamIDMin, nil, r.now, func(_ uint64, l *group.Lease) bool {
			p.Min = l.StreamID()
			return false
		})
		p.Max = g.LastPending(r.now)
	}
	return p, nil
}

// pendingRangeRequest is XPENDING with a range. It asks for up to count pending entries with IDs in [start, end] that have been idle for at
// least minIdle ms. An empty consumer stands for all.
type pendingRangeRequest struct {
	key, group, consumer string
	start, end           proto.StreamID
	count                uint64
	minIdle              int64
}

func (q pendingRangeRequest) run(r reader) (p pendingResult, err error) {
	g, err := r.group(q.key, q.group)
	if err != nil {
		return p, err
	}
	var c *group.Consumer
	if q.consumer == proto.HTTPConsumer {
		c = &group.Consumer{} // the HTTP consumer has number 0
	} else if q.consumer != "" {
		c = g.Consumers[q.consumer]
		if c == nil {
			return p, nil
		}
	}
	r.room = &proto.ReplyBudget{Left: max(r.room.Left, proto.AnswerBytes)}
	if r.pause != nil && g.Large() && q.count > 0 {
		p.Entries, err = q.listInSteps(r, g, c)
		return p, err
	}
	return pendingResult{Entries: q.list(r, g, c)}, nil
}

// pendingEntryBytes is what a pending entry counts against a reply budget.
const pendingEntryBytes = proto.AnswerBytes / limits.PendingPerReadMax

// list lists the requested pending entries of g. If c is not nil, it lists only that consumer's.
func (q pendingRangeRequest) list(r reader, g *group.Group, c *group.Consumer) (out []proto.PendingEntry) {
	if q.count == 0 {
		return nil
	}
	g.EachIdleFrom(q.start, c, q.minIdle, r.now, q.collector(r, g, c, &out))
	return out
}

// collector returns a visitor that appends the requested entries to out.
func (q pendingRangeRequest) collector(r reader, g *group.Group, c *group.Consumer, out *[]proto.PendingEntry) func(uint64, *group.Lease) bool {
	return func(_ uint64, l *group.Lease) bool {
		if proto.Less(q.end, l.StreamID()) {
			return g.Topic.Rewound()
		}
		if r.Store.Level >= feature.Level2 && l.Unowned(r.now) {
			if c != nil {
				return true // skip it: a listing for one consumer, even the HTTP one, omits entries without an owner
			}
		} else if r.now-l.DeliveredAt() < q.minIdle {
			return true
		}
		if !r.room.Charge(pendingEntryBytes, len(*out) == 0) {
			return false
		}
		p := proto.PendingEntry{ID: l.StreamID(), Idle: -1, Count: uint64(l.Count())}
		if !l.Unowned(r.now) {
			p.Consumer, p.Idle, p.DeliveredAt = g.ConsumerName(l.Consumer()), l.IdleAt(r.now), r.Store.WallWhen(l.DeliveredAt())
		}
		*out = append(*out, p)
		return uint64(len(*out)) < q.count
	}
}

// deadLettersRequest lists up to count of a group's dead letters, from offset from on.
type deadLettersRequest struct {
	key, group  string
	from, count uint64
}

type deadLetterPage struct {
	entries []proto.ParkedEntry
	next    uint64 // the offset at which the list continues, or 0 at the end
}

func (p deadLetterPage) put(out *proto.StreamAnswer) { out.Parked, out.Next = p.entries, p.next }

func (q deadLettersRequest) run(r reader) (p deadLetterPage, err error) {
	g, err := r.group(q.key, q.group)
	if err != nil {
		return p, err
	}
	offs, next, err := r.Groups.SelectDeadLetters(g, &proto.ParkedFilter{}, q.from, int(min(max(q.count, 1), limits.ParkedPerCommandMax)), r.now)
	if err != nil {
		return p, err
	}
	for _, off := range offs {
		v, _ := g.View(off, g.Find(off), r.now)
		b, i, err := r.Topics.BlockAt(g.Topic, nil, off)
		if err != nil || !r.room.ChargeEntry(b.SizeOf(i), !r.room.NonEmpty) {
			return deadLetterPage{p.entries, off}, err
		}
		entry := r.Topics.StreamEntry(b, i)
		entry.Claimed, entry.Idle, entry.Count = true, max(r.now-v.Deadline(), 0), uint64(v.Count())
		p.entries = append(p.entries, proto.ParkedEntry{Entry: entry, Error: g.RecordedError(off, &v)})
	}
	return deadLetterPage{p.entries, next}, nil
}
