package group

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
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

// Lease is one entry of a group's unsettled set: a message that was delivered to the group and is not yet acknowledged.
type Lease struct {
	// Granted is the time of the last delivery. Deadline is when the lease ends or, for a released message, when it becomes deliverable.
	// Expiry is when the message expires. All are in cluster time.
	Granted, Deadline, Expiry int64
	Stream                    proto.StreamID
	// Epoch is the group-wide sequence number of this message's latest lease.
	Epoch    uint64
	Count    uint32
	Consumer uint32 // 0 is reserved for the HTTP protocol
	Dep      uint64 // the message's deployment
	Base     uint32 // deliveries that do not count against MaxDeliveries: handoffs, and those before the last redrive
	low      uint16 // offset within the chunk
	Handoffs uint16 // deliveries that ended in a handoff
	// Claims is 0 unless the last delivery took a concurrency key. It then counts this message and those coalesced into it.
	Claims uint16
	Kept   bool // the entry is retained past the message's expiry, because it was dead-lettered
	State  leaseState
	Flags  uint8 // set by folding; local to the node, so not stored or hashed
	// Routed is set if a ReceiveID may take over the lease (see Route).
	Routed bool
	Why    proto.ParkReason // the dead-letter reason, if State is Parked
	// Coalesced marks a released entry that is acknowledged together with the next holder of its concurrency key.
	Coalesced bool
}

type leaseState uint8

const (
	slotFree leaseState = 0
	// Leased: held by a consumer until Deadline.
	Leased leaseState = 1
	// Released: returned by the consumer, and deliverable again from Deadline.
	Released leaseState = 2
	// SettledAhead: received by ID and acknowledged before the group's cursor reached it. It stays in the set until the cursor passes,
	// so that it is not delivered again.
	SettledAhead leaseState = 3
	// Parked: dead-lettered at the time in Deadline. It stays until it is redriven, is dropped or expires, which may be later than the
	// message's own expiry.
	Parked leaseState = 4
)

// Idle reports whether the entry is acknowledged or dead-lettered, so that its only remaining timed event is expiry.
func (l *Lease) Idle() bool { return l.State >= SettledAhead }

// Running reports whether the entry counts as a live lease: it is leased, and folding has not yet marked the lease as expired.
func (l *Lease) Running() bool { return l.State == Leased && l.Flags&flagLapsed == 0 }

const (
	flagLapsed = 1 << iota // the lease has expired and no longer counts as in flight
	flagReady              // the entry is in the ready heap
)

// Forced backoff: from delivery number BackoffFrom, a retry waits at least 2^(count-32) seconds, up to backoffMax.
const (
	BackoffFrom = 33
	backoffMax  = 900 * time.Second
)

func backoff(count uint32) int64 {
	if count < BackoffFrom {
		return 0
	}
	if n := count - (BackoffFrom - 1); n < 10 {
		return int64(1000) << n
	}
	return int64(backoffMax / time.Millisecond)
}

// Attempts counts the deliveries that did not end in a handoff.
func (l *Lease) Attempts() uint32 { return l.Count - min(l.Count, uint32(l.Handoffs)) }

// Due is when the message becomes deliverable again.
func (l *Lease) Due() int64 {
	if l.State == Leased {
		return max(l.Deadline, l.Granted+backoff(l.Attempts()))
	}
	return l.Deadline
}

