package keyed

import (
	"slices"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// UsesKeyIndex reports whether a query may update the index of a keyed group, and so needs the write lock.
func UsesKeyIndex(gs *group.Set, q *proto.Query) bool {
	switch q.Kind {
	case proto.QueryDue:
		return true
	case proto.QueryPeek, proto.QueryNewestUndelivered, proto.QueryGroupKeys:
		g, code := gs.Find(q.Topic, q.Group)
		return code == errs.OK && g.Keyed()
	default:
		return false
	}
}

// copyOf returns a copy of a ranked queue.
func (x *Index) copyOf(id queueID) *keyQueue {
	x.load(id.key)
	return new(*x.current.queue(id.dep))
}

// upcoming returns copies of up to limit per-key queues that have a message due at now for a deployment, in delivery order.
func (x *Index) upcoming(dep uint64, limit int, now int64) (found []*keyQueue) {
	if x.first(dep) == nil {
		return nil
	}
	for r, ok := x.rankAfter(rankID{scope: dep}); ok && len(found) < limit && r.at.Int() <= now; r, ok = x.rankAfter(r) {
		found = append(found, x.copyOf(r.queueID))
	}
	return found
}

// rankUpcoming does the work of Index.upcoming in steps, so that a call of it finds the keys ranked and their pages in memory.
func (r *reader) rankUpcoming(dep uint64, limit int) {
	for previous := (rankID{scope: dep}); limit > 0; {
		next, ok := r.rankAfter(previous)
		if !ok {
			return
		}
		q := r.confirm(next)
		if q == nil {
			continue
		}
		if q.next.At > r.now {
			return
		}
		if q.head != none {
			r.backlog.after(q.queueID, q.head)
		}
		previous, limit = next, limit-1
	}
}

// Peek answers a query.Peek for a keyed group. It lists messages whose leases have ended since the last entry, then the next message of each
// key, then further messages of keys that allow more leases. A receive may return the same messages in another order.
func Peek(gs *group.Set, g *group.Group, dep uint64, limit int, now int64, pause Pause) ([]proto.Delivery, []uint64, error) {
	r := newReader(gs, g, now, pause)
	r.rankUpcoming(dep, limit+1)
	if r.err != nil || g.Paused() || !g.Leases.HasRoomAt(r.now) {
		return nil, nil, r.err
	}
	messages, sizes := r.peek(dep, limit, r.now)
	return messages, sizes, nil
}

func (x *Index) peek(dep uint64, limit int, now int64) (messages []proto.Delivery, sizes []uint64) {
	gs, g := x.gs, x.g
	shown := make(map[uint64]int)
	add := func(b *block.Block, i uint32, d proto.Delivery) {
		d.Receipt.Epoch, d.Count, d.LeaseUntil = 0, d.Count+1, gs.Store.Stamp.Wall
		messages, sizes = append(messages, d), append(sizes, b.SizeOf(i))
		shown[b.Key(i).ID()]++
	}
	retry := func(off uint64) {
		if l := g.Unacked.Find(off); len(messages) < limit && l.Expiry() > now && !g.Topic.Removed(off) {
			b := x.pendingBlock(off)
			if i := uint32(off - b.Base); g.Rates.NextKeyToken(b.Key(i).ID()) <= now {
				add(b, i, g.Leases.DeliveryIn(b, i, l))
			}
		}
	}
	spare := func(key uint64) int { return min(x.spare(key), g.Rates.KeyTokens(key, now)) }
	for _, t := range g.At(now).DueRetries(dep, limit) {
		if g.Unacked.Find(t.Off).Running() {
			retry(t.Off)
		}
	}
	clear(shown) // restart the count of listed messages per key: those listed so far are already included in their keys' lease counts
	queues := x.upcoming(dep, limit, now)
	for _, q := range queues {
		if q.retry && shown[q.key] < spare(q.key) {
			retry(q.next.Off)
		}
	}
	for round := 0; len(queues) > 0 && round < proto.BrowseScanMax; round++ {
		queues = slices.DeleteFunc(queues, func(q *keyQueue) bool {
			if len(messages) == limit || q.head == none || shown[q.key] >= spare(q.key) {
				return true
			}
			if b, i := x.queuedBlock(q.head); b != nil && b.Expiry(i) > now && g.Keys.DeliverableFrom(b.Cluster) <= now {
				add(b, i, gs.DeliveryAt(g.Topic, g, b, i))
			}
			q.head = x.backlog.after(q.queueID, q.head)
			return false
		})
	}
	return messages, sizes
}

// Newest returns the last undelivered message that a keyed group could receive now. It looks only at the keys that come last in
// delivery order.
func Newest(gs *group.Set, g *group.Group, dep uint64, now int64, pause Pause) (newest *proto.Delivery, _ error) {
	x := newReader(gs, g, now, pause)
	x.rankAfter(rankID{scope: dep})
	for n, end := max(group.SkipsMax-x.ranks.Len(), 1), x.steps+newestSteps; n > 0 && x.steps < end && x.proceed(); n-- {
		if !x.rankLastCandidates(dep) {
			break
		}
	}
	r, end := endOf(dep), x.steps+newestSteps
	for n := 0; n < group.SkipsMax && (newest == nil || x.steps < end) && x.proceed(); n++ {
		var ok bool
		r, _, ok = x.ranks.Before(r)
		if !ok || r.scope != dep {
			break
		}
		if b, i := x.newestOf(x.copyOf(r.queueID), newest, x.now); b != nil {
			newest = new(gs.DeliveryAt(g.Topic, g, b, i))
		}
	}
	return newest, x.err
}

// newestSteps bounds the steps in which Newest ranks keys, and those in which it looks for a better result.
const newestSteps = 32

// rankLastCandidates ranks the keys of a scope's last candidates in the segments and in each generation, and reports whether there was one.
func (x *Index) rankLastCandidates(scope uint64) bool {
	var keys []uint64
	for _, s := range slices.Backward(x.backlog.segments) {
		if c, ok := s.candidates.last(x.g, scope); ok {
			s.candidates.remove(c.candidateID)
			keys = append(keys, c.key)
			break
		}
	}
	for _, gen := range x.earlier {
		if c, ok := gen.heads.last(x.g, scope); ok {
			keys = append(keys, c.key)
		}
	}
	for _, key := range keys {
		x.rerank(key)
	}
	return len(keys) > 0
}

// newestOf returns a queue's last undelivered message that could be received now, unless it precedes that of other.
func (x *Index) newestOf(q *keyQueue, other *proto.Delivery, now int64) (*block.Block, uint32) {
	if q.retry && x.g.Keys.Orders(q.key) || x.g.Rates.NextKeyToken(q.key) > now {
		return nil, 0
	}
	m := q.head
	if !x.g.Keys.Orders(q.key) {
		m = x.backlog.before(q.queueID, none)
	}
	// Search backwards, because the newest messages may already have been received by ID.
	for n := 0; n <= group.SkipsMax && m != none && (other == nil || m.offset() > other.Receipt.Offset); n++ {
		if b, i := x.queuedBlock(m); b != nil && x.g.Keys.DeliverableFrom(b.Cluster) <= now {
			return b, i
		}
		m = x.backlog.before(q.queueID, m)
	}
	return nil, 0
}

// NextToken returns the time from which the key rate allows the group's next message, or 0 if it has not delayed that message. It reads
// the index as of its last update, so the read lock is enough.
func NextToken(g *group.Group) int64 {
	if g.Keys.Index() == nil {
		return 0
	}
	if r, _, ok := g.Keys.Index().(*Index).ranks.First(); ok && r.scope == 0 {
		return g.Rates.NextKeyToken(r.key)
	}
	return 0
}
