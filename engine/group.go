package engine

import (
	"math"
	"slices"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/ledger"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/feature"
)

// lease is one entry of a group's unsettled set: a message that was delivered to the group and is not yet acknowledged.
type lease struct {
	// granted is the time of the last delivery. deadline is when the lease ends or, for a released message, when it becomes deliverable.
	// expiry is when the message expires. All are in cluster time.
	granted, deadline, expiry int64
	stream                    proto.StreamID
	// epoch is the group-wide sequence number of this message's latest lease.
	epoch    uint64
	count    uint32
	consumer uint32 // 0 is reserved for the HTTP protocol
	dep      uint64 // the message's deployment
	base     uint32 // deliveries that do not count against MaxDeliveries: handoffs, and those before the last redrive
	low      uint16 // offset within the chunk
	handoffs uint16 // deliveries that ended in a handoff
	// claims is 0 unless the last delivery took a concurrency key. It then counts this message and those coalesced into it.
	claims uint16
	kept   bool // the entry is retained past the message's expiry, because it was dead-lettered
	state  leaseState
	flags  uint8 // set by folding; local to the node, so not stored or hashed
	// routed is set if a ReceiveID may take over the lease (see Route).
	routed bool
	why    proto.ParkReason // the dead-letter reason, if state is parked
	// coalesced marks a released entry that is acknowledged together with the next holder of its concurrency key.
	coalesced bool
}

type leaseState uint8

const (
	slotFree leaseState = 0
	// leased: held by a consumer until deadline.
	leased leaseState = 1
	// released: returned by the consumer, and deliverable again from deadline.
	released leaseState = 2
	// settledAhead: received by ID and acknowledged before the group's cursor reached it. It stays in the set until the cursor passes,
	// so that it is not delivered again.
	settledAhead leaseState = 3
	// parked: dead-lettered at the time in deadline. It stays until it is redriven, is dropped or expires, which may be later than the
	// message's own expiry.
	parked leaseState = 4
)

// idle reports whether the entry is acknowledged or dead-lettered, so that its only remaining timed event is expiry.
func (l *lease) idle() bool { return l.state >= settledAhead }

// running reports whether the entry counts as a live lease: it is leased, and folding has not yet marked the lease as expired.
func (l *lease) running() bool { return l.state == leased && l.flags&flagLapsed == 0 }

const (
	flagLapsed = 1 << iota // the lease has expired and no longer counts as in flight
	flagReady              // the entry is in the ready heap
)

// Forced backoff: from delivery number backoffFrom, a retry waits at least 2^(count-32) seconds, up to backoffMax.
const (
	backoffFrom = 33
	backoffMax  = 900 * time.Second
)

func backoff(count uint32) int64 {
	if count < backoffFrom {
		return 0
	}
	if n := count - (backoffFrom - 1); n < 10 {
		return int64(1000) << n
	}
	return int64(backoffMax / time.Millisecond)
}

// attempts counts the deliveries that did not end in a handoff.
func (l *lease) attempts() uint32 { return l.count - min(l.count, uint32(l.handoffs)) }

// due is when the message becomes deliverable again.
func (l *lease) due() int64 {
	if l.state == leased {
		return max(l.deadline, l.granted+backoff(l.attempts()))
	}
	return l.deadline
}

