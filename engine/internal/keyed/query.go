package keyed

import (
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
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

// upcoming returns up to limit per-key queues that have a message due at now for a deployment, in delivery order.
func (x *Index) upcoming(dep uint64, limit int, now int64) (found []*keyQueue) {
	if x.first(dep) == nil {
		return nil
	}
	ranked := x.ranked(dep)
	for frontier := []int{0}; len(frontier) > 0 && len(found) < limit; {
		best := 0
		for k, at := range frontier {
			if ranked[at].Next.Before(ranked[frontier[best]].Next) {
				best = k
			}
		}
		at := frontier[best]
		if frontier = slices.Delete(frontier, best, best+1); ranked[at].Next.At > now {
			break
		}
		found = append(found, ranked[at])
		for child := 2*at + 1; child < min(2*at+3, len(ranked)); child++ {
			frontier = append(frontier, child)
		}
	}
	return found
}

// Peek answers QueryPeek for a keyed group. It lists messages whose leases have ended since the last entry, then the next message of each
// key, then further messages of keys that allow more leases. A receive may return the same messages in another order.
func Peek(gs *group.Set, g *group.Group, dep uint64, limit int, now int64) (messages []proto.Delivery, sizes []uint64) {
	x := indexOf(gs, g)
	if g.Paused() || !gs.HasRoomAt(g, now) {
		return nil, nil
	}
	shown := make(map[uint64]int)
	add := func(b *block.Block, i uint32, d proto.Delivery) {
		d.Receipt.Epoch, d.Count, d.LeaseUntil = 0, d.Count+1, gs.Store.Stamp.Wall
		messages, sizes = append(messages, d), append(sizes, b.SizeOf(i))
		shown[b.Key(i).ID()]++
	}
	retry := func(off uint64) {
		if l := g.Find(off); len(messages) < limit && l.Expiry() > now && !g.Topic.Removed(off) {
			b := x.pendingBlock(off)
			if i := uint32(off - b.Base); g.NextKeyToken(b.Key(i).ID()) <= now {
				add(b, i, gs.RedeliveryIn(b, i, g, l))
			}
		}
	}
	spare := func(key uint64) int { return min(x.spare(key), g.KeyTokens(key, now)) }
	for _, t := range g.DueRetries(dep, limit, now) {
		if g.Find(t.Off).Running() {
			retry(t.Off)
		}
	}
	clear(shown) // restart the count of listed messages per key: those listed so far are already included in their keys' lease counts
	queues := x.upcoming(dep, limit, now)
	for _, q := range queues {
		if q.retry && shown[q.key] < spare(q.key) {
			retry(q.Next.Off)
		}
	}
	for round := 0; len(queues) > 0 && round < proto.BrowseScanMax; round++ {
		queues = slices.DeleteFunc(queues, func(q *keyQueue) bool {
			if len(messages) == limit || round >= len(q.Backlog) || shown[q.key] >= spare(q.key) {
				return true
			}
			if b, i := x.queuedBlock(q.Backlog[round]); b != nil && b.Expiry(i) > now && g.DeliverableFrom(b) <= now {
				add(b, i, gs.DeliveryAt(g.Topic, g, b, i))
			}
			return false
		})
	}
	return messages, sizes
}

// Newest returns the last undelivered message that a keyed group could receive now. It looks at the end of the heap, where the messages
// that come last in delivery order are.
func Newest(gs *group.Set, g *group.Group, dep uint64, now int64) (newest *proto.Story) {
	x := indexOf(gs, g)
	ranked := x.ranked(dep)
	for _, q := range ranked[max(len(ranked)-group.SkipsMax, 0):] {
		m := len(q.Backlog) - 1
		if m < 0 || q.retry && g.Orders(q.key) || g.NextKeyToken(q.key) > now {
			continue
		}
		if g.Orders(q.key) {
			m = 0
		}
		if newest != nil && q.Backlog[m].offset() < newest.Message.Receipt.Offset {
			continue
		}
		// Search backwards, because the newest messages may already have been received by ID.
		for least := max(m-group.SkipsMax, 0); m >= least; m-- {
			if b, i := x.queuedBlock(q.Backlog[m]); b != nil && g.DeliverableFrom(b) <= now {
				if newest == nil || b.Base+uint64(i) > newest.Message.Receipt.Offset {
					newest = &proto.Story{Message: gs.DeliveryAt(g.Topic, g, b, i), State: proto.StateReady}
				}
				break
			}
		}
	}
	return newest
}

// NextToken returns the time from which the key rate allows the group's next message, or 0 if it has not delayed that message. It reads
// the index as of its last update, so the read lock is enough.
func NextToken(g *group.Group) int64 {
	if g.KeyIndex() == nil {
		return 0
	}
	if ranked := g.KeyIndex().(*Index).ranked(0); len(ranked) > 0 {
		return g.NextKeyToken(ranked[0].key)
	}
	return 0
}

type keyTally struct {
	proto.GroupKey
	key, pending uint64
}

func (k *keyTally) messages() uint64 { return k.Ready + k.Inflight + k.Waiting }

// A Summary describes the busiest and the blocked keys of a group.
type Summary struct {
	Keys []proto.GroupKey
	// Messages holds one message of each key. The index knows only a key's hash, so the caller reads the name from that message's headers.
	Messages []proto.Delivery
	Total    uint64 // number of keys in the index
}

// Summarize returns up to limit of the busiest keys, and up to limit blocked ones.
func Summarize(gs *group.Set, g *group.Group, limit int, now int64) (a Summary) {
	if !g.Keyed() {
		return a
	}
	x := indexOf(gs, g)
	pending := x.tallyPending()
	busier := func(a, b *keyTally) bool {
		return a.messages() > b.messages() || a.messages() == b.messages() && a.key < b.key
	}
	stucker := func(a, b *keyTally) bool { return a.State > b.State || a.State == b.State && busier(a, b) }
	var busiest, blocked []keyTally
	var k keyTally
	for key, first := range x.Queues {
		if key == 0 {
			continue
		}
		k = keyTally{key: key, pending: order.Endless}
		if p := pending[key]; p != nil {
			k = *p
		}
		for q := first; q != nil; q = q.Sibling {
			k.Ready += uint64(len(q.Backlog))
		}
		if k.State != proto.KeyFailing && k.Ready+k.Waiting > 0 && (k.Inflight >= uint64(g.KeyLimit(key)) || g.NextKeyToken(key) > now) {
			k.State = proto.KeyLimited
		}
		a.Total++
		if busiest = keepFirst(busiest, &k, limit, busier); k.State != proto.KeyActive {
			blocked = keepFirst(blocked, &k, limit, stucker)
		}
	}
	for _, k := range blocked {
		if !slices.Contains(busiest, k) {
			busiest = append(busiest, k)
		}
	}
	for i := range busiest {
		if d, ok := x.describe(&busiest[i], now); ok {
			a.Keys, a.Messages = append(a.Keys, busiest[i].GroupKey), append(a.Messages, d)
		}
	}
	return a
}

// keepFirst inserts k into a sorted list of at most limit items.
func keepFirst(list []keyTally, k *keyTally, limit int, before func(a, b *keyTally) bool) []keyTally {
	at := len(list)
	for at > 0 && before(k, &list[at-1]) {
		at--
	}
	if at == limit {
		return list
	}
	return slices.Insert(list[:min(len(list), limit-1)], at, *k)
}

// tallyPending counts the leases and retries of each key that has any.
func (x *Index) tallyPending() map[uint64]*keyTally {
	found := make(map[uint64]*keyTally)
	for off, p := range x.pending {
		k := found[p.queue.key]
		if k == nil {
			k = &keyTally{key: p.queue.key, pending: off}
			found[k.key] = k
		}
		failed := p.kind == group.KindWaiting
		if k.pending = min(k.pending, off); failed {
			k.Waiting++
		} else {
			k.Inflight++
			l, _ := x.g.Locate(off)
			failed = l != nil && l.Attempts() > 1
		}
		if failed && x.g.Orders(k.key) {
			k.State = proto.KeyFailing
		}
	}
	return found
}

// describe fills in the oldest message of a key, and returns it. It reports false if the key has no message left.
func (x *Index) describe(k *keyTally, now int64) (d proto.Delivery, ok bool) {
	gs, g := x.gs, x.g
	if k.pending != order.Endless {
		b, l := x.pendingBlock(k.pending), g.Find(k.pending)
		d, ok = gs.RedeliveryIn(b, uint32(k.pending-b.Base), g, l), true
		if k.Count, k.Error = l.Count(), g.RecordedError(k.pending, l); !l.Running() && l.Due() != order.Never {
			k.NextAt = gs.Store.WallAt(l.Due())
		}
	}
	for q := x.Queues[k.key]; q != nil && k.pending == order.Endless; q = q.Sibling {
		x.touch(q) // firstQueued may drop the queue's first message, so its delivery order must be recomputed
		if b, i := x.firstQueued(q); b != nil && (!ok || b.Base+uint64(i) < d.Receipt.Offset) {
			d, ok = gs.DeliveryAt(g.Topic, g, b, i), true
		}
	}
	if at := g.NextKeyToken(k.key); at > now && k.Ready+k.Waiting > 0 {
		k.NextAt = max(k.NextAt, gs.Store.WallAt(at))
	}
	k.ID, k.PublishedAt = d.ID, d.PublishedAt
	return d, ok
}
