package engine

import (
	"math"
	"slices"
	"sync/atomic"
	"time"
)

// never is the deadline or expiry of what has none.
const never = math.MaxInt64

// lease is one entry of a group's unsettled set: a message that was given to the group and is not done.
type lease struct {
	// granted is when it was last given away. deadline is when the lease ends or, of a released message, when
	// it becomes deliverable. expiry is the message's. All are cluster time.
	granted, deadline, expiry int64
	stream                    StreamID
	// epoch is the number of the last grant within the group.
	epoch    uint64
	count    uint32
	consumer uint32 // 0 is the reserved one of the queue protocol
	dep      uint64 // the message's deployment
	base     uint32 // deliveries that do not count against MaxDeliveries: handoffs, and those before the last redrive
	low      uint16 // offset within the chunk
	handoffs uint16 // deliveries that ended in a handoff
	// claims is 0 unless the last grant took a concurrency key. It then counts that message and those coalesced into it.
	claims uint16
	kept   bool // the entry outlives the message: it was parked for longer
	state  leaseState
	flags  uint8 // what folding noted; never stored, never hashed
	// routed: a ReceiveID may take the lease over (Route).
	routed bool
	why    ParkReason // of a parked entry
	// coalesced marks a released entry that the next acknowledged holder of its concurrency key covers.
	coalesced bool
}

type leaseState uint8

const (
	slotFree leaseState = 0
	// leased: given away; the lease is over once deadline has passed.
	leased leaseState = 1
	// released: given back; deliverable from deadline on.
	released leaseState = 2
	// settledAhead: acknowledged through its ID before the group's cursor came to it. It stays in the set
	// until the cursor has passed, so that it is not given out once more.
	settledAhead leaseState = 3
	// parked: given up by the group. deadline is when that was. It stays until it is redriven, dropped, or
	// expires, which may be later than the message would have.
	parked leaseState = 4
)

// idle reports that time does nothing to the entry but expire it.
func (l *lease) idle() bool { return l.state >= settledAhead }

// running reports that the entry counts as a live lease: it is leased, and folding has not noted the end of that.
func (l *lease) running() bool { return l.state == leased && l.flags&flagLapsed == 0 }

const (
	flagLapsed = 1 << iota // the end of the lease was noted and is no longer counted as in flight
	flagReady              // it stands in the ready heap
)

// Forced backoff: from this delivery on, the next comes no sooner than 2^(count-32) seconds later.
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

// group is a consumer group: its position in the topic and its unsettled set.
type group struct {
	topic *topic
	name  string
	inc   uint64

	// pos is the stream ID of the last message passed; next is its cache, the first offset not looked at.
	pos  StreamID
	next uint64
	// epoch numbers the grants. It never falls, so no receipt is given out twice.
	epoch                               uint64
	delivered, redelivered, acked       uint64
	chunks                              map[uint64]*chunk
	lastChunk                           atomic.Pointer[chunk] // a cache that queries, of which several run at once, fill as well
	live                                int                   // entries of the set
	ahead                               int                   // those of them that no cursor has passed
	inflight                            int                   // leased and not noted as over
	leaseEnds, pending, ready, expiring timers
	indexed                             int      // what may have heap items: resident entries, and the classes of evicted chunks
	shift                               uint8    // a chunk covers 1<<shift offsets
	gone                                []uint64 // stored rows of chunks that no longer exist
	dirty                               bool
	settings                            GroupSettings // the effective ones
	override                            overrideState
	lost                                Lost
	ledger                              ledger
	parkedCount                         int // entries of the set that are parked
	// noteBytes is what the notes of all chunks take.
	noteBytes int
	streamGroup
	keyedGroup
	// parts are the cursors of the deployments that the group was read with, excludes those that receives without a
	// deployment do not see.
	parts    map[uint64]*partition
	excludes map[uint64]bool
	behind   int // parts with messages below next for receives without a deployment
	// readyOf orders the deliverable messages of each deployment, as ready does those of all; readyParts counts its items.
	readyOf    map[uint64]*timers
	readyParts int
	// waits are the deployments that receives parked here wait for, each with the index of the last entry when one was parked.
	waits map[string]uint64
	// kept are the offsets of entries that outlive their messages.
	kept offsetSet

	// What follows is memory of this node alone.
	pool    *slotPool
	pager   *pager
	crowd   *crowd
	level   *uint32 // the shard's feature level
	cur     *block  // where next was found last
	parked  bool    // receives were parked here; sticky
	told    int64   // what NextDue has last said, or the effects since
	armed   int64   // the earliest time the due queue of the engine holds for it
	number  uint64  // place among the engine's groups
	touched uint64  // the index of the entry that put it on the list of groups to look at
	// ages are how old messages were, in milliseconds, when the group was given them, counts how often it was given those that it has done with.
	ages, counts peak
	past         *pastLeases
	// fork is set in the groups of a fork, and borrower is a fork's copy of this group. Until copyEarly, a fork copies it before it removes
	// entries. Only the speculation's goroutine writes the last two, under the read lock.
	fork      *fork
	borrower  *group
	copyEarly int64
	lastLoss  int64 // when a loss was last counted that no command asked for
}