// Group is a consumer group: its position in the topic and its unsettled set (the delivered, unacknowledged messages).
type Group struct {
	Topic *topic.Topic
	Name  string
	Inc   uint64

	// Pos is the stream ID of the last message that the cursor passed. Next caches the cursor as an offset: the first not yet examined.
	Pos  proto.StreamID
	Next uint64
	// Epoch counts the leases granted. It never decreases, so receipts are unique.
	Epoch                               uint64
	Delivered, Redelivered, Acked       uint64
	Chunks                              map[uint64]*chunk
	lastChunk                           atomic.Pointer[chunk] // the chunk used last; atomic because concurrent queries also update it
	Live                                int                   // number of entries in the unsettled set
	Ahead                               int                   // number of entries that no cursor has passed
	Inflight                            int                   // number of leases not yet marked as expired
	leaseEnds, Pending, Ready, Expiring order.Timers
	indexed                             int      // number of things that can have heap items: resident entries, and the classes of evicted chunks
	Shift                               uint8    // a chunk covers 1<<Shift offsets
	gone                                []uint64 // keys of deleted chunks whose rows the next checkpoint deletes
	Dirty                               bool
	Settings                            proto.GroupSettings // the effective settings, including overrides
	Override                            OverrideState
	Lost                                proto.Lost
	Ledger                              ledger.Ledger
	ParkedCount                         int // number of dead letters in the set
	// noteBytes is the total size of the error texts in all chunks.
	noteBytes int
	streamGroup
	keyedGroup
	// Parts holds a cursor for each deployment that was received from. excludes holds the deployments that receives without a deployment
	// skip.
	Parts    map[uint64]*Partition
	excludes map[uint64]bool
	Behind   int // number of formerly excluded deployments with undelivered messages below Next
	// readyOf holds a ready heap for each deployment; readyParts is the total number of items in them.
	readyOf    map[uint64]*order.Timers
	readyParts int
	// Waits maps each deployment that a long poll on this node has waited for to the applied index at which the latest one began.
	Waits map[string]uint64
	// Kept holds the offsets of entries that are retained past their messages' expiry.
	Kept topic.OffsetSet

	// The remaining fields are local to this node and not replicated.
	pool         *slotPool
	pager        *pager
	crowd        *shardLimit
	level        *uint32      // the shard's feature level
	Cur          *block.Block // the block that last contained the cursor; a lookup hint
	HasWaiters   bool         // a long poll has waited for this group on this node; stays set after the poll ends
	ReportedDue  int64        // the due time last reported by NextDue or in Effects
	ScheduledDue int64        // the group's earliest time in Set.Due
	number       uint64       // index in Set.All
	touched      uint64       // index of the last entry that queued the group for a deliverability check
	// Ages tracks the recent peak of message age at delivery, in milliseconds. Counts tracks the recent peak of the delivery counts of
	// finished messages.
	Ages, Counts peak
	past         *pastLeases
	// Fork is set in a fork's groups, and Borrower is a fork's copy of this group. Until the time CopyEarly, a fork copies this group
	// before it removes entries. Only the speculation's goroutine writes Borrower and CopyEarly, under the read lock.
	Fork      *store.ForkReads
	Borrower  *Group
	CopyEarly int64
	lastLoss  int64 // time of the last loss that no command requested, such as an expiry
}

// New returns an empty group at the start of t, with the incarnation inc. Set.Add registers it.
func New(t *topic.Topic, name string, inc uint64) *Group {
	return &Group{Topic: t, Name: name, Inc: inc, Chunks: make(map[uint64]*chunk), Shift: store.ChunkShift, pool: &slotPool{}, pager: &pager{}, crowd: &shardLimit{}, level: new(uint32), ScheduledDue: order.Never, ReportedDue: order.Never, streamGroup: streamGroup{EntriesRead: -1}}
}

// chunk returns the chunk that covers an offset, nil without one. It may be evicted.
func (g *Group) chunk(off uint64) *chunk {
	key := off >> g.Shift
	if c := g.lastChunk.Load(); c != nil && c.key == key {
		return c
	}
	c := g.Chunks[key]
	if c != nil {
		g.lastChunk.Store(c)
	}
	return c
}

// slotPool recycles the slot arrays of emptied chunks, so that a group that keeps up does not grow a new array for every chunk.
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

// Find returns the entry at an offset, or nil. The pointer is valid until the next insert or eviction, and only Apply may modify it.
func (g *Group) Find(off uint64) *Lease {
	if c := g.chunk(off); c != nil {
		return g.pager.open(c).find(uint16(off - c.Base))
	}
	return nil
}

// Touch marks the group and the chunk that covers off as dirty.
func (g *Group) Touch(off uint64) {
	c := g.chunk(off)
	c.Dirty, c.used, c.Oldest = true, true, 0
	g.Dirty = true
	g.entryChanged(off)
}

// insert adds an entry for the message at off, which must not have one yet.
func (g *Group) insert(off, dep uint64, stream proto.StreamID) *Lease {
	c := g.chunk(off)
	if c == nil {
		c = &chunk{Slots: g.pool.take()}
		g.putChunk(off>>g.Shift, c)
		g.lastChunk.Store(c)
	}
	c = g.pager.open(c)
	low := uint16(off - c.Base)
	c.extendIDBounds(stream, c.live == 0)
	i, ok := c.at(low)
	if !ok {
		c.Slots = slices.Insert(c.Slots, i, Lease{low: low, Dep: dep, Stream: stream})
		g.pager.charge(c)
	} else {
		c.Slots[i] = Lease{low: low, Dep: dep, Stream: stream}
	}
	c.live++
	c.Dirty, g.Dirty = true, true
	g.Live++
	g.indexed++
	g.crowd.Held++
	if !g.Passed(off, dep) {
		g.Ahead++
	}
	return &c.Slots[i]
}

