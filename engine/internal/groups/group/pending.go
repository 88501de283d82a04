package group

import (
	"encoding/binary"
	"iter"
	"math"
	"sort"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// streamGroup is the Valkey-specific state of a group. The pending entries list is the group's unacknowledged set, in which HTTP leases
// belong to consumer 0.
type streamGroup struct {
	// valkey is set for groups created by XGROUP CREATE, which may have more unacknowledged entries.
	valkey bool
	// entriesRead counts the entries read, -1 while that is not known.
	entriesRead int64
	// version counts the commands that may have changed the group, from feature level 4 on. A script's writes are committed only if the
	// groups that it used still have the versions that it saw.
	version uint64

	Consumers     map[string]*Consumer
	byNum         map[uint32]*Consumer
	consumerCount uint32 // the last numeric ID assigned to a consumer
	goneConsumers []uint32

	order      []uint64 // keys of the chunks, sorted
	ackedAhead int      // number of messages acknowledged before the cursor reached them; they stay in the unacknowledged set but are not pending
}

// Flags of a group's row.
const (
	groupValkey = 1 << iota
	groupVersioned
	groupFlags = iota
)

func (s *streamGroup) append(b []byte) []byte {
	b = append(b, proto.Flags(s.valkey, s.version > 0))
	if s.version > 0 {
		b = binary.AppendUvarint(b, s.version)
	}
	b = codec.AppendVarint(b, s.entriesRead)
	return binary.AppendUvarint(b, uint64(s.consumerCount))
}

func parseStreamGroup(r *proto.Reader) streamGroup {
	f := r.Flags(groupFlags)
	var version uint64
	if f&groupVersioned != 0 {
		version = r.Uvarint()
	}
	return streamGroup{valkey: f&groupValkey != 0, version: version, entriesRead: r.Varint(), consumerCount: uint32(r.UpTo(1<<32 - 1))}
}

// setOwner makes c the owner of an unacknowledged message. nil means the HTTP consumer.
func (g *Group) setOwner(off uint64, l *Lease, c *Consumer) {
	if l.consumer != 0 {
		g.byNum[l.consumer].pending--
	}
	l.consumer = 0
	if c != nil {
		l.consumer = c.num
		c.pending++
		g.chunk(off).noteConsumer(c.num)
	}
}

// pendingCount returns the length of the pending list. Expired leases must have been cleaned up.
func (g *Group) pendingCount() int { return g.tracked - g.ackedAhead - g.deadLetters }

// isPending reports whether XPENDING would list a message at now: it is leased or released, has not expired, and is not due to be
// dead-lettered.
func (g *Group) isPending(off uint64, l *Lease, now int64) bool {
	pending := (l.state == Leased || l.state == Released) && l.expiry > now && !g.spent(off, l, now)
	if pending {
		g.Observe(off, l)
	}
	return pending
}

// HeldByHTTP reports whether the entry has an unexpired HTTP lease.
func (l *Lease) HeldByHTTP(now int64) bool {
	return l.consumer == 0 && l.state == Leased && l.deadline > now
}

// IdleAt returns the time since the last delivery. It is 0 if now is earlier, as in a script that started before the delivery.
func (l *Lease) IdleAt(now int64) int64 { return max(now-l.deliveredAt, 0) }

func (l *Lease) releasedAndDue(now int64) bool { return l.state == Released && l.deadline <= now }

// Unowned reports whether a pending entry has no owner: it was released, or its HTTP lease expired.
func (l *Lease) Unowned(now int64) bool { return l.consumer == 0 && !l.HeldByHTTP(now) }

// SkippedByRead reports whether XREADGROUP ">" skips this message, instead of delivering it again, when the message is in the
// unacknowledged set ahead of the group's cursor.
func (l *Lease) SkippedByRead(now int64) bool {
	return l.state == AckedAhead || l.state == DeadLetter || l.HeldByHTTP(now) || l.flags&flagEarly != 0
}

// deliveredEarly reports whether an entry ahead of the cursor has had its delivery. One that a Valkey
// command left there (XCLAIM FORCE, a backward XGROUP SETID) has not: ">" delivers it, as on Valkey.
func (g *Group) deliveredEarly(off uint64, l *Lease) bool {
	return l.state != slotFree && (l.consumer == 0 || l.flags&flagEarly != 0) && !g.Passed(off, l.dep)
}

// FindID returns the pending entry with that ID, nil if there is none.
func (g *Group) FindID(id proto.StreamID, now int64) (uint64, *Lease) {
	return g.findWith(id, func(off uint64, l *Lease) bool { return g.isPending(off, l, now) })
}

// chunkFor returns the index in g.order of the last chunk that starts at or before id, or -1. It assumes that IDs increase with offsets.
func (g *Group) chunkFor(id proto.StreamID) int {
	return sort.Search(len(g.order), func(i int) bool { return proto.Less(id, g.Chunks[g.order[i]].firstID()) }) - 1
}

// findWith returns the entry of the unacknowledged set that has this ID and satisfies wanted, or nil. It invalidates every other *Lease.
func (g *Group) findWith(id proto.StreamID, wanted func(off uint64, l *Lease) bool) (uint64, *Lease) {
	g.pager.TrimInApply()
	// From feature level 3, use binary search only if stream IDs rise with offsets. After XSETID has lowered the last ID (Rewound) they may
	// not, and the result would depend on which chunks this node has evicted.
	if k := g.chunkFor(id); k >= 0 && (!g.Topic.Rewound() || *g.level < feature.Level3) {
		if c := g.Chunks[g.order[k]]; !c.Evicted() || c.Covers(id) {
			s := g.pager.open(c).slots
			i := sort.Search(len(s), func(i int) bool { return !proto.Less(s[i].streamID, id) })
			for ; i < len(s) && s[i].streamID == id; i++ {
				if off := c.offset(&s[i]); s[i].state != slotFree && wanted(off, &s[i]) {
					return off, &s[i]
				}
			}
		}
	}
	if !g.Topic.Rewound() {
		return 0, nil
	}
	return g.searchAll(id, wanted)
}

// searchAll finds an unacknowledged entry by stream ID with a linear scan, for a topic whose IDs may be out of order.
func (g *Group) searchAll(id proto.StreamID, wanted func(off uint64, l *Lease) bool) (at uint64, found *Lease) {
	for c := range g.ChunksIn(0, order.Endless) {
		if c.Covers(id) && !g.scanChunk(c, 0, func(off uint64, l *Lease) bool {
			if l.streamID == id && wanted(off, l) {
				at, found = off, l
			}
			return found == nil
		}) {
			break
		}
	}
	return at, found
}

// EachFrom visits the pending entries with IDs not below from in order, those of one consumer if c is not nil, until
// visit returns false. visit may remove the entry it is given, and no other.
func (g *Group) EachFrom(from proto.StreamID, c *Consumer, now int64, visit func(off uint64, l *Lease) bool) {
	g.EachIdleFrom(from, c, 0, now, visit)
}

// deliveredWithin reports whether an evicted chunk's pending entries all have an owner, and have been idle for less than idle ms.
func (c *Chunk) deliveredWithin(idle, now int64) bool {
	unowned := func(k entryClass) bool { return k.kind == KindWaiting && k.consumer == 0 }
	return c.Evicted() && idle > 0 && c.oldest > 0 && now-c.oldest < idle && c.Summary.Current(now) && !c.Summary.has(unowned)
}

// EachIdleFrom is EachFrom, but may omit entries that have an owner and have been idle for less than idle ms.
func (g *Group) EachIdleFrom(from proto.StreamID, c *Consumer, idle, now int64, visit func(off uint64, l *Lease) bool) {
	s := g.ScanPending(from, c, idle, now)
	for ch := range s.Chunks() {
		if !s.Visit(ch, visit) {
			return
		}
	}
}

// A PendingScan is Group.EachIdleFrom for a caller that handles one chunk at a time.
type PendingScan struct {
	g         *Group
	from      proto.StreamID
	start     uint64
	owner     *Consumer
	idle, now int64
}

// ScanPending takes the arguments of EachIdleFrom.
func (g *Group) ScanPending(from proto.StreamID, c *Consumer, idle, now int64) PendingScan {
	start := uint64(0)
	if k := g.chunkFor(from); k >= 0 && !g.Topic.Rewound() {
		first := g.Chunks[g.order[k]]
		start = first.Base
		if i := sort.Search(len(first.slots), func(i int) bool { return !proto.Less(first.slots[i].streamID, from) }); i > 0 {
			start = first.offset(&first.slots[i-1])
		}
	}
	return PendingScan{g, from, start, c, idle, now}
}

// Chunks yields the chunks that may have a selected entry.
func (s *PendingScan) Chunks() iter.Seq[*Chunk] {
	return func(yield func(*Chunk) bool) {
		for c := range s.g.ChunksIn(s.start, order.Endless) {
			selected := c.MayPend(s.now) && (s.owner == nil || c.mayHold(s.owner.num)) && !c.deliveredWithin(s.idle, s.now)
			if selected && !yield(c) {
				return
			}
		}
	}
}

// Visit visits the selected entries of a chunk, and reports whether it has reached its end.
func (s *PendingScan) Visit(c *Chunk, visit func(off uint64, l *Lease) bool) bool {
	return s.g.scanChunk(c, s.start, func(off uint64, l *Lease) bool {
		other := proto.Less(l.streamID, s.from) || s.owner != nil && l.consumer != s.owner.num
		return other || !s.g.isPending(off, l, s.now) || visit(off, l)
	})
}

// leaseTo leases an unacknowledged entry to c with the given delivery time, deadline and count.
func (g *Group) leaseTo(off uint64, l *Lease, c *Consumer, granted, deadline int64, count uint32) {
	if l.Running() {
		g.countInflight(-1)
	}
	if l.state == AckedAhead {
		g.ackedAhead--
	}
	var flags uint8
	if *g.level >= feature.Level6 && c != nil && g.deliveredEarly(off, l) {
		flags = flagEarly
	}
	g.setOwner(off, l, c)
	g.epoch++
	l.epoch = g.epoch
	l.deliveredAt, l.deadline, l.count = granted, deadline, count
	l.exempt = min(l.exempt, count) // XCLAIM RETRYCOUNT may set the count back
	l.state, l.flags, l.routed, l.claims, l.coalesced = Leased, flags, false, 0, false
	g.countInflight(1)
	g.touch(off)
	g.schedule(&g.leaseEnds, order.Timer{At: deadline, Off: off})
}

// put inserts an entry into the unacknowledged set. It must not be there already.
func (g *Group) put(b *block.Block, i uint32) *Lease {
	off, expiry := b.Base+uint64(i), b.Expiry(i)
	if !g.Passed(off, b.Dep(i)) {
		// Record the first delivery, so that the message is not later counted as lost. Only XCLAIM or XNACK with FORCE gets here with a
		// message ahead of the cursors; XREADGROUP records its own deliveries.
		g.received(off)
	}
	l := g.insert(b, i)
	if expiry != order.Never {
		if g.overgrown(len(g.Expiring)) {
			g.rebuild() // drop the stale timers; the new Lease has no state yet, so rebuild adds no timer for it
		}
		g.Expiring.Push(order.Timer{At: expiry, Off: off})
	}
	return l
}

// countAhead recounts the unacknowledged set's entries that no cursor has passed. Expired leases must have been cleaned up.
func (g *Group) countAhead() {
	g.ahead = 0
	for c := range g.ChunksIn(0, order.Endless) {
		if c.Evicted() {
			if n, ok := g.AheadIn(c); ok {
				g.ahead += n
				continue
			}
		}
		g.EachIn(c, 0, order.Endless, func(off uint64, l *Lease) {
			if !g.Passed(off, l.dep) {
				g.ahead++
			}
		})
	}
}

// drop removes an acknowledged or deleted entry from the unacknowledged set. One that was delivered
// ahead of the cursor, or that a seek has yet to replay, stays there, marked as acknowledged.
func (g *Group) drop(off uint64, l *Lease) {
	if g.deliveredEarly(off, l) || g.awaitsSeek(off) && !g.Passed(off, l.dep) {
		g.ackAhead(off, l)
		return
	}
	g.remove(off, l)
}

// DropRemoved counts a pending entry as lost after its message was removed from the topic, and ends it as Group.drop does.
func (g *Group) DropRemoved(off uint64, l *Lease) {
	if !l.Cancelled() {
		g.Lose(proto.LostRemoved, 1)
	}
	g.drop(off, l)
}

// UnackedLimit returns the group's current limit on live leases or, below feature level 3, on unacknowledged messages. The limit is lower
// while the whole shard is at its limit.
func (gs *Set) UnackedLimit(g *Group) int {
	if gs.Limit.Full {
		return min(gs.Limit.Allowance, gs.groupLimit(g))
	}
	return gs.groupLimit(g)
}

// groupLimit returns the group's own limit on live leases or, below feature level 3, on unacknowledged messages. It does not depend on
// other groups.
func (gs *Set) groupLimit(g *Group) int {
	if g.valkey {
		return gs.ValkeyMax
	}
	return gs.UnackedMax
}

// Lag returns the number of entries not yet delivered to the group, or -1 if that is unknown.
func (gs *Set) Lag(g *Group, s topic.StreamShape) int64 {
	t := g.Topic
	switch {
	case t.Added() == 0 || s.Length == 0:
		return 0
	case proto.Less(g.lastID, s.First) && proto.Less(t.MaxDeleted(), s.First):
		return int64(s.Length)
	case g.entriesRead >= 0 && !t.HasDeletedAfter(s.First, g.lastID, s.Length):
		return int64(t.Added()) - g.entriesRead
	}
	if n := t.EntriesAddedUpTo(g.lastID, s.First, s.Length); n >= 0 {
		return int64(t.Added()) - n
	}
	return -1
}

// NoConsumer is the consumer number for pending entries that were released or whose HTTP lease expired.
const NoConsumer = math.MaxUint32

// Claimable reports whether XCLAIM or XAUTOCLAIM may take a pending entry, given minIdle. A released entry has no owner and always counts
// as idle long enough.
func (gs *Set) Claimable(l *Lease, minIdle, now int64) bool {
	if gs.Store.Level >= feature.Level2 && l.releasedAndDue(now) {
		return true
	}
	return !l.HeldByHTTP(now) && l.IdleAt(now) >= minIdle
}

// pendingDeadline returns when an entry delivered now becomes due for redelivery: never, unless the group has a visibility timeout.
func (g *Group) pendingDeadline(now int64) int64 {
	if v := g.Settings.Visibility.Milliseconds(); v > 0 {
		return now + v
	}
	return order.Never
}

// RaiseVersion increments the version by which scripts detect a change to the group. Call it before every command that may change it.
func (g *Group) RaiseVersion() {
	if *g.level >= feature.Level4 && g.fork == nil {
		g.version++
		g.dirty = true
	}
}
