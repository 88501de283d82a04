package keyed

import (
	"math"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/spill"
	"tercet.dev/tercet/engine/internal/store"
)

// Index finds the next message of a group that delivers by message key. It is a local cache of the log up to the end of the look-ahead
// window, the unacknowledged messages and the keys' round-robin positions. It can be dropped and rebuilt at any time without changing a
// result.
//
// A per-key queue may still list messages that have expired, were removed or were received by ID. Such a message sorts no later than its
// successor, so Index.first reaches and skips it before the successor is needed. The index always uses the last log entry's timestamp,
// never a query's later time.
//
// Only an active key has queues and ranks. A key becomes active when its first message may be the next to deliver, or when one of its
// messages is pending. Until then it has only postings, so a backlog of many keys is written and read almost sequentially.
//
// A scope is what a receive chooses from: one deployment, or 0 for all that the group does not exclude.
//
// A failed read panics: see store.Store.RecoverPageFault.
type Index struct {
	changes
	gs      *group.Set
	g       *group.Group
	backlog postings
	// queues holds the queues of the active keys, and current the working copy of one key's.
	queues  spill.Tree[queueID, queueState]
	current currentKey
	// pending holds the group's leased messages and waiting retries, by offset.
	pending spill.Tree[uint64, pendingEntry]
	// retries holds the due times of each queue's waiting retries, in delivery order.
	retries spill.Tree[retryID, int64]
	// ranks orders each scope's queues by next delivery.
	ranks spill.Set[rankID]
	// spanning lists the ordered keys that have messages in several deployments, by the expiry of their first message. That message
	// blocks the key in all deployments, but only a receive for its own deployment would see it expire.
	spanning spill.Set[keyExpiry]
	stale    bool // the index must be rebuilt before its next use
	hint     *block.Block
}

// pendingEntry is the index's record of one leased message or waiting retry.
type pendingEntry struct {
	queueID
	due                 int64 // the due time of a waiting retry
	leased, redelivered bool
}

type retryID struct {
	queueID
	due spill.Time // 0 for an ordered key, whose retries go by offset
	off uint64
}

type keyExpiry struct {
	at  spill.Time
	key uint64
}

// indexOf processes a group's expired leases and returns its updated message key index. The caller holds the write lock. It invalidates
// every *Lease.
func indexOf(gs *group.Set, g *group.Group) *Index {
	g.Fold(gs.Store.Stamp.Cluster, group.FoldAll)
	if g.KeyIndex() == nil {
		g.UseKeyIndex(&Index{gs: gs, g: g, stale: true})
	}
	x := g.KeyIndex().(*Index)
	x.update()
	return x
}

// update brings the key index up to date with the group's changes since the last call. Group.Fold must have run.
func (x *Index) update() {
	if x.deleted {
		x.deleted = false
		x.forgetDeleted()
	}
	if x.reconcileAll(); x.stale {
		x.rebuild()
	}
	for key, ok := x.buckets.pop(); ok; key, ok = x.buckets.pop() {
		x.touch(key)
	}
	for x.flush(); x.nextExpiry() <= x.gs.Store.Stamp.Cluster; x.flush() {
		e, _, _ := x.spanning.First()
		x.touch(e.key)
	}
	if x.g.HasKeyRate() {
		x.rankAfter(rankID{}) // for NextToken
	}
}

// nextExpiry returns the first time in spanning, or order.Never.
func (x *Index) nextExpiry() int64 {
	if e, _, ok := x.spanning.First(); ok {
		return e.at.Int()
	}
	return order.Never
}

// Release implements group.KeyIndex.
func (x *Index) Release() {
	x.backlog.dropBelow(order.Endless)
	for _, tree := range []interface{ Clear() }{&x.changed.rest, &x.buckets.rest, &x.queues, &x.pending, &x.retries, &x.ranks, &x.spanning} {
		tree.Clear()
	}
}