func newGroup(t *topic, name string, inc uint64) *group {
	return &group{topic: t, name: name, inc: inc, chunks: make(map[uint64]*chunk), shift: chunkShift, pool: &slotPool{}, pager: &pager{}, crowd: &crowd{}, level: new(uint32), armed: never, told: never, streamGroup: streamGroup{entriesRead: -1}}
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

// slotPool keeps the arrays of chunks that have become empty: groups that are drained would else grow one anew every
// few thousand messages.
type slotPool struct{ free [][]lease }

// slotPoolMax is how many it keeps.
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

// find returns the entry of an offset, nil if the set has none. It is valid until the next insert or eviction, and only Apply may change it.
func (g *group) find(off uint64) *lease {
	if c := g.chunk(off); c != nil {
		return g.pager.open(c).find(uint16(off - c.base))
	}
	return nil
}

// touch marks the offset's chunk, and with it the group, as changed.
func (g *group) touch(off uint64) {
	c := g.chunk(off)
	c.dirty, c.used, c.oldest = true, true, 0
	g.dirty = true
	g.entryChanged(off)
}

// insert adds an entry for a message of a deployment that has none.
func (g *group) insert(off, dep uint64, stream StreamID) *lease {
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

// advance moves the cursor to next, over messages that were given out (their entries are in the set), that
// have expired, or that were settled ahead of it.
func (g *group) advance(next uint64) {
	pass := func(off uint64, l *lease) {
		if g.passed(off, l.dep) {
			return // by the cursor of its deployment
		}
		if p := g.parts[l.dep]; p != nil && p.keeps(off) {
			return // for that cursor to pass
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

// grant leases an entry of the set, or a new one.
func (g *group) grant(off uint64, l *lease, now, visibility int64) {
	if l.running() {
		g.countInflight(-1)
	}
	if l.consumer != 0 {
		g.own(off, l, nil)
	}
	g.epoch++
	l.epoch = g.epoch
	l.count = min(l.count, math.MaxUint32-1) + 1 // XNACK FATAL and RETRYCOUNT may have set it to the highest
	l.granted, l.deadline = now, now+visibility
	l.state, l.flags, l.routed, l.claims = leased, 0, false, 0
	g.countInflight(1)
	g.delivered++
	if l.count > 1 {
		g.redelivered++
	}
	g.touch(off)
	g.schedule(&g.leaseEnds, timer{l.deadline, off})
}

// takeOver hands a routed lease to whoever asked for the message by its ID. It is a new grant, but not another
// delivery.
func (g *group) takeOver(off uint64, l *lease, now, visibility int64) {
	g.epoch++
	l.epoch = g.epoch
	l.granted, l.deadline, l.routed = now, now+visibility, false
	g.touch(off)
	g.schedule(&g.leaseEnds, timer{l.deadline, off})
}

// grantOf leases a message of a deployment for the first time.
func (g *group) grantOf(off, dep uint64, stream StreamID, expiry, now, visibility int64) *lease {
	g.received(off)
	l := g.insert(off, dep, stream)
	l.expiry = expiry
	g.grant(off, l, now, visibility)
	g.schedule(&g.expiring, timer{expiry, off})
	return l
}

// release ends a lease and makes the message deliverable again at a time, or later if it has been delivered too
// often.
func (g *group) release(off uint64, l *lease, at int64) {
	g.releaseAt(off, l, max(at, l.granted+backoff(l.attempts())))
}

// takeBack is release for a grant that does not count as a delivery.
func (g *group) takeBack(off uint64, l *lease, at int64) {
	l.count--
	l.base = min(l.base, l.count)
	g.release(off, l, at)
}

func (g *group) releaseAt(off uint64, l *lease, at int64) {
	g.countInflight(-1)
	l.state, l.flags, l.deadline, l.routed = released, 0, at, false
	g.touch(off)
	g.schedule(&g.pending, timer{at, off})
}

// handOff ends a lease without counting it as a failed delivery. The message is deliverable at once.
func (g *group) handOff(off uint64, l *lease, now int64) {
	l.handoffs++
	l.base = min(l.base+1, l.count)
	g.releaseAt(off, l, now)
}

// extend moves the end of a running lease.
func (g *group) extend(off uint64, l *lease, deadline int64) {
	l.deadline = deadline
	g.touch(off)
	g.schedule(&g.leaseEnds, timer{deadline, off})
}

// acknowledge ends a message for the group.
func (g *group) acknowledge(off uint64, l *lease) {
	g.acked++
	g.dirty = true
	if g.passed(off, l.dep) {
		g.remove(off, l)
		return
	}
	g.settleAhead(off, l)
}

// settleAhead keeps an entry that is done in the set, since the cursor has not come to it.
func (g *group) settleAhead(off uint64, l *lease) {
	g.over(off, l)
	if l.running() {
		g.countInflight(-1)
	}
	if l.consumer != 0 {
		g.own(off, l, nil)
	}
	l.state, l.flags, l.deadline, l.routed, l.coalesced = settledAhead, 0, never, false, false
	g.settled++
	g.touch(off)
}

// pastLease is the last lease of a message that a group has done with. Of one that it has not done with it tells nothing but by whom.
type pastLease struct {
	group, off, epoch uint64
	by                *string
	granted, until    int64
	count, consumer   uint32
}

// pastLeases are the latest of all groups of a shard: each takes the place of an older one. Each node notes them for itself, and
// begins anew when it starts.
type pastLeases struct {
	stamp *Stamp
	last  []pastLease
	// names are texts of by that came last: most come again and again.
	names map[string]*string
}

// pastNamesMax is how many names are remembered to be used again.
const pastNamesMax = 1024

// given notes by whom messages were received.
func (p *pastLeases) given(ds []Delivery, by []byte) {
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

// by returns by whom a grant was, empty if that is not known.
func (p *pastLeases) by(group, off, epoch uint64) string {
	if l := p.place(group, off); l.group == group && l.off == off && l.epoch == epoch && l.by != nil {
		return *l.by
	}
	return ""
}

// pastLeasesMax is how many there are.
const pastLeasesMax = 1 << 16

func (p *pastLeases) place(group, off uint64) *pastLease {
	return &p.last[(group*0x9e3779b97f4a7c15>>32+off)%pastLeasesMax]
}

// over notes the last lease of an entry that the group has done with; what was parked has lost its consumer.
func (g *group) over(off uint64, l *lease) {
	if g.past == nil || g.fork != nil || l.idle() {
		return
	}
	now := g.past.stamp.Cluster
	if l.count != math.MaxUint32 { // XNACK FATAL's mark
		g.counts.note(now, int64(l.count))
	}
	p := g.past.place(g.inc, off)
	if p.group != g.inc || p.off != off || p.epoch != l.epoch {
		p.by = nil
	}
	*p = pastLease{g.inc, off, l.epoch, p.by, l.granted, min(l.deadline, now), l.count, l.consumer}
}

// peak is the greatest value noted in this minute of cluster time, and in the one before it. Each node notes for itself.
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

// unsettled counts the entries of the set that are not parked.
func (g *group) unsettled() int { return g.live - g.parkedCount }

// counted is what counts against the group's limit: its live leases, or below level 3 all that is unsettled.
func (g *group) counted() int {
	if *g.level >= levelThree {
		return g.inflight
	}
	return g.unsettled()
}

// countInflight notes that n leases more are live, or fewer.
func (g *group) countInflight(n int) {
	g.inflight += n
	g.crowd.leases += n
}

// countParked notes that n entries of the set more are parked, or fewer.
func (g *group) countParked(n int) {
	g.parkedCount += n
	g.crowd.held -= n
}
