package group

import (
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/ledger"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// Group is a consumer group: its position in the topic and its unacknowledged set (the messages delivered but not yet acknowledged).
type Group struct {
	Topic *topic.Topic
	Name  string
	Inc   uint64

	// lastID is the stream ID of the last message that the cursor passed. next caches the cursor as an offset: the first not yet examined.
	lastID proto.StreamID
	next   uint64
	// epoch counts the leases granted. It never decreases, so receipts are unique.
	epoch                               uint64
	delivered, redelivered, acked       uint64
	Chunks                              map[uint64]*Chunk
	lastChunk                           atomic.Pointer[Chunk] // the chunk used last; atomic because concurrent queries also update it
	tracked                             int                   // number of entries in the unacknowledged set
	ahead                               int                   // number of unacknowledged-set messages ahead of the cursors, such as those received by ID
	inflight                            int                   // number of leases not yet marked as expired
	leaseEnds, retries, ready, Expiring order.Timers
	// folded is kept only in builds with invariants.
	folded foldMark
	// indexed is the expected number of timers per heap, used to detect heaps that are mostly stale. It counts the unacknowledged messages
	// in memory and the summary counters (entryClass) of evicted chunks.
	indexed     int
	shift       uint8    // a chunk covers 1<<Shift offsets
	gone        []uint64 // keys of deleted chunks whose rows the next checkpoint deletes
	dirty       bool
	Settings    proto.GroupSettings // the effective settings, including overrides
	Override    OverrideState
	Lost        proto.Lost
	Ledger      ledger.Ledger
	losses      ledger.Losses // stored, but not hashed
	policies    retryPolicies
	deadLetters int // number of dead letters
	notices     notices
	parking     *parking // nil unless the group parks messages that expire undelivered
	// parkedBytes is the total of Chunk.sizes.
	parkedBytes uint64
	// noteBytes is the total size of the error texts in all chunks.
	noteBytes int
	streamGroup
	keyedGroup
	rateLimits
	// Parts holds a cursor for each deployment that was received from. excludes holds the deployments that receives without a deployment
	// skip.
	Parts    map[uint64]*Partition
	excludes map[uint64]bool
	behind   int    // number of formerly excluded deployments with undelivered messages behind the group's cursor
	aside    *aside // nil unless the group sets messages aside
	roster   roster
	cleanup  *cleanup // nil unless a command has left work for later entries
	// readyOf holds a heap of the due retries of each deployment; readyParts is the total number of items in them.
	readyOf    map[uint64]*order.Timers
	readyParts int
	// Waits maps each deployment that a long poll on this node has waited for to the applied index at which the latest one began.
	Waits map[string]uint64
	// Retained holds the offsets of the dead letters, including redriven ones, that outlive their messages' retention.
	Retained topic.OffsetSet

	// The remaining fields are local to this node and not replicated.
	pool         *slotPool
	pager        *pager
	shard        *shardLimit
	level        *uint32      // the shard's feature level
	blockHint    *block.Block // the block that the group's cursor was last in; speeds up the next lookup
	hasRedriven  bool         // some entry may have wasRedriven; stays set after it is gone
	polled       bool         // the last receive since the override changed was not a subscription's
	hasWaiters   bool         // a long poll has waited for this group on this node; stays set after the poll ends
	reportedDue  int64        // the due time last reported by NextDue or in Effects
	scheduledDue int64        // the time of the group's earliest timer in Set.due, which rechecks its long polls
	listed       listing
	number       uint64 // index in Set.All
	touched      uint64 // Raft index at which the group was last queued for a check of its long polls
	// Ages tracks the recent peak of message age at delivery, in milliseconds. Counts tracks the recent peak of the delivery counts of
	// finished messages.
	Ages, Counts peak
	past         *pastLeases
	// fork is set only in a script's private copy of a group, and records what the script's commands depend on. clone points from the
	// original group to that copy. Before cluster time copyEarly, a script that removes stream entries copies this group first, because a
	// recent script used the group after such a removal. Only the script's goroutine writes clone and copyEarly, under the read lock.
	fork      *store.ForkReads
	clone     *Group
	copyEarly int64
	lastLoss  int64 // time of the last message loss that no command requested, such as an expiry
	// expiredSeen is the last count of expired messages that a query derived, and when it first did.
	expiredSeen atomic.Pointer[sighting]
}

// New returns an empty group at the start of t, with the unique number inc. Set.add registers it.
func New(t *topic.Topic, name string, inc uint64) *Group {
	return &Group{Topic: t, Name: name, Inc: inc, Chunks: make(map[uint64]*Chunk), shift: store.ChunkShift, pool: &slotPool{}, pager: &pager{}, shard: &shardLimit{}, level: new(uint32), scheduledDue: order.Never, reportedDue: order.Never, entriesRead: -1}
}

// chunk returns the chunk of unacknowledged messages that covers an offset, or nil. The chunk's messages may be paged out.
func (g *Group) chunk(off uint64) *Chunk {
	key := off >> g.shift
	if c := g.lastChunk.Load(); c != nil && c.key == key {
		return c
	}
	c := g.Chunks[key]
	if c != nil {
		g.lastChunk.Store(c)
	}
	return c
}

// slotPool recycles the Lease arrays of emptied chunks, so that a group that keeps up does not grow a new array for every chunk.
type slotPool struct{ free [][]Lease }

// slotPoolMax is the maximum number of arrays in a slotPool.
const slotPoolMax = 8

func (p *slotPool) take() []Lease {
	n := len(p.free) - 1
	if n < 0 {
		return nil
	}
	s := p.free[n]
	p.free = p.free[:n]
	return s
}

func (p *slotPool) put(s []Lease) {
	if len(p.free) < slotPoolMax && cap(s) >= 64 {
		p.free = append(p.free, s[:0])
	}
}

// Find returns the unacknowledged message at an offset, or nil. The pointer is valid until the next insert or eviction, and only Apply may
// modify it.
func (g *Group) Find(off uint64) *Lease {
	if c := g.chunk(off); c != nil {
		return g.pager.open(c).find(uint16(off - c.Base))
	}
	return nil
}

// touch marks the group and the chunk that covers off as dirty.
func (g *Group) touch(off uint64) {
	c := g.chunk(off)
	c.dirty, c.used, c.oldest, c.idleRankMin = true, true, 0, 0
	g.dirty = true
	g.entryChanged(off)
}

// insert adds an unacknowledged-set entry for message at of b, which must not have one yet.
func (g *Group) insert(b *block.Block, at uint32) *Lease {
	off, dep, stream := b.Base+uint64(at), b.Dep(at), b.StreamOf(at)
	g.losses.Forget(off)
	c := g.chunk(off)
	if c == nil {
		c = &Chunk{slots: g.pool.take()}
		g.putChunk(off>>g.shift, c)
		g.lastChunk.Store(c)
	}
	c = g.pager.open(c)
	low := uint16(off - c.Base)
	c.extendIDBounds(stream, c.live == 0)
	i, ok := c.at(low)
	if !ok {
		c.slots = slices.Insert(c.slots, i, Lease{})
		g.pager.charge(c)
	}
	c.slots[i] = Lease{low: low, dep: dep, streamID: stream, expiry: b.Expiry(at), deleteBy: g.promise(b, at)}
	c.live++
	c.dirty, g.dirty, c.idleRankMin = true, true, 0
	g.tracked++
	g.indexed++
	g.shard.Held++
	if !g.Passed(off, dep) {
		g.ahead++
	}
	return &c.slots[i]
}

// remove takes the message at an offset out of the group's unacknowledged set.
func (g *Group) remove(off uint64, l *Lease) {
	g.recordLastLease(off, l)
	g.releaseSize(off, l)
	if l.Running() {
		g.countInflight(-1)
	}
	if !g.Passed(off, l.dep) {
		g.ahead--
	}
	if l.state == AckedAhead {
		g.ackedAhead--
	} else {
		g.entryChanged(off)
	}
	if l.consumer != 0 {
		g.setOwner(off, l, nil)
	}
	g.tracked--
	g.indexed--
	g.shard.Held--
	if l.state == DeadLetter {
		g.countDeadLetters(-1)
		g.clearNotice(off, l)
	}
	g.forgetErrors(off)
	if l.retained {
		l.retained = false
		g.unkeep(off, off+1)
	}
	c := g.chunk(off)
	l.state, l.flags = slotFree, 0
	c.live--
	c.dirty, g.dirty = true, true
	if c.live == 0 {
		g.deleteChunk(c)
		g.pool.put(c.slots)
		return
	}
	if len(c.slots) > 64 && c.live < len(c.slots)/4 {
		c.slots = slices.DeleteFunc(c.slots, func(l Lease) bool { return l.state == slotFree })
	}
}

// StartLease starts a new lease on an unacknowledged message and counts a delivery.
func (g *Group) StartLease(off uint64, l *Lease, now, visibility int64) {
	if l.Running() {
		g.countInflight(-1)
	}
	if l.consumer != 0 {
		g.setOwner(off, l, nil)
	}
	g.countExpiredLease(l)
	g.epoch++
	l.epoch = g.epoch
	l.count = l.NextCount()
	l.deliveredAt, l.deadline = now, now+visibility
	l.state, l.flags, l.routed, l.claims = Leased, 0, false, 0
	g.countInflight(1)
	g.delivered++
	if l.count > 1 {
		g.redelivered++
	}
	g.touch(off)
	g.schedule(&g.leaseEnds, order.Timer{At: l.deadline, Off: off})
}

// AllowTakeOver lets a receive by ID take over a live lease as the same delivery.
func (g *Group) AllowTakeOver(off uint64, l *Lease) {
	l.routed = true
	g.touch(off)
}

// TakeOver transfers a lease to a consumer that requested the message by ID, after the holder allowed that (Lease.Routed). The lease gets a
// new epoch, but the delivery count does not change.
func (g *Group) TakeOver(off uint64, l *Lease, now, visibility int64) {
	g.epoch++
	l.epoch = g.epoch
	l.deliveredAt, l.deadline, l.routed = now, now+visibility, false
	g.touch(off)
	g.schedule(&g.leaseEnds, order.Timer{At: l.deadline, Off: off})
}

// StartFirstLease adds an entry for a message's first delivery and leases it.
func (g *Group) StartFirstLease(b *block.Block, i uint32, now, visibility int64) *Lease {
	off := b.Base + uint64(i)
	g.received(off)
	l := g.insert(b, i)
	g.StartLease(off, l, now, visibility)
	g.schedule(&g.Expiring, order.Timer{At: l.expiry, Off: off})
	return l
}

// release ends a lease and makes the message deliverable again at the given time. After BackoffFrom deliveries, a minimum backoff may make
// that later.
func (g *Group) release(off uint64, l *Lease, at int64) {
	g.releaseAt(off, l, max(at, l.deliveredAt+backoff(l.Attempts())))
}

// TakeBack releases a lease and undoes its increment of the delivery count.
func (g *Group) TakeBack(off uint64, l *Lease, at int64) {
	l.count--
	l.exempt = min(l.exempt, l.count)
	g.release(off, l, at)
}

func (g *Group) releaseAt(off uint64, l *Lease, at int64) {
	g.countInflight(-1)
	l.state, l.flags, l.deadline, l.routed = Released, 0, at, false
	g.touch(off)
	g.schedule(&g.retries, order.Timer{At: at, Off: off})
}

// HandOff ends a lease without counting it as a failed delivery. The message is deliverable from the given time.
func (g *Group) HandOff(off uint64, l *Lease, at int64) {
	l.handoffs++
	l.exempt = min(l.exempt+1, l.count)
	g.releaseAt(off, l, at)
}

// ExemptHold keeps the lease that a sender has just taken on its own message from counting against
// MaxDeliveries. The protocol does not tell a hold that is given back unrun from one that failed.
func (g *Group) ExemptHold(off uint64) {
	if *g.level >= feature.Level5 {
		l := g.Find(off)
		l.exempt = l.count
		g.touch(off)
	}
}

// Extend changes the deadline of a live lease.
func (g *Group) Extend(off uint64, l *Lease, deadline int64) {
	l.deadline = deadline
	g.touch(off)
	g.schedule(&g.leaseEnds, order.Timer{At: deadline, Off: off})
}

// Acknowledge ends a message that a consumer has processed.
func (g *Group) Acknowledge(off uint64, l *Lease) {
	g.acked++
	g.end(off, l, proto.NotLost)
}

// end finishes a message for the group, as lost unless why is NotLost. It leaves the unacknowledged
// set now if a cursor has passed it, and otherwise when one does.
func (g *Group) end(off uint64, l *Lease, why proto.LossReason) {
	g.loseAt(off, why)
	g.dirty = true
	if g.Passed(off, l.dep) {
		g.remove(off, l)
		return
	}
	g.ackAhead(off, l)
}

// ackAhead marks a message as finished but keeps it in the unacknowledged set, because the cursor has not reached it yet.
func (g *Group) ackAhead(off uint64, l *Lease) {
	g.recordLastLease(off, l)
	g.releaseSize(off, l)
	if l.Running() {
		g.countInflight(-1)
	}
	if l.consumer != 0 {
		g.setOwner(off, l, nil)
	}
	if l.state == DeadLetter {
		g.countDeadLetters(-1)
		g.clearNotice(off, l)
	}
	l.state, l.flags, l.deadline, l.routed, l.coalesced = AckedAhead, 0, order.Never, false, false
	l.reason = proto.ParkUnknown // as in its row
	g.ackedAhead++
	g.touch(off)
}

// Unacked counts the messages in the group's unacknowledged set, except dead letters.
func (g *Group) Unacked() int { return g.tracked - g.deadLetters }

// Counted returns the number that is compared with the group's limit on unacknowledged messages: its live leases or, below feature level 3,
// its whole unacknowledged set except dead letters.
func (g *Group) Counted() int {
	if *g.level >= feature.Level3 {
		return g.inflight
	}
	return g.Unacked()
}

// countInflight adds n, which may be negative, to the group's and the shard's counts of live leases.
func (g *Group) countInflight(n int) {
	g.inflight += n
	g.shard.leases += n
}

// countDeadLetters adds n, which may be negative, to the number of dead letters. They do not count against the shard's limit.
func (g *Group) countDeadLetters(n int) {
	g.deadLetters += n
	g.shard.Held -= n
}