func (x *Index) rebuild() {
	x.Release()
	g, pool := x.g, x.gs.Store.Spill
	*x = Index{gs: x.gs, g: g, backlog: postings{pool: pool, size: x.gs.Store.Config.SegmentMessages}}
	x.changed.rest.Pool, x.buckets.rest.Pool = pool, pool
	x.queues.Pool, x.pending.Pool, x.retries.Pool, x.ranks.Pool, x.spanning.Pool = pool, pool, pool, pool, pool
	x.enqueue(g.NearestCursor(), g.LookAheadEnd(), math.MaxInt, math.MaxInt)
	for c := range g.ChunksIn(0, order.Endless) {
		if c.MayPend(x.gs.Store.Stamp.Cluster) {
			g.EachIn(c, 0, order.Endless, func(off uint64, l *group.Lease) {
				if l.Kind().Pending() {
					x.reconcile(off, l)
				}
			})
		}
	}
}

// These are the costs that count against the work budget of Index.enqueue, for reading a block and for switching to another message key.
// One message costs 1.
const (
	blockWork = 32
	keyWork   = 8
)

// enqueue adds at most room undelivered messages with offsets in [from, to), and returns the offset at which to continue. work is its
// cost budget. Only live messages are charged, so every replica stops at the same message.
func (x *Index) enqueue(from, to uint64, room, work int) uint64 {
	gs, t := x.gs, x.g.Topic
	for now := gs.Store.Stamp.Cluster; from < to; {
		b, i, err := gs.Topics.FirstLive(t, x.hint, from, now, false)
		if store.MustRead(err); b == nil {
			break
		}
		x.hint, work = b, work-blockWork
		previous := queueID{key: noKey}
		for from = b.Base + uint64(i); from < min(b.End(), to); from++ {
			i := uint32(from - b.Base)
			if b.Expiry(i) <= now || t.Removed(from) {
				continue
			}
			if room <= 0 || work <= 0 {
				return from
			}
			if work--; !x.undelivered(b, i) {
				continue
			}
			id := queueOf(b, i)
			if id != previous {
				previous, work = id, work-keyWork
			}
			x.add(id, queued(b, i), x.g.DeliverableFrom(b))
			room--
		}
		gs.Pager.TrimInApply()
	}
	return to
}

func (x *Index) undelivered(b *block.Block, i uint32) bool {
	return x.g.Undelivered(b, i, x.gs.Store.Stamp.Cluster) && x.g.Reaches(b, i)
}

// add appends a message that is deliverable from a given time.
func (x *Index) add(id queueID, m queuedMessage, at int64) {
	// A key that spans deployments may be blocked. Activating it now keeps one receive from having to pass millions of them.
	if !x.load(id.key) && x.g.Orders(id.key) && x.backlog.mayHaveSibling(id) {
		x.open(id.key)
	}
	if x.load(id.key) {
		x.backlog.add(id, m)
		if q := x.current.queue(id.dep); q.head == none {
			q.head, x.current.dirty = m, true
		}
		return
	}
	s := x.backlog.add(id, m)
	if s.next(id, 0) != m {
		return
	}
	if !x.g.Excluded(id.dep) {
		s.candidates.Put(candidateID{0, m}, candidate{id.key, at})
	}
	if id.dep != 0 {
		s.candidates.Put(candidateID{id.dep, m}, candidate{id.key, at})
	}
}

func (x *Index) reconcileAll() {
	for !x.stale {
		off, ok := x.changed.pop()
		if !ok {
			return
		}
		x.reconcile(off, x.g.Find(off))
		x.gs.Pager.TrimInApply()
	}
}