// Remove takes the entry of an offset out of the set.
func (g *Group) Remove(off uint64, l *Lease) {
	g.recordLastLease(off, l)
	if l.Running() {
		g.CountInflight(-1)
	}
	if !g.Passed(off, l.Dep) {
		g.Ahead--
	}
	if l.State == SettledAhead {
		g.Settled--
	} else {
		g.entryChanged(off)
	}
	if l.Consumer != 0 {
		g.SetOwner(off, l, nil)
	}
	g.Live--
	g.indexed--
	g.crowd.Held--
	if l.State == Parked {
		g.CountParked(-1)
	}
	g.SetLastError(off, nil)
	if l.Kept {
		l.Kept = false
		g.unkeep(off, off+1)
	}
	c := g.chunk(off)
	l.State, l.Flags = slotFree, 0
	c.live--
	c.Dirty, g.Dirty = true, true
	if c.live == 0 {
		g.deleteChunk(c)
		g.pool.put(c.Slots)
		return
	}
	if len(c.Slots) > 64 && c.live < len(c.Slots)/4 {
		c.Slots = slices.DeleteFunc(c.Slots, func(l Lease) bool { return l.State == slotFree })
	}
}

// Advance moves the cursor to next. The messages passed must be delivered, expired or already acknowledged.
func (g *Group) Advance(next uint64) {
	pass := func(off uint64, l *Lease) {
		if g.Passed(off, l.Dep) {
			return // its deployment's cursor has already passed it
		}
		if p := g.Parts[l.Dep]; p != nil && p.Keeps(off) {
			return // it lies in a span, which only its deployment's cursor passes
		}
		if l.State == SettledAhead {
			g.Remove(off, l)
		} else {
			g.Ahead--
		}
	}
	if g.Ahead > 0 {
		for c := range g.ChunksIn(g.Next, next) {
			g.EachIn(c, g.Next, next, pass)
		}
	}
	g.Next = next
	g.Dirty = true
}

// Grant starts a new lease on an entry and counts a delivery.
func (g *Group) Grant(off uint64, l *Lease, now, visibility int64) {
	if l.Running() {
		g.CountInflight(-1)
	}
	if l.Consumer != 0 {
		g.SetOwner(off, l, nil)
	}
	g.Epoch++
	l.Epoch = g.Epoch
	l.Count = min(l.Count, math.MaxUint32-1) + 1 // saturates: XNACK FATAL and RETRYCOUNT can set the maximum
	l.Granted, l.Deadline = now, now+visibility
	l.State, l.Flags, l.Routed, l.Claims = Leased, 0, false, 0
	g.CountInflight(1)
	g.Delivered++
	if l.Count > 1 {
		g.Redelivered++
	}
	g.Touch(off)
	g.Schedule(&g.leaseEnds, order.Timer{At: l.Deadline, Off: off})
}

// TakeOver transfers a routed lease to the consumer that requested the message by ID. The lease gets a new epoch, but the delivery
// count does not change.
func (g *Group) TakeOver(off uint64, l *Lease, now, visibility int64) {
	g.Epoch++
	l.Epoch = g.Epoch
	l.Granted, l.Deadline, l.Routed = now, now+visibility, false
	g.Touch(off)
	g.Schedule(&g.leaseEnds, order.Timer{At: l.Deadline, Off: off})
}

// GrantFirst adds an entry for a message's first delivery and leases it.
func (g *Group) GrantFirst(off, dep uint64, stream proto.StreamID, expiry, now, visibility int64) *Lease {
	g.Received(off)
	l := g.insert(off, dep, stream)
	l.Expiry = expiry
	g.Grant(off, l, now, visibility)
	g.Schedule(&g.Expiring, order.Timer{At: expiry, Off: off})
	return l
}

// Release ends a lease and makes the message deliverable again at the given time, or later if the forced backoff applies.
func (g *Group) Release(off uint64, l *Lease, at int64) {
	g.releaseAt(off, l, max(at, l.Granted+backoff(l.Attempts())))
}

