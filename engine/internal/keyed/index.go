package keyed

import (
	"container/heap"
	"math"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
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
// A failed read panics: see store.Store.RecoverPageFault.
type Index struct {
	changes
	gs *group.Set
	g  *group.Group
	// Queues holds each message key's list of queues, one per deployment. Messages without a key share key 0.
	Queues map[uint64]*keyQueue
	// pending holds the group's leased messages and waiting retries, by offset.
	pending map[uint64]pendingEntry
	// all orders the per-key queues by next delivery, for receives without a deployment. byDeployment does so for receives with one.
	all          queueHeap
	byDeployment map[uint64]*queueHeap
	// dirty lists the queues whose place in the delivery order must be recomputed.
	dirty []*keyQueue
	// spanning maps each ordered message key that has messages in several deployments to the expiry time of its first message. That message
	// blocks the key in all deployments, but only a receive for its own deployment would see it expire. The heap expiries therefore tracks
	// these times, with the message key in Timer.Off.
	spanning map[uint64]int64
	expiries order.Timers
	stale    bool // the index must be rebuilt before its next use
	hint     *block.Block
}

// keyQueue holds the messages of one key and deployment.
type keyQueue struct {
	key, Dep uint64
	Sibling  *keyQueue // the queue of the same message key in another deployment
	Backlog  []queuedMessage
	// Retries orders the waiting entries by due time, or by offset alone for an ordered key. It is cleaned lazily.
	Retries *order.Timers
	Next    group.Rank
	Leases  int32
	// slots holds the queue's 1-based positions in Index.all and in its deployment's heap; 0 means absent.
	slots [2]int32
	retry bool // the next message to deliver is a retry
	dirty bool
}

// queuedMessage packs an undelivered message's offset and, in the low 16 bits, its index in its block. The index gives the block's
// base offset, which is the key of the header cache.
type queuedMessage uint64

func queued(b *block.Block, i uint32) queuedMessage {
	return queuedMessage((b.Base+uint64(i))<<16 | uint64(min(i, math.MaxUint16)))
}

func (m queuedMessage) offset() uint64 { return uint64(m >> 16) }
func (m queuedMessage) base() uint64   { return m.offset() - uint64(uint16(m)) }

// pendingEntry is the index's record of one leased message or waiting retry.
type pendingEntry struct {
	queue *keyQueue
	kind  group.EntryKind
	due   int64 // the due time of a waiting retry
}

// queueHeap is a heap of per-key queues in delivery order. slot selects the element of keyQueue.slots that holds a queue's position in this
// heap.
type queueHeap struct {
	queues []*keyQueue
	slot   int
}

func (h *queueHeap) Len() int           { return len(h.queues) }
func (h *queueHeap) Less(i, j int) bool { return h.queues[i].Next.Before(h.queues[j].Next) }

func (h *queueHeap) Swap(i, j int) {
	s := h.queues
	s[i], s[j] = s[j], s[i]
	s[i].slots[h.slot], s[j].slots[h.slot] = int32(i+1), int32(j+1)
}

func (h *queueHeap) Push(v any) {
	q := v.(*keyQueue)
	h.queues = append(h.queues, q)
	q.slots[h.slot] = int32(len(h.queues))
}

func (h *queueHeap) Pop() any {
	n := len(h.queues) - 1
	q := h.queues[n]
	h.queues[n], h.queues, q.slots[h.slot] = nil, h.queues[:n], 0
	return q
}

// place inserts or repositions a per-key queue in the heap by its next message, or removes it if it has no message.
func (h *queueHeap) place(q *keyQueue) {
	switch at := int(q.slots[h.slot]) - 1; {
	case at >= 0 && q.Next == group.NoMessage:
		heap.Remove(h, at)
	case at >= 0:
		heap.Fix(h, at)
	case q.Next != group.NoMessage:
		heap.Push(h, q)
	}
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
	for now := x.gs.Store.Stamp.Cluster; x.expiries.Due(now); x.expiries.Pop() {
		if t := x.expiries[0]; x.spanning[t.Off] == t.At {
			x.touch(x.Queues[t.Off])
		}
	}
	for _, key := range x.buckets {
		if q := x.Queues[key]; q != nil {
			x.touch(q)
		}
	}
	x.buckets = reuse(x.buckets)
	for _, q := range x.dirty {
		if q.dirty {
			x.refresh(q.key)
		}
	}
	clear(x.dirty)
	x.dirty = reuse(x.dirty)
}

// reuse empties a work list, and frees one that a bulk change has made large.
func reuse[T any](list []T) []T {
	if cap(list) > 1<<12 {
		return nil
	}
	return list[:0]
}

func (x *Index) rebuild() {
	g := x.g
	*x = Index{gs: x.gs, g: g, Queues: make(map[uint64]*keyQueue), pending: make(map[uint64]pendingEntry),
		byDeployment: make(map[uint64]*queueHeap), spanning: make(map[uint64]int64)}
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
		var q *keyQueue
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
			if key, dep := b.Key(i).ID(), b.Dep(i); q == nil || q.key != key || q.Dep != dep {
				q, work = x.queue(key, dep), work-keyWork
			}
			if len(q.Backlog) == 0 {
				x.touch(q)
			}
			q.Backlog = append(q.Backlog, queued(b, i))
			room--
		}
		gs.Pager.TrimInApply()
	}
	return to
}