// group is a consumer group: its position in the topic and its unsettled set (the delivered, unacknowledged messages).
type group struct {
	topic *topic.Topic
	name  string
	inc   uint64

	// pos is the stream ID of the last message that the cursor passed. next caches the cursor as an offset: the first not yet examined.
	pos  proto.StreamID
	next uint64
	// epoch counts the leases granted. It never decreases, so receipts are unique.
	epoch                               uint64
	delivered, redelivered, acked       uint64
	chunks                              map[uint64]*chunk
	lastChunk                           atomic.Pointer[chunk] // the chunk used last; atomic because concurrent queries also update it
	live                                int                   // number of entries in the unsettled set
	ahead                               int                   // number of entries that no cursor has passed
	inflight                            int                   // number of leases not yet marked as expired
	leaseEnds, pending, ready, expiring order.Timers
	indexed                             int      // number of things that can have heap items: resident entries, and the classes of evicted chunks
	shift                               uint8    // a chunk covers 1<<shift offsets
	gone                                []uint64 // keys of deleted chunks whose rows the next checkpoint deletes
	dirty                               bool
	settings                            proto.GroupSettings // the effective settings, including overrides
	override                            overrideState
	lost                                proto.Lost
	ledger                              ledger.Ledger
	parkedCount                         int // number of dead letters in the set
	// noteBytes is the total size of the error texts in all chunks.
	noteBytes int
	streamGroup
	keyedGroup
	// parts holds a cursor for each deployment that was received from. excludes holds the deployments that receives without a deployment
	// skip.
	parts    map[uint64]*partition
	excludes map[uint64]bool
	behind   int // number of formerly excluded deployments with undelivered messages below next
	// readyOf holds a ready heap for each deployment; readyParts is the total number of items in them.
	readyOf    map[uint64]*order.Timers
	readyParts int
	// waits maps each deployment that a long poll on this node has waited for to the applied index at which the latest one began.
	waits map[string]uint64
	// kept holds the offsets of entries that are retained past their messages' expiry.
	kept topic.OffsetSet

	// The remaining fields are local to this node and not replicated.
	pool    *slotPool
	pager   *pager
	crowd   *crowd
	level   *uint32      // the shard's feature level
	cur     *block.Block // the block that last contained the cursor; a lookup hint
	parked  bool         // a long poll has waited for this group on this node; stays set after the poll ends
	told    int64        // the due time last reported by NextDue or in Effects
	armed   int64        // the group's earliest time in the engine's due heap
	number  uint64       // index in Engine.groups
	touched uint64       // index of the last entry that queued the group for a deliverability check
	// ages tracks the recent peak of message age at delivery, in milliseconds. counts tracks the recent peak of the delivery counts of
	// finished messages.
	ages, counts peak
	past         *pastLeases
	// fork is set in a fork's groups, and borrower is a fork's copy of this group. Until the time copyEarly, a fork copies this group
	// before it removes entries. Only the speculation's goroutine writes borrower and copyEarly, under the read lock.
	fork      *store.ForkReads
	borrower  *group
	copyEarly int64
	lastLoss  int64 // time of the last loss that no command requested, such as an expiry
}

func newGroup(t *topic.Topic, name string, inc uint64) *group {
	return &group{topic: t, name: name, inc: inc, chunks: make(map[uint64]*chunk), shift: store.ChunkShift, pool: &slotPool{}, pager: &pager{}, crowd: &crowd{}, level: new(uint32), armed: order.Never, told: order.Never, streamGroup: streamGroup{entriesRead: -1}}
}

// chunk returns the chunk that covers an offset, nil without one. It may be evicted.
func (g *group) chunk(off uint64) *chunk {
	key := off >> g.shift
	if c := g.lastChunk.Load(); c != nil && c.key == key {
		return c
	}
	c := g.chunks[key]
	if c != nil {
		g.lastChunk.Store(c)
	}
	return c
}

// slotPool recycles the slot arrays of emptied chunks, so that a group that keeps up does not grow a new array for every chunk.
type slotPool struct{ free [][]lease }

// slotPoolMax is the maximum number of arrays in a slotPool.
const slotPoolMax = 8

func (p *slotPool) take() []lease {
	n := len(p.free) - 1
	if n < 0 {
		return nil
	}
	s := p.free[n]
	p.free = p.free[:n]
	return s
}

func (p *slotPool) give(s []lease) {
	if len(p.free) < slotPoolMax && cap(s) >= 64 {
		p.free = append(p.free, s[:0])
	}
}

// find returns the entry at an offset, or nil. The pointer is valid until the next insert or eviction, and only Apply may modify it.
func (g *group) find(off uint64) *lease {
	if c := g.chunk(off); c != nil {
		return g.pager.open(c).find(uint16(off - c.base))
	}
	return nil
}

// touch marks the group and the chunk that covers off as dirty.
func (g *group) touch(off uint64) {
	c := g.chunk(off)
	c.dirty, c.used, c.oldest = true, true, 0
	g.dirty = true
	g.entryChanged(off)
}

// insert adds an entry for the message at off, which must not have one yet.
func (g *group) insert(off, dep uint64, stream proto.StreamID) *lease {
	c := g.chunk(off)
	if c == nil {
		c = &chunk{slots: g.pool.take()}
		g.putChunk(off>>g.shift, c)
		g.lastChunk.Store(c)
	}
	c = g.pager.open(c)
	low := uint16(off - c.base)
	c.cover(stream, c.live == 0)
	i, ok := c.at(low)
	if !ok {
		c.slots = slices.Insert(c.slots, i, lease{low: low, dep: dep, stream: stream})
		g.pager.charge(c)
	} else {
		c.slots[i] = lease{low: low, dep: dep, stream: stream}
	}
	c.live++
	c.dirty, g.dirty = true, true
	g.live++
	g.indexed++
	g.crowd.held++
	if !g.passed(off, dep) {
		g.ahead++
	}
	return &c.slots[i]
}

