package keyed

import (
	"iter"
	"slices"

	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
)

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
	busier := func(a, b *keyTally) bool {
		return a.messages() > b.messages() || a.messages() == b.messages() && a.key < b.key
	}
	stucker := func(a, b *keyTally) bool { return a.State > b.State || a.State == b.State && busier(a, b) }
	var busiest, blocked []keyTally
	for k := range x.tallies() {
		if k.State != proto.KeyFailing && k.Ready+k.Waiting > 0 && (k.Inflight >= uint64(g.KeyLimit(k.key)) || g.NextKeyToken(k.key) > now) {
			k.State = proto.KeyLimited
		}
		a.Total++
		if busiest = keepFirst(busiest, k, limit, busier); k.State != proto.KeyActive {
			blocked = keepFirst(blocked, k, limit, stucker)
		}
	}
	for _, k := range blocked {
		if !slices.Contains(busiest, k) {
			busiest = append(busiest, k)
		}
	}
	x.findPending(busiest)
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

// keyReader reads the keys of a segment's postings, in batches.
type keyReader struct {
	*segment
	from        posting
	batch, rest []uint64
}

// peek returns the key of the next posting, or noKey.
func (r *keyReader) peek() uint64 {
	if len(r.rest) == 0 {
		r.rest = r.batch[:0]
		r.messages.Scan(r.from, func(p posting, _ struct{}) bool {
			r.rest, r.from = append(r.rest, p.key), posting{p.queueID, p.message + 1}
			return len(r.rest) < cap(r.batch)
		})
		if len(r.rest) == 0 {
			r.rest = append(r.rest, noKey)
		}
	}
	return r.rest[0]
}

// tallies counts the messages of each key but 0, by merging the segments and the queues. It reuses the tally.
func (x *Index) tallies() iter.Seq[*keyTally] {
	return func(yield func(*keyTally) bool) {
		first := queueID{key: 1}
		readers, keys := make([]keyReader, len(x.backlog.segments)), make([]uint64, len(x.backlog.segments))
		for i, s := range x.backlog.segments {
			readers[i] = keyReader{segment: s, from: posting{queueID: first}, batch: make([]uint64, 256)}
			keys[i] = readers[i].peek()
		}
		keys = append(keys, noKey)
		id, q, active := x.queues.Ceiling(first)
		var k keyTally
		for {
			if k = (keyTally{key: slices.Min(keys), pending: order.Endless}); active {
				k.key = min(k.key, id.key)
			} else if k.key == noKey {
				return
			}
			for i := range readers {
				for r := &readers[i]; keys[i] == k.key; keys[i] = r.peek() {
					k.Ready, r.rest = k.Ready+1, r.rest[1:]
				}
			}
			for ; active && id.key == k.key; id, q, active = x.queues.After(id) {
				k.Inflight, k.Waiting = k.Inflight+uint64(q.leases), k.Waiting+uint64(q.waiting)
				if q.waiting+q.redeliveries > 0 && x.g.Orders(k.key) {
					k.State = proto.KeyFailing
				}
			}
			if !yield(&k) {
				return
			}
		}
	}
}

// findPending fills in the offset of each key's first pending message.
func (x *Index) findPending(tallies []keyTally) {
	wanted := make(map[uint64]*keyTally)
	for i := range tallies {
		if k := &tallies[i]; k.Inflight+k.Waiting > 0 {
			wanted[k.key] = k
		}
	}
	x.pending.Scan(0, func(off uint64, p pendingEntry) bool {
		if k := wanted[p.key]; k != nil {
			k.pending = off
			delete(wanted, p.key)
		}
		return len(wanted) > 0
	})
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
	for n, queues := 0, x.open(k.key).queues; n < len(queues) && k.pending == order.Endless; n++ {
		if b, i := x.firstQueued(&queues[n]); b != nil && (!ok || b.Base+uint64(i) < d.Receipt.Offset) {
			d, ok = gs.DeliveryAt(g.Topic, g, b, i), true
		}
	}
	if at := g.NextKeyToken(k.key); at > now && k.Ready+k.Waiting > 0 {
		k.NextAt = max(k.NextAt, gs.Store.WallAt(at))
	}
	k.ID, k.PublishedAt = d.ID, d.PublishedAt
	return d, ok
}