// TakeBack releases a lease and undoes its increment of the delivery count.
func (g *Group) TakeBack(off uint64, l *Lease, at int64) {
	l.Count--
	l.Base = min(l.Base, l.Count)
	g.Release(off, l, at)
}

func (g *Group) releaseAt(off uint64, l *Lease, at int64) {
	g.CountInflight(-1)
	l.State, l.Flags, l.Deadline, l.Routed = Released, 0, at, false
	g.Touch(off)
	g.Schedule(&g.Pending, order.Timer{At: at, Off: off})
}

// HandOff ends a lease without counting it as a failed delivery. The message is deliverable at once.
func (g *Group) HandOff(off uint64, l *Lease, now int64) {
	l.Handoffs++
	l.Base = min(l.Base+1, l.Count)
	g.releaseAt(off, l, now)
}

// Extend changes the deadline of a live lease.
func (g *Group) Extend(off uint64, l *Lease, deadline int64) {
	l.Deadline = deadline
	g.Touch(off)
	g.Schedule(&g.leaseEnds, order.Timer{At: deadline, Off: off})
}

// Acknowledge marks a message as acknowledged by the group, and removes its entry if a cursor has passed it.
func (g *Group) Acknowledge(off uint64, l *Lease) {
	g.Acked++
	g.Dirty = true
	if g.Passed(off, l.Dep) {
		g.Remove(off, l)
		return
	}
	g.settleAhead(off, l)
}

// settleAhead marks an entry as finished but keeps it in the set, because the cursor has not reached it yet.
func (g *Group) settleAhead(off uint64, l *Lease) {
	g.recordLastLease(off, l)
	if l.Running() {
		g.CountInflight(-1)
	}
	if l.Consumer != 0 {
		g.SetOwner(off, l, nil)
	}
	l.State, l.Flags, l.Deadline, l.Routed, l.Coalesced = SettledAhead, 0, order.Never, false, false
	g.Settled++
	g.Touch(off)
}

// PastLease records a message's last lease. Until the group has finished with the message, only the consumer name, By, is filled in.
type PastLease struct {
	Group, Off, Epoch uint64
	By                *string
	Granted, Until    int64
	Count, Consumer   uint32
}

// pastLeases is a fixed-size hash table of recent leases in all groups of a shard; a new lease overwrites any older one in its slot.
// It is local to the node and lost on restart.
type pastLeases struct {
	stamp *proto.Stamp
	Last  []PastLease
	// names interns the consumer names, which repeat often.
	names map[string]*string
}

// pastNamesMax is the maximum number of interned consumer names.
const pastNamesMax = 1024

// RecordConsumer records the name of the consumer that received the deliveries.
func (p *pastLeases) RecordConsumer(ds []proto.Delivery, by []byte) {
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
		*p.Slot(r.Group, r.Offset) = PastLease{Group: r.Group, Off: r.Offset, Epoch: r.Epoch, By: name}
	}
}

// By returns the name of the consumer that held a lease, or "" if it is unknown.
func (p *pastLeases) By(group, off, epoch uint64) string {
	if l := p.Slot(group, off); l.Group == group && l.Off == off && l.Epoch == epoch && l.By != nil {
		return *l.By
	}
	return ""
}

// pastLeasesMax is the number of slots in pastLeases.
const pastLeasesMax = 1 << 16

func (p *pastLeases) Slot(group, off uint64) *PastLease {
	return &p.Last[(group*0x9e3779b97f4a7c15>>32+off)%pastLeasesMax]
}