// remove takes the entry of an offset out of the set.
func (g *group) remove(off uint64, l *lease) {
	g.over(off, l)
	if l.running() {
		g.countInflight(-1)
	}
	if !g.passed(off, l.dep) {
		g.ahead--
	}
	if l.state == settledAhead {
		g.settled--
	} else {
		g.entryChanged(off)
	}
	if l.consumer != 0 {
		g.own(off, l, nil)
	}
	g.live--
	g.indexed--
	g.crowd.held--
	if l.state == parked {
		g.countParked(-1)
	}
	g.note(off, nil)
	if l.kept {
		l.kept = false
		g.unkeep(off, off+1)
	}
	c := g.chunk(off)
	l.state, l.flags = slotFree, 0
	c.live--
	c.dirty, g.dirty = true, true
	if c.live == 0 {
		g.deleteChunk(c)
		g.pool.give(c.slots)
		return
	}
	if len(c.slots) > 64 && c.live < len(c.slots)/4 {
		c.slots = slices.DeleteFunc(c.slots, func(l lease) bool { return l.state == slotFree })
	}
}

// advance moves the cursor to next. The messages passed must be delivered, expired or already acknowledged.
func (g *group) advance(next uint64) {
	pass := func(off uint64, l *lease) {
		if g.passed(off, l.dep) {
			return // its deployment's cursor has already passed it
		}
		if p := g.parts[l.dep]; p != nil && p.keeps(off) {
			return // it lies in a span, which only its deployment's cursor passes
		}
		if l.state == settledAhead {
			g.remove(off, l)
		} else {
			g.ahead--
		}
	}
	if g.ahead > 0 {
		for c := range g.chunksIn(g.next, next) {
			g.eachIn(c, g.next, next, pass)
		}
	}
	g.next = next
	g.dirty = true
}

// grant starts a new lease on an entry and counts a delivery.
func (g *group) grant(off uint64, l *lease, now, visibility int64) {
	if l.running() {
		g.countInflight(-1)
	}
	if l.consumer != 0 {
		g.own(off, l, nil)
	}
	g.epoch++
	l.epoch = g.epoch
	l.count = min(l.count, math.MaxUint32-1) + 1 // saturates: XNACK FATAL and RETRYCOUNT can set the maximum
	l.granted, l.deadline = now, now+visibility
	l.state, l.flags, l.routed, l.claims = leased, 0, false, 0
	g.countInflight(1)
	g.delivered++
	if l.count > 1 {
		g.redelivered++
	}
	g.touch(off)
	g.schedule(&g.leaseEnds, order.Timer{At: l.deadline, Off: off})
}

// takeOver transfers a routed lease to the consumer that requested the message by ID. The lease gets a new epoch, but the delivery
// count does not change.
func (g *group) takeOver(off uint64, l *lease, now, visibility int64) {
	g.epoch++
	l.epoch = g.epoch
	l.granted, l.deadline, l.routed = now, now+visibility, false
	g.touch(off)
	g.schedule(&g.leaseEnds, order.Timer{At: l.deadline, Off: off})
}

// grantOf adds an entry for a message's first delivery and leases it.
func (g *group) grantOf(off, dep uint64, stream proto.StreamID, expiry, now, visibility int64) *lease {
	g.received(off)
	l := g.insert(off, dep, stream)
	l.expiry = expiry
	g.grant(off, l, now, visibility)
	g.schedule(&g.expiring, order.Timer{At: expiry, Off: off})
	return l
}

// release ends a lease and makes the message deliverable again at the given time, or later if the forced backoff applies.
func (g *group) release(off uint64, l *lease, at int64) {
	g.releaseAt(off, l, max(at, l.granted+backoff(l.attempts())))
}

// takeBack releases a lease and undoes its increment of the delivery count.
func (g *group) takeBack(off uint64, l *lease, at int64) {
	l.count--
	l.base = min(l.base, l.count)
	g.release(off, l, at)
}

func (g *group) releaseAt(off uint64, l *lease, at int64) {
	g.countInflight(-1)
	l.state, l.flags, l.deadline, l.routed = released, 0, at, false
	g.touch(off)
	g.schedule(&g.pending, order.Timer{At: at, Off: off})
}

// handOff ends a lease without counting it as a failed delivery. The message is deliverable at once.
func (g *group) handOff(off uint64, l *lease, now int64) {
	l.handoffs++
	l.base = min(l.base+1, l.count)
	g.releaseAt(off, l, now)
}

// extend changes the deadline of a live lease.
func (g *group) extend(off uint64, l *lease, deadline int64) {
	l.deadline = deadline
	g.touch(off)
	g.schedule(&g.leaseEnds, order.Timer{At: deadline, Off: off})
}