func (x *Index) undelivered(b *block.Block, i uint32) bool {
	return x.g.Undelivered(b, i, x.gs.Store.Stamp.Cluster) && x.g.Reaches(b, i)
}

// queue returns the queue of a key and deployment, and creates it if need be.
func (x *Index) queue(key, dep uint64) *keyQueue {
	first := x.Queues[key]
	for q := first; q != nil; q = q.Sibling {
		if q.Dep == dep {
			return q
		}
	}
	q := &keyQueue{key: key, Dep: dep, Sibling: first, Next: group.NoMessage}
	x.Queues[key] = q
	return q
}

func (x *Index) touch(q *keyQueue) {
	if !q.dirty {
		q.dirty = true
		x.dirty = append(x.dirty, q)
	}
}

func (x *Index) reconcileAll() {
	for len(x.changed) > 0 && !x.stale {
		n := len(x.changed) - 1
		off := x.changed[n]
		x.changed = x.changed[:n]
		x.reconcile(off, x.g.Find(off))
		x.gs.Pager.TrimInApply()
	}
	x.changed = reuse(x.changed)
}

// reconcile makes the key index agree with the unacknowledged message at an offset. l is nil if there is none.
func (x *Index) reconcile(off uint64, l *group.Lease) {
	old, known := x.pending[off]
	if !known {
		if old = (pendingEntry{queue: x.queueAt(off, l), kind: group.KindAcked}); old.queue == nil {
			return
		}
	}
	q := old.queue
	if x.touch(q); old.kind == group.KindLeased {
		q.Leases--
	}
	switch {
	case l == nil || !l.Kind().Pending():
		delete(x.pending, off)
		// Mark the index for rebuilding if a live message ahead of the cursor is no longer pending, after XACK or XGROUP DELCONSUMER. The
		// message then counts as undelivered again.
		x.stale = x.stale || l == nil && !x.g.Passed(off, q.Dep) && x.liveBlock(off) != nil
	case l.Running():
		q.Leases++
		x.pending[off] = pendingEntry{queue: q, kind: group.KindLeased}
	case old.kind != group.KindWaiting || old.due != l.Due():
		p := pendingEntry{queue: q, kind: group.KindWaiting, due: l.Due()}
		x.pending[off] = p
		if q.Retries == nil {
			q.Retries = new(order.Timers)
		}
		q.Retries.Push(x.retryItem(off, p))
	}
}

// queueAt returns the per-key queue of the message at off, or nil if the message has expired or was removed and is not pending. A removed
// message that is still pending counts as having no key, because some replicas have deleted its block.
func (x *Index) queueAt(off uint64, l *group.Lease) *keyQueue {
	var b *block.Block
	switch {
	case l == nil || !l.Kind().Pending():
		if b = x.liveBlock(off); b == nil {
			return nil
		}
	case x.g.Topic.Removed(off):
		return x.queue(0, l.Dep())
	default:
		b = x.pendingBlock(off)
	}
	i := uint32(off - b.Base)
	return x.queue(b.Key(i).ID(), b.Dep(i))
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
	for off, p := range x.pending { // ranks are totally ordered, so map order does not affect the result
		if p.queue.key != 0 && x.g.Topic.Removed(off) {
			x.reconcile(off, nil)
			x.LeaseChanged(off)
		}
	}
	for key := range x.spanning {
		x.touch(x.Queues[key])
	}
}

func (x *Index) retryItem(off uint64, p pendingEntry) order.Timer {
	if x.g.Orders(p.queue.key) {
		return order.Timer{Off: off}
	}
	return order.Timer{At: p.due, Off: off}
}

// firstRetry returns the place in the delivery order of a per-key queue's first retry.
func (x *Index) firstRetry(q *keyQueue) group.Rank {
	for ; q.Retries != nil && len(*q.Retries) > 0; q.Retries.Pop() {
		t := (*q.Retries)[0]
		if p := x.pending[t.Off]; p.queue == q && p.kind == group.KindWaiting && x.retryItem(t.Off, p) == t {
			return group.Rank{At: p.due, Off: t.Off}
		}
	}
	q.Retries = nil
	return group.NoMessage
}

// firstQueued returns the first undelivered message of a per-key queue, or a nil block if there is none.
func (x *Index) firstQueued(q *keyQueue) (*block.Block, uint32) {
	for ; len(q.Backlog) > 0; q.Backlog = q.Backlog[1:] {
		if b, i := x.queuedBlock(q.Backlog[0]); b != nil {
			return b, i
		}
	}
	q.Backlog = nil
	return nil, 0
}

// queuedBlock returns the block of a queued message, or nil if the message has since been delivered or is gone.
func (x *Index) queuedBlock(m queuedMessage) (*block.Block, uint32) {
	if b := x.liveBlockFrom(m.base(), m.offset()); b != nil {
		if i := uint32(m.offset() - b.Base); x.undelivered(b, i) {
			return b, i
		}
	}
	return nil, 0
}

