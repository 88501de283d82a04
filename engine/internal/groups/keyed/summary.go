package keyed

import (
	"slices"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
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
	Total    uint64 // number of keys
	// Partial is set if the group was too large to examine in full. Total is then an estimate.
	Partial bool
}

// Summarize returns up to limit of the busiest keys, and up to limit blocked ones.
func Summarize(gs *group.Set, g *group.Group, limit int, now int64, pause Pause) (a Summary, _ error) {
	if !g.Keyed() {
		return a, nil
	}
	s := survey{reader: newReader(gs, g, now, pause), limit: limit}
	if s.err != nil {
		return a, s.err
	}
	s.raiseFloor()
	total, stop := s.scan()
	singleShare := float64(s.singles) / float64(max(total, 1))
	if stop != noKey {
		// Keys are hashes, so those below stop are a uniform sample.
		total = uint64(min(float64(total+1)*noKey/float64(stop), float64(s.backlog.len()+s.pending.Len())))
		s.examine(s.suspects(stop))
	}
	total += s.unindexedKeys(singleShare * float64(total))
	listed := s.busiest
	for _, k := range s.blocked {
		if !slices.Contains(listed, k) {
			listed = append(listed, k)
		}
	}
	found := s.findPending(listed)
	a.Total, a.Partial = max(total, uint64(len(listed))), stop != noKey || !found || g.Keys.LookAheadEnd() < g.Topic.Next()
	for i := 0; i < len(listed) && s.proceed(); i++ {
		if d, ok := s.describe(&listed[i], s.now); ok {
			a.Keys, a.Messages = append(a.Keys, listed[i].GroupKey), append(a.Messages, d)
		}
	}
	return a, s.err
}

// unindexedKeys estimates the keys that occur only beyond the look-ahead window, from the number of indexed keys with one message.
// Their share of the indexed messages is the Good-Turing estimate of the chance that a further message has a new key.
func (s *survey) unindexedKeys(singles float64) uint64 {
	t := s.g.Topic
	from := max(s.g.Keys.LookAheadEnd(), s.g.Cursors.Nearest(), t.First())
	if singles == 0 || from >= t.Next() {
		return 0
	}
	chance := singles / max(float64(s.backlog.len()+s.pending.Len()), singles)
	return uint64(chance * float64(t.Next()-from-t.MarksIn(from, t.Next())))
}

// before orders keys by their number of messages. With byState, the more blocked ones come first.
func (k *keyTally) before(o *keyTally, byState bool) bool {
	if byState && k.State != o.State {
		return k.State > o.State
	}
	return k.messages() > o.messages() || k.messages() == o.messages() && k.key < o.key
}

// keepFirst inserts k into a sorted list of at most limit items.
func keepFirst(list []keyTally, k *keyTally, limit int, byState bool) []keyTally {
	at := len(list)
	for at > 0 && k.before(&list[at-1], byState) {
		at--
	}
	if at == limit {
		return list
	}
	return slices.Insert(list[:min(len(list), limit-1)], at, *k)
}

// findPending fills in the offset of each leased key's first pending message. It reports false if it ran out of steps.
func (s *survey) findPending(tallies []keyTally) bool {
	wanted := make(map[uint64]*keyTally)
	for i := range tallies {
		if k := &tallies[i]; k.Inflight > 0 {
			wanted[k.key] = k
		}
	}
	return s.eachPending(func(off uint64, p pendingEntry) bool {
		if k := wanted[p.key]; k != nil {
			k.pending = off
			delete(wanted, p.key)
		}
		return len(wanted) > 0
	})
}

// describe fills in the oldest message of a key, and returns it. It reports false if the key has no message left.
func (x *Index) describe(k *keyTally, now int64) (d proto.Delivery, ok bool) {
	if p, _ := x.pending.Get(k.pending); p.key != k.key {
		k.pending = order.Endless // it has ended since an earlier step
	}
	for _, q := range x.open(k.key).queues {
		if q.waiting > 0 {
			id, _, _ := x.retries.Ceiling(retryID{queueID: q.queueID})
			k.pending = min(k.pending, id.off)
		}
	}
	gs, g := x.gs, x.g
	if k.pending != order.Endless {
		b, l := x.pendingBlock(k.pending), g.Unacked.Find(k.pending)
		d, ok = g.Leases.DeliveryIn(b, uint32(k.pending-b.Base), l), true
		k.Count, k.Error = l.Count(), g.Unacked.RecordedError(k.pending, l)
		if !l.Running() && l.Due() != order.Never {
			k.NextAt = gs.Store.WallAt(l.Due())
		}
	}
	for n, queues := 0, x.open(k.key).queues; n < len(queues) && k.pending == order.Endless; n++ {
		if b, i := x.firstQueued(&queues[n]); b != nil && (!ok || b.Base+uint64(i) < d.Receipt.Offset) {
			d, ok = gs.DeliveryAt(g.Topic, g, b, i), true
		}
	}
	if at := g.Rates.NextKeyToken(k.key); at > now && k.Ready+k.Waiting > 0 {
		k.NextAt = max(k.NextAt, gs.Store.WallAt(at))
	}
	k.ID, k.PublishedAt = d.ID, d.PublishedAt
	return d, ok
}