// acknowledge marks a message as acknowledged by the group, and removes its entry if a cursor has passed it.
func (g *group) acknowledge(off uint64, l *lease) {
	g.acked++
	g.dirty = true
	if g.passed(off, l.dep) {
		g.remove(off, l)
		return
	}
	g.settleAhead(off, l)
}

// settleAhead marks an entry as finished but keeps it in the set, because the cursor has not reached it yet.
func (g *group) settleAhead(off uint64, l *lease) {
	g.over(off, l)
	if l.running() {
		g.countInflight(-1)
	}
	if l.consumer != 0 {
		g.own(off, l, nil)
	}
	l.state, l.flags, l.deadline, l.routed, l.coalesced = settledAhead, 0, order.Never, false, false
	g.settled++
	g.touch(off)
}

// pastLease records a message's last lease. Until the group has finished with the message, only the consumer name, by, is filled in.
type pastLease struct {
	group, off, epoch uint64
	by                *string
	granted, until    int64
	count, consumer   uint32
}

// pastLeases is a fixed-size hash table of recent leases in all groups of a shard; a new lease overwrites any older one in its slot.
// It is local to the node and lost on restart.
type pastLeases struct {
	stamp *proto.Stamp
	last  []pastLease
	// names interns the consumer names, which repeat often.
	names map[string]*string
}

// pastNamesMax is the maximum number of interned consumer names.
const pastNamesMax = 1024

// given records the name of the consumer that received the deliveries.
func (p *pastLeases) given(ds []proto.Delivery, by []byte) {
	if len(by) == 0 {
		return
	}
	name := p.names[string(by)]
	if name == nil {
		if len(p.names) >= pastNamesMax || p.names == nil {
			p.names = make(map[string]*string)
		}
		text := string(by)
		name = &text
		p.names[text] = name
	}
	for i := range ds {
		r := &ds[i].Receipt
		*p.place(r.Group, r.Offset) = pastLease{group: r.Group, off: r.Offset, epoch: r.Epoch, by: name}
	}
}

// by returns the name of the consumer that held a lease, or "" if it is unknown.
func (p *pastLeases) by(group, off, epoch uint64) string {
	if l := p.place(group, off); l.group == group && l.off == off && l.epoch == epoch && l.by != nil {
		return *l.by
	}
	return ""
}

// pastLeasesMax is the number of slots in pastLeases.
const pastLeasesMax = 1 << 16

func (p *pastLeases) place(group, off uint64) *pastLease {
	return &p.last[(group*0x9e3779b97f4a7c15>>32+off)%pastLeasesMax]
}

// over records an entry's last lease when the group finishes with it. It skips dead letters, which no longer have a consumer.
func (g *group) over(off uint64, l *lease) {
	if g.past == nil || g.fork != nil || l.idle() {
		return
	}
	now := g.past.stamp.Cluster
	if l.count != math.MaxUint32 { // XNACK FATAL sets the count to the maximum
		g.counts.note(now, int64(l.count))
	}
	p := g.past.place(g.inc, off)
	if p.group != g.inc || p.off != off || p.epoch != l.epoch {
		p.by = nil
	}
	*p = pastLease{g.inc, off, l.epoch, p.by, l.granted, min(l.deadline, now), l.count, l.consumer}
}

// peak tracks the maximum of a value over the current and the previous minute of cluster time. It is local to the node.
type peak struct{ minute, now, before int64 }

func (p *peak) turn(now int64) {
	const minute = 60_000
	switch now/minute - p.minute {
	case 0:
		return
	case 1:
		p.before = p.now
	default:
		p.before = 0
	}
	p.minute, p.now = now/minute, 0
}

func (p *peak) note(now, value int64) {
	p.turn(now)
	p.now = max(p.now, value)
}

func (p peak) greatest(now int64) int64 {
	p.turn(now)
	return max(p.now, p.before)
}

// unsettled counts the entries of the set that are not dead letters.
func (g *group) unsettled() int { return g.live - g.parkedCount }

// counted returns the number that is checked against the group's limit: its live leases, or below feature level 3 all its entries
// except dead letters.
func (g *group) counted() int {
	if *g.level >= feature.Level3 {
		return g.inflight
	}
	return g.unsettled()
}

// countInflight adds n, which may be negative, to the group's and the shard's counts of live leases.
func (g *group) countInflight(n int) {
	g.inflight += n
	g.crowd.leases += n
}

// countParked adds n, which may be negative, to the number of dead letters. They do not count against the shard's limit.
func (g *group) countParked(n int) {
	g.parkedCount += n
	g.crowd.held -= n
}