// recordLastLease records an entry's last lease when the group finishes with it. It skips dead letters, which no longer have a consumer.
func (g *Group) recordLastLease(off uint64, l *Lease) {
	if g.past == nil || g.Fork != nil || l.Idle() {
		return
	}
	now := g.past.stamp.Cluster
	if l.Count != math.MaxUint32 { // XNACK FATAL sets the count to the maximum
		g.Counts.Note(now, int64(l.Count))
	}
	p := g.past.Slot(g.Inc, off)
	if p.Group != g.Inc || p.Off != off || p.Epoch != l.Epoch {
		p.By = nil
	}
	*p = PastLease{g.Inc, off, l.Epoch, p.By, l.Granted, min(l.Deadline, now), l.Count, l.Consumer}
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

func (p *peak) Note(now, value int64) {
	p.turn(now)
	p.now = max(p.now, value)
}

func (p peak) Greatest(now int64) int64 {
	p.turn(now)
	return max(p.now, p.before)
}

// Unsettled counts the entries of the set that are not dead letters.
func (g *Group) Unsettled() int { return g.Live - g.ParkedCount }

// Counted returns the number that is checked against the group's limit: its live leases, or below feature level 3 all its entries
// except dead letters.
func (g *Group) Counted() int {
	if *g.level >= feature.Level3 {
		return g.Inflight
	}
	return g.Unsettled()
}

// CountInflight adds n, which may be negative, to the group's and the shard's counts of live leases.
func (g *Group) CountInflight(n int) {
	g.Inflight += n
	g.crowd.leases += n
}

// CountParked adds n, which may be negative, to the number of dead letters. They do not count against the shard's limit.
func (g *Group) CountParked(n int) {
	g.ParkedCount += n
	g.crowd.Held -= n
}

// KeepsDeadLetter reports whether any group retains the message at off past its expiry.
func KeepsDeadLetter(t *topic.Topic, off uint64) bool {
	if t.Removed(off) {
		return false
	}
	for _, g := range Of(t).ByName {
		if g.Kept.Has(off) {
			return true
		}
	}
	return false
}

// Redelivery builds the Delivery for an unacknowledged message from its lease and its block or dead-letter copy.
func (gs *Set) Redelivery(g *Group, off uint64, l *Lease) (proto.Delivery, error) {
	b, i, err := gs.Topics.BlockAt(g.Topic, g.Cur, off)
	if err != nil {
		return proto.Delivery{}, err
	}
	return gs.RedeliveryIn(b, i, g, l), nil
}

// RedeliveryIn is Redelivery for a message whose block is known.
func (gs *Set) RedeliveryIn(b *block.Block, i uint32, g *Group, l *Lease) proto.Delivery {
	d := gs.DeliveryAt(g.Topic, g, b, i)
	d.Receipt.Epoch = l.Epoch
	d.Count, d.Handoffs = l.Count, l.Handoffs
	if l.Kept && l.Expiry != order.Never {
		d.ExpiresAt = gs.WallAt(l.Expiry)
	}
	d.LeaseUntil = gs.Stamp.Wall + l.Deadline - l.Granted
	return d
}

// keptBytes is the size assumed for a message retained past its expiry when a response's size is limited. The real size is in its
// block, which some nodes may have deleted. The value is large enough that a response of only maximum-size messages fits in a frame.
const keptBytes = 1 << 20

// firstKept returns a lower bound on the offsets that groups retain past their expiry. The topic's first offset must not move beyond
// it, or those messages would count as removed.
func (gs *Set) firstKept(t *topic.Topic) uint64 {
	first := t.Next
	for _, g := range Of(t).ByInc {
		if len(g.Kept) > 0 || g.Settings.Park && g.Settings.ParkedRetention > 0 {
			gs.Fold(g)
		}
		if len(g.Kept) > 0 {
			first = min(first, g.firstOffset())
		}
	}
	return first
}

// RemoveEntry deletes a live entry as XDEL does, updating MaxDeleted.
func (gs *Set) RemoveEntry(t *topic.Topic, b *block.Block, i uint32) error {
	id := b.StreamOf(i)
	if proto.Less(t.MaxDeleted, id) {
		t.MaxDeleted = id
	}
	gs.NoteKey(t.Name)
	return gs.Remove(t, b, b.Base+uint64(i))
}

// Remove marks an entry as removed. Whenever that adds a bitmap chunk, it also advances the start
// of the log past expired entries and frees their marks. Otherwise one expired entry that is never
// deleted would keep all later marks forever.
func (gs *Set) Remove(t *topic.Topic, b *block.Block, off uint64) error {
	chunks := len(t.Marks)
	t.Mark(off)
	t.NoteDead(b)
	t.Changed = gs.Index
	gs.DirtyBytes.Add(8)
	if len(t.Marks) <= chunks {
		return nil
	}
	b, i, err := gs.Topics.FirstLive(t, nil, 0, gs.Stamp.Cluster, true)
	if err != nil {
		return err
	}
	first := t.Next
	if b != nil {
		first = b.Base + uint64(i)
	}
	t.RemoveBelow(min(first, gs.firstKept(t)))
	return nil
}

// Parse decodes the row of a group of t. Its chunks and consumers have rows of their own.
func Parse(t *topic.Topic, inc uint64, row []byte) (*Group, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowGroup, v)
	}
	f := r.Flags(3)
	g := New(t, r.Text(), inc)
	g.Pos, g.Next, g.Epoch = r.StreamID(), r.Uvarint(), r.Uvarint()
	g.Delivered, g.Redelivered, g.Acked = r.Uvarint(), r.Uvarint(), r.Uvarint()
	if f&1 != 0 {
		g.Settings = r.GroupSettings()
		g.indexExcludes()
	}
	if ByKey(&g.Settings) {
		g.Horizon = r.Uvarint()
		r.Uint64() // LoadTurns computes the sum from the turns
	}
	if f&2 != 0 {
		g.parseParts(&r)
	}
	if f&4 != 0 {
		g.Lost, g.Ledger, g.Override = r.Lost(), ledger.Parse(&r), parseOverride(&r)
	}
	g.streamGroup = parseStreamGroup(&r)
	return g, r.Err()
}