// spare returns how many more leases the group allows for a message key.
func (x *Index) spare(key uint64) int {
	n := x.g.KeyLimit(key)
	for q := x.Queues[key]; q != nil; q = q.Sibling {
		n -= int(q.Leases)
	}
	return n
}

// refresh recomputes the delivery order of a message key's queues, and deletes the empty ones.
func (x *Index) refresh(key uint64) {
	first, open := x.Queues[key], x.spare(key) > 0
	var only *keyQueue
	if delete(x.spanning, key); open && first.Sibling != nil && x.g.Orders(key) {
		only = x.oldest(first)
	}
	head := first
	for link := &head; *link != nil; {
		q := *link
		next := x.firstRetry(q)
		q.dirty, q.retry = false, next != group.NoMessage
		switch {
		case !open || only != nil && q != only:
			next = group.NoMessage
		case !q.retry || !x.g.Orders(key):
			if b, i := x.firstQueued(q); b != nil {
				if fresh := (group.Rank{At: x.g.DeliverableFrom(b), Off: b.Base + uint64(i)}); fresh.Before(next) {
					next, q.retry = fresh, false
				}
			}
		}
		x.setRank(q, x.throttle(key, x.g.AfterTurn(key, next)))
		if q.Leases == 0 && q.Retries == nil && len(q.Backlog) == 0 {
			*link = q.Sibling
		} else {
			link = &q.Sibling
		}
	}
	switch {
	case head == nil:
		delete(x.Queues, key)
	case head != first:
		x.Queues[key] = head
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
func (x *Index) oldest(first *keyQueue) (only *keyQueue) {
	lowest, expiry := uint64(order.Endless), int64(order.Never)
	for q := first; q != nil; q = q.Sibling {
		if r := x.firstRetry(q); r.Off < lowest {
			only, lowest = q, r.Off
		}
	}
	if only != nil {
		return only
	}
	for q := first; q != nil; q = q.Sibling {
		b, i := x.firstQueued(q)
		if b == nil {
			continue
		}
		place := b.Base + uint64(i)
		if x.g.Yields(q.Dep) {
			place += x.g.Topic.Next()
		}
		if place < lowest {
			only, lowest, expiry = q, place, b.Expiry(i)
		}
	}
	if only == nil {
		return nil
	}
	x.spanning[first.key] = expiry
	if x.expiries.PushUnlessNever(order.Timer{At: expiry, Off: first.key}); len(x.expiries) > 2*len(x.spanning)+64 {
		x.expiries = nil
		for key, at := range x.spanning {
			x.expiries.PushUnlessNever(order.Timer{At: at, Off: key})
		}
	}
	return only
}

func (x *Index) setRank(q *keyQueue, next group.Rank) {
	if q.Next == next {
		return
	}
	if q.Next = next; !x.g.Excluded(q.Dep) {
		x.all.place(q)
	}
	if q.Dep == 0 {
		return
	}
	h := x.byDeployment[q.Dep]
	if h == nil {
		h = &queueHeap{slot: 1}
		x.byDeployment[q.Dep] = h
	}
	if h.place(q); h.Len() == 0 {
		delete(x.byDeployment, q.Dep)
	}
}

// ranked returns the heap of per-key queues that a receive of a deployment (0: none) takes from.
func (x *Index) ranked(dep uint64) []*keyQueue {
	if dep == 0 {
		return x.all.queues
	}
	if h := x.byDeployment[dep]; h != nil {
		return h.queues
	}
	return nil
}

// first returns the per-key queue from which a receive for deployment dep gets its next message, or nil. The message may not be due yet. It
// invalidates every *Lease.
func (x *Index) first(dep uint64) *keyQueue {
	for x.update(); ; x.gs.Pager.TrimInApply() {
		ranked := x.ranked(dep)
		if len(ranked) == 0 {
			return nil
		}
		q := ranked[0]
		next := q.Next
		if x.refresh(q.key); q.Next == next && x.ranked(dep)[0] == q {
			return q
		}
	}
}

// nextAt returns when a receive for a deployment can next get a message, assuming that no lease ends first, or order.Never.
func (x *Index) nextAt(dep uint64) int64 {
	if q := x.first(dep); q != nil {
		return q.Next.At
	}
	return order.Never
}

// takeTurn moves a message key to the back of the round-robin order after a delivery.
func (x *Index) takeTurn(key uint64) {
	if x.reconcileAll(); x.stale {
		x.update()
	}
	more := false
	for q := x.Queues[key]; q != nil && !more; q = q.Sibling {
		b, _ := x.firstQueued(q)
		more = b != nil || x.firstRetry(q) != group.NoMessage
		x.touch(q)
	}
	if x.gs.TakeTurn(x.g, key, more) {
		x.stale = true
	}
}

// BuildIndexes builds the key indexes of a loaded shard, so that the first receive after a start is not slow.
func BuildIndexes(gs *group.Set) {
	for _, g := range gs.All {
		if g.Keyed() {
			indexOf(gs, g)
		}
	}
}
