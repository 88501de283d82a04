package keyed

import (
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/spill"
	"tercet.dev/tercet/engine/internal/store"
)

// rankID is a queue's place in the delivery order of a scope.
type rankID struct {
	scope     uint64
	at        spill.Time
	turn, off uint64
	queueID
}

func rankIn(scope uint64, r group.Rank, id queueID) rankID {
	return rankID{scope, spill.TimeOf(r.At), r.Turn, r.Off, id}
}

// endOf sorts after all ranks of a scope.
func endOf(scope uint64) rankID { return rankID{scope: scope, at: order.Endless, turn: order.Endless} }

func (r rankID) rank() group.Rank { return group.Rank{At: r.at.Int(), Turn: r.turn, Off: r.off} }

// freshRank is the rank of an undelivered message, unless its key's turn or rate delays it.
func freshRank(deliverable int64, m queuedMessage) group.Rank {
	return group.Rank{At: deliverable, Off: m.offset()}
}

// refresh recomputes the delivery order of the current key's queues.
func (x *Index) refresh() {
	key, queues := x.current.key, x.current.queues
	for i := range queues {
		if q := &queues[i]; q.expiry != 0 {
			x.spanning.Delete(keyExpiry{spill.TimeOf(q.expiry), key})
			q.expiry = 0
		}
	}
	open := x.spare(key) > 0
	var only *keyQueue
	if open && len(queues) > 1 && x.g.Orders(key) {
		only = x.oldest(queues)
	}
	for i := range queues {
		q := &queues[i]
		next := x.firstRetry(q)
		q.retry = next != group.NoMessage
		switch {
		case !open || only != nil && q != only:
			next = group.NoMessage
		case !q.retry || !x.g.Orders(key):
			if b, _ := x.firstQueued(q); b != nil {
				if fresh := freshRank(x.g.DeliverableFrom(b), q.head); fresh.Before(next) {
					next, q.retry = fresh, false
				}
			}
		}
		if next != group.NoMessage {
			next = x.throttle(key, x.g.AfterTurn(key, next))
		}
		x.setRank(q, next)
	}
}

// throttle delays a rank until the key's rate allows a delivery. The key breaks ties: the offset must not, because it may belong to a
// message that has expired and is still queued on some replicas.
func (x *Index) throttle(key uint64, r group.Rank) group.Rank {
	if at := x.g.NextKeyToken(key); at > 0 && at >= r.At {
		r.At, r.Turn = at, key
	}
	return r
}

// oldest returns the queue with the next message of an ordered key: its first retry, or else its first undelivered message.
// The retry of a stranded deployment comes after the messages that do not yield.
func (x *Index) oldest(queues []keyQueue) (only *keyQueue) {
	lowest, expiry := uint64(order.Endless), int64(order.Never)
	for n := range queues {
		place := x.firstRetry(&queues[n]).Off
		if place != order.Endless && x.g.Stranded(queues[n].dep) {
			place += x.g.Topic.Next()
		}
		if place < lowest {
			only, lowest = &queues[n], place
		}
	}
	if lowest < x.g.Topic.Next() {
		return only
	}
	stranded := only
	for n := range queues {
		q := &queues[n]
		b, i := x.firstQueued(q)
		if b == nil {
			continue
		}
		place := b.Base + uint64(i)
		if x.g.Yields(q.dep) {
			place += 2 * x.g.Topic.Next()
		}
		if place < lowest {
			only, lowest, expiry = q, place, b.Expiry(i)
		}
	}
	if only != stranded {
		only.expiry = expiry
		x.spanning.Add(keyExpiry{spill.TimeOf(expiry), only.key})
	}
	return only
}

func (x *Index) setRank(q *keyQueue, next group.Rank) {
	if q.next == next {
		return
	}
	move := func(scope uint64) {
		if q.next != group.NoMessage {
			x.ranks.Delete(rankIn(scope, q.next, q.queueID))
		}
		if next != group.NoMessage {
			x.ranks.Add(rankIn(scope, next, q.queueID))
		}
	}
	if !x.g.Excluded(q.dep) {
		move(0)
	}
	if q.dep != 0 {
		move(q.dep)
	}
	q.next = next
}

// rankAfter returns the rank that follows another in its scope. It first activates each key that could rank in between: no message of an
// inactive key ranks before its candidate, and candidates rank in log order. It invalidates every *Lease.
func (x *Index) rankAfter(previous rankID) (rankID, bool) {
	for activated := 1; ; activated++ {
		x.flush()
		r, _, ok := x.ranks.After(previous)
		if ok = ok && r.scope == previous.scope; !ok {
			r = endOf(previous.scope)
		}
		key, earlier := x.backlog.takeOldest(r.scope, r)
		if !earlier {
			return r, ok
		}
		if activated == 64 {
			x.dropExpired()
		}
		x.open(key)
		x.gs.Pager.TrimInApply()
	}
}

// dropExpired drops whole segments, so that an expired backlog is not skipped key by key.
func (x *Index) dropExpired() {
	b, i, err := x.gs.Topics.FirstLive(x.g.Topic, nil, x.g.NearestCursor(), x.gs.Store.Stamp.Cluster, false)
	live := uint64(order.Endless)
	if store.MustRead(err); b != nil {
		live = b.Base + uint64(i)
	}
	x.backlog.dropBelow(live)
}

// first returns the per-key queue from which a receive for deployment dep gets its next message, or nil. The message may not be due yet. It
// invalidates every *Lease.
func (x *Index) first(dep uint64) *keyQueue {
	x.update()
	for checked := (rankID{}); ; x.gs.Pager.TrimInApply() {
		r, ok := x.rankAfter(rankID{scope: dep})
		if !ok {
			return nil
		}
		if x.load(r.key); r == checked {
			return x.current.queue(r.dep)
		}
		checked, x.current.dirty = r, true // its message may be gone
		if x.flush(); len(x.current.queues) == 1 && x.current.queues[0].next == r.rank() {
			return &x.current.queues[0]
		}
	}
}

// nextAt returns when a receive for a deployment can next get a message, assuming that no lease ends first, or order.Never.
func (x *Index) nextAt(dep uint64) int64 {
	if q := x.first(dep); q != nil {
		return q.next.At
	}
	return order.Never
}

// takeTurn moves a message key to the back of the round-robin order after a delivery.
func (x *Index) takeTurn(key uint64) {
	if x.reconcileAll(); x.stale {
		x.update()
	}
	queues, more := x.open(key).queues, false
	for i := 0; i < len(queues) && !more; i++ {
		b, _ := x.firstQueued(&queues[i])
		more = b != nil || queues[i].waiting > 0
	}
	if x.gs.TakeTurn(x.g, key, more) {
		x.stale = true
	}
}