// reconcile makes the key index agree with the unacknowledged message at an offset. l is nil if there is none.
func (x *Index) reconcile(off uint64, l *group.Lease) {
	p, known := x.pending.Get(off)
	if known {
		x.count(off, p, -1)
	} else if p.queueID, known = x.queueAt(off, l); !known {
		return
	}
	if l != nil && l.Kind().Pending() {
		p.due, p.leased, p.redelivered = l.Due(), l.Running(), l.Attempts() > 1
		x.pending.Put(off, p)
		x.count(off, p, 1)
		return
	}
	x.open(p.key)
	x.pending.Delete(off)
	// Mark the index for rebuilding if a live message ahead of the cursor is no longer pending, after XACK or XGROUP DELCONSUMER. The
	// message then counts as undelivered again.
	x.stale = x.stale || l == nil && !x.g.Passed(off, p.dep) && x.liveBlock(off) != nil
}

// count adds a pending entry to its queue if n is 1, and removes it if n is -1.
func (x *Index) count(off uint64, p pendingEntry, n int32) {
	q := x.open(p.key).queue(p.dep)
	if p.leased {
		if q.leases += n; p.redelivered {
			q.redeliveries += n
		}
		return
	}
	id := retryID{queueID: p.queueID, off: off}
	if !x.g.Orders(p.key) {
		id.due = spill.TimeOf(p.due)
	}
	if q.waiting += n; n > 0 {
		x.retries.Put(id, p.due)
	} else {
		x.retries.Delete(id)
	}
}

// queueAt returns the queue of the message at off. It reports false if the message has expired or was removed and is not pending. A removed
// message that is still pending counts as having no key, because some replicas have deleted its block.
func (x *Index) queueAt(off uint64, l *group.Lease) (queueID, bool) {
	var b *block.Block
	switch {
	case l == nil || !l.Kind().Pending():
		if b = x.liveBlock(off); b == nil {
			return queueID{}, false
		}
	case x.g.Topic.Removed(off):
		return queueID{dep: l.Dep()}, true
	default:
		b = x.pendingBlock(off)
	}
	return queueOf(b, uint32(off-b.Base)), true
}

// pendingBlock returns the block of a pending entry's message, which must not have been removed.
func (x *Index) pendingBlock(off uint64) *block.Block {
	b, _, err := x.gs.Topics.BlockAt(x.g.Topic, x.hint, off)
	store.MustRead(err)
	// Cache the block as a lookup hint only if it has an expiry. One without may have been built from a dead-letter copy, which lacks the
	// message's times.
	if b.LastExpiry != order.Never {
		x.hint = b
	}
	return b
}

// liveBlock returns the block of a message, nil if that has expired or was removed.
func (x *Index) liveBlock(off uint64) *block.Block { return x.liveBlockFrom(off, off) }

// liveBlockFrom is like liveBlock, but looks the block up by base, an earlier offset in the same block.
func (x *Index) liveBlockFrom(base, off uint64) *block.Block {
	t, b := x.g.Topic, x.hint
	if off < t.Gone() || t.Removed(off) {
		return nil
	}
	if b == nil || off < b.Base || off >= b.End() {
		var err error
		b, err = x.gs.Topics.BlockFor(t, base)
		if err == nil && b != nil && off >= b.End() { // the block was split after it was indexed
			b, err = x.gs.Topics.BlockFor(t, off)
		}
		if store.MustRead(err); b == nil || off < b.Base {
			return nil
		}
		x.hint = b
	}
	if b.Expiry(uint32(off-b.Base)) <= x.gs.Store.Stamp.Cluster {
		return nil
	}
	return b
}

// forgetDeleted unblocks the keys whose pending messages have been removed from the topic.
func (x *Index) forgetDeleted() {
	for off, p := range x.pending.From(0) {
		if p.key != 0 && x.g.Topic.Removed(off) {
			x.reconcile(off, nil)
			x.LeaseChanged(off)
		}
	}
	for e := range x.spanning.From(keyExpiry{}) {
		x.touch(e.key)
	}
}

// BuildIndexes builds the key indexes of a loaded shard, so that the first receive after a start is not slow.
func BuildIndexes(gs *group.Set) {
	for _, g := range gs.All {
		if g.Keyed() {
			indexOf(gs, g).first(0)
		}
	}
}