// Add registers g with its topic and with the shard's pager, limit and list of groups.
func (gs *Set) Add(t *topic.Topic, g *Group) {
	if t.Attached == nil {
		t.Attached = &List{ByName: make(map[string]*Group), ByInc: make(map[uint64]*Group)}
	}
	Of(t).ByName[g.Name] = g
	Of(t).ByInc[g.Inc] = g
	g.pool, g.crowd, g.past, g.level = &gs.slots, &gs.Limit, &gs.Past, &gs.Level
	g.pager, g.Shift, g.Fork = &gs.Pager, gs.ChunkShift(), gs.Fork
	gs.Limit.Held += g.Unsettled()
	g.rekey(&proto.GroupSettings{})
	if n := len(gs.freeGroups); n > 0 {
		g.number = gs.freeGroups[n-1]
		gs.freeGroups = gs.freeGroups[:n-1]
		gs.All[g.number] = g
		return
	}
	g.number = uint64(len(gs.All))
	gs.All = append(gs.All, g)
}

// Needed reports whether some group has yet to receive or acknowledge a message.
func Needed(t *topic.Topic, b *block.Block, i uint32, now int64) bool {
	off, dep := b.Base+uint64(i), b.Dep(i)
	for _, g := range Of(t).ByInc { // map order does not matter
		l := g.Find(off)
		if l == nil {
			if !g.Passed(off, dep) && (*g.level < feature.Level2 || g.Reaches(b, i)) {
				return true
			}
			continue
		}
		if v, ok := g.View(off, l, now); ok && v.State != SettledAhead {
			g.Observe(l)
			return true
		}
	}
	return false
}

// DeliveryAt returns the metadata of the i-th message of b as a Delivery. If g is not nil, the receipt names that group.
func (gs *Set) DeliveryAt(t *topic.Topic, g *Group, b *block.Block, i uint32) proto.Delivery {
	d := proto.Delivery{
		ID:     b.ID(gs.Config.Shard, i),
		Stream: b.StreamOf(i), PublishedAt: b.PublishedWall(i), ExpiresAt: b.WallExpiry(i),
		Receipt: proto.Receipt{Shard: gs.Config.Shard, Topic: t.Inc, Offset: b.Base + uint64(i)},
	}
	if g != nil {
		d.Receipt.Group = g.Inc
	}
	return d
}

func (gs *Set) delivery(b *block.Block, i uint32, g *Group, l *Lease) proto.Delivery {
	off := b.Base + uint64(i)
	return proto.Delivery{
		ID:      b.ID(gs.Config.Shard, i),
		Receipt: proto.Receipt{Shard: gs.Config.Shard, Topic: g.Topic.Inc, Group: g.Inc, Offset: off, Epoch: l.Epoch},
		Stream:  b.StreamOf(i), Count: l.Count,
		PublishedAt: b.PublishedWall(i), ExpiresAt: b.WallExpiry(i), LeaseUntil: gs.Stamp.Wall + l.Deadline - l.Granted,
	}
}

// FoldAll is the work budget with which Group.Fold runs to completion.
const FoldAll = math.MaxInt

// Find returns a group, or TopicNotFound or GroupNotFound.
func (gs *Set) Find(topic, name string) (*Group, errs.Code) {
	t := gs.Topics.ByName[topic]
	if t == nil {
		return nil, errs.TopicNotFound
	}
	g := Of(t).ByName[name]
	if g == nil {
		return nil, errs.GroupNotFound
	}
	return g, errs.OK
}

// Fold applies to g all lease ends, due retries and expiries up to the current entry's time.
func (gs *Set) Fold(g *Group) { g.Fold(gs.Stamp.Cluster, math.MaxInt) }
