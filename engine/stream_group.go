package engine

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sort"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/feature"
)

// streamGroup is the Valkey-specific state of a group. The pending entries list is the group's
// unacknowledged set, in which HTTP leases belong to consumer 0.
type streamGroup struct {
	// valkey is set for groups created by XGROUP CREATE, which may have more unacknowledged
	// entries.
	valkey bool
	// entriesRead counts the entries read, -1 while that is not known.
	entriesRead int64
	// version counts the commands that may have changed the group, from feature level 4 on. It guards the effects of scripts.
	version uint64

	consumers     map[string]*consumer
	byNum         map[uint32]*consumer
	consumerCount uint32 // the last number given to a consumer
	goneConsumers []uint32

	order   []uint64 // keys of the chunks, sorted
	settled int      // entries acknowledged ahead of the cursor: in the set, but not pending
}

// consumer is a named consumer. Times are wall-clock ms; active is -1 until its first delivery.
type consumer struct {
	name          string
	num           uint32
	seen, active  int64
	pending       int
	dirty, stored bool
	// polled is the wall time of the last empty poll that this node answered without a log entry. It is not replicated.
	polled int64
}

// Flags of a group's row.
const (
	groupValkey = 1 << iota
	groupVersioned
	groupFlags = iota
)

func (s *streamGroup) append(b []byte) []byte {
	b = append(b, proto.Bit(s.valkey, groupValkey)|proto.Bit(s.version > 0, groupVersioned))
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

func (c *consumer) appendRow(b []byte) []byte {
	b = append(b, store.RowVersion)
	b = codec.AppendBytes(b, c.name)
	b = codec.AppendVarint(b, c.seen)
	return codec.AppendVarint(b, c.active)
}

func parseConsumer(num uint32, row []byte) (*consumer, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowConsumer, v)
	}
	c := &consumer{num: num, name: r.Text(), seen: r.Varint(), active: r.Varint(), stored: true}
	return c, r.Err()
}

func (g *group) addConsumer(c *consumer) {
	if g.consumers == nil {
		g.consumers, g.byNum = make(map[string]*consumer), make(map[uint32]*consumer)
	}
	g.consumers[c.name], g.byNum[c.num] = c, c
}

func (gs *groupState) loadConsumer(key, v []byte) error {
	tinc, _ := store.KeyPart(key, 0)
	ginc, _ := store.KeyPart(key, 1)
	num, _ := store.KeyPart(key, 2)
	t := gs.Topics.ByInc[tinc]
	if t == nil || groupsOf(t).byInc[ginc] == nil {
		return fmt.Errorf("consumer of unknown group %d: %w", ginc, proto.ErrMalformed)
	}
	c, err := parseConsumer(uint32(num), v)
	if err != nil {
		return err
	}
	groupsOf(t).byInc[ginc].addConsumer(c)
	return nil
}

// encodeConsumers puts the changed consumers of a group into a checkpoint.
func (gs *groupState) encodeConsumers(batch *pebble.Batch, g *group) {
	for _, num := range g.goneConsumers {
		_ = batch.Delete(gs.Key(store.RowConsumer, g.topic.Inc, g.inc, uint64(num)), nil) // writes to an in-memory batch cannot fail
	}
	g.goneConsumers = nil
	for _, num := range g.consumerNumbers() {
		if c := g.byNum[num]; c.dirty {
			c.dirty, c.stored = false, true
			gs.Put(batch, c.appendRow(gs.RowBuf[:0]), store.RowConsumer, g.topic.Inc, g.inc, uint64(num))
		}
	}
}

func (g *group) consumerNumbers() []uint32 {
	if len(g.byNum) == 0 {
		return nil
	}
	out := make([]uint32, 0, len(g.byNum))
	for num := range g.byNum {
		out = append(out, num)
	}
	slices.Sort(out)
	return out
}

// appendConsumers appends all consumers in their canonical form.
func (g *group) appendConsumers(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(g.byNum)))
	for _, num := range g.consumerNumbers() {
		b = binary.AppendUvarint(b, uint64(num))
		b = g.byNum[num].appendRow(b)
	}
	return b
}

// consumerNamed returns the consumer, creating it if needed, and updates its last-seen time.
func (g *group) consumerNamed(name string, wall int64) (c *consumer, isNew bool) {
	c = g.consumers[name]
	if c == nil {
		g.consumerCount++
		c = &consumer{name: name, num: g.consumerCount, active: -1}
		g.addConsumer(c)
		isNew = true
	}
	if c.seen != wall || isNew {
		c.seen, c.dirty, g.dirty = wall, true, true
	}
	return c, isNew
}

// own makes c the owner of an unacknowledged entry. nil means the HTTP consumer.
func (g *group) own(off uint64, l *lease, c *consumer) {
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
func (g *group) pendingCount() int { return g.live - g.settled - g.parkedCount }

// pends reports whether an entry of the unacknowledged set is pending at now.
func (g *group) pends(l *lease, now int64) bool {
	pending := (l.state == leased || l.state == released) && l.expiry > now && !g.spent(l, now)
	if pending {
		g.observe(l)
	}
	return pending
}

// heldByHTTP reports whether the entry has an unexpired HTTP lease.
func (l *lease) heldByHTTP(now int64) bool {
	return l.consumer == 0 && l.state == leased && l.deadline > now
}

// idleAt returns the time since the last delivery. It is 0 if now is earlier, as in a script that
// started before the delivery.
func (l *lease) idleAt(now int64) int64 { return max(now-l.granted, 0) }

// givenBack reports whether the entry was released and its redelivery delay has passed.
func (l *lease) givenBack(now int64) bool { return l.state == released && l.deadline <= now }

// nobodys reports whether a pending entry has no owner: it was released, or its HTTP lease expired.
func (l *lease) nobodys(now int64) bool { return l.consumer == 0 && !l.heldByHTTP(now) }

// passedOver reports whether XREADGROUP skips this entry when it finds it ahead of the cursor.
func (l *lease) passedOver(now int64) bool {
	return l.state == settledAhead || l.state == parked || l.heldByHTTP(now)
}

// findID returns the pending entry with that ID, nil if there is none.
func (g *group) findID(id proto.StreamID, now int64) (uint64, *lease) {
	return g.findWith(id, func(_ uint64, l *lease) bool { return g.pends(l, now) })
}

// chunkFor returns the index in g.order of the last chunk that starts at or before id, or -1. It
// assumes that IDs increase with offsets.
func (g *group) chunkFor(id proto.StreamID) int {
	return sort.Search(len(g.order), func(i int) bool { return proto.Less(id, g.chunks[g.order[i]].firstID()) }) - 1
}

// findWith returns the entry of the unacknowledged set that has this ID and satisfies wanted, or
// nil. It invalidates every other *lease.
func (g *group) findWith(id proto.StreamID, wanted func(off uint64, l *lease) bool) (uint64, *lease) {
	g.pager.trimInApply()
	// If IDs are out of order, the result of a binary search depends on which chunks are evicted.
	if k := g.chunkFor(id); k >= 0 && (!g.topic.Rewound || *g.level < feature.Level3) {
		if c := g.chunks[g.order[k]]; !c.evicted() || c.covers(id) {
			s := g.pager.open(c).slots
			i := sort.Search(len(s), func(i int) bool { return !proto.Less(s[i].stream, id) })
			for ; i < len(s) && s[i].stream == id; i++ {
				if off := c.offset(&s[i]); s[i].state != slotFree && wanted(off, &s[i]) {
					return off, &s[i]
				}
			}
		}
	}
	if !g.topic.Rewound {
		return 0, nil
	}
	return g.searchAll(id, wanted)
}

// searchAll is findWith by linear scan, for a topic whose IDs may be out of order.
func (g *group) searchAll(id proto.StreamID, wanted func(off uint64, l *lease) bool) (at uint64, found *lease) {
	for c := range g.chunksIn(0, order.Endless) {
		if c.covers(id) && !g.scanChunk(c, 0, func(off uint64, l *lease) bool {
			if l.stream == id && wanted(off, l) {
				at, found = off, l
			}
			return found == nil
		}) {
			break
		}
	}
	return at, found
}

// eachFrom visits the pending entries with IDs not below from in order, those of one consumer if c is not nil, until
// visit returns false. visit may remove the entry it is given, and no other.
func (g *group) eachFrom(from proto.StreamID, c *consumer, now int64, visit func(off uint64, l *lease) bool) {
	start := uint64(0)
	if k := g.chunkFor(from); k >= 0 && !g.topic.Rewound {
		first := g.chunks[g.order[k]]
		start = first.base
		if i := sort.Search(len(first.slots), func(i int) bool { return !proto.Less(first.slots[i].stream, from) }); i > 0 {
			start = first.offset(&first.slots[i-1])
		}
	}
	for ch := range g.chunksIn(start, order.Endless) {
		if !ch.mayPend(now) || c != nil && !ch.mayHold(c.num) {
			continue
		}
		if !g.scanChunk(ch, start, func(off uint64, l *lease) bool {
			return proto.Less(l.stream, from) || c != nil && l.consumer != c.num || !g.pends(l, now) || visit(off, l)
		}) {
			return
		}
	}
}

// take leases an unacknowledged entry to c with the given delivery time, deadline and count.
func (g *group) take(off uint64, l *lease, c *consumer, granted, deadline int64, count uint32) {
	if l.running() {
		g.countInflight(-1)
	}
	if l.state == settledAhead {
		g.settled--
	}
	g.own(off, l, c)
	g.epoch++
	l.epoch = g.epoch
	l.granted, l.deadline, l.count = granted, deadline, count
	l.base = min(l.base, count) // XCLAIM RETRYCOUNT may set the count back
	l.state, l.flags, l.routed, l.claims, l.coalesced = leased, 0, false, 0, false
	g.countInflight(1)
	g.touch(off)
	g.schedule(&g.leaseEnds, order.Timer{At: deadline, Off: off})
}

// put inserts an entry into the unacknowledged set. It must not be there already.
func (g *group) put(off, dep uint64, stream proto.StreamID, expiry int64) *lease {
	if !g.passed(off, dep) {
		g.received(off) // XCLAIM or XNACK with FORCE; a read records its messages itself
	}
	l := g.insert(off, dep, stream)
	l.expiry = expiry
	if expiry != order.Never {
		if g.overgrown(len(g.expiring)) {
			g.rebuild() // the new entry has no state yet, so rebuild adds no timer for it
		}
		g.expiring.Push(order.Timer{At: expiry, Off: off})
	}
	return l
}

// countAhead recounts the unacknowledged set's entries that no cursor has passed. Expired leases
// must have been cleaned up.
func (g *group) countAhead() {
	g.ahead = 0
	for c := range g.chunksIn(0, order.Endless) {
		if c.evicted() {
			if n, ok := g.aheadIn(c); ok {
				g.ahead += n
				continue
			}
		}
		g.eachIn(c, 0, order.Endless, func(off uint64, l *lease) {
			if !g.passed(off, l.dep) {
				g.ahead++
			}
		})
	}
}

// rewind moves the cursor back.
func (g *group) rewind(next uint64) {
	g.next = next
	g.reopen()
	g.countAhead()
	g.rebuild()
	g.cur = nil
	g.dirty = true
}

// drop removes an acknowledged or deleted entry from the unacknowledged set. An entry received by
// ID over HTTP ahead of the cursor stays there, marked as acknowledged. One that a Valkey command
// left pending ahead of the cursor (XCLAIM FORCE, a backward XGROUP SETID) is delivered again by
// ">", as on Valkey.
func (g *group) drop(off uint64, l *lease) {
	if !g.passed(off, l.dep) && l.consumer == 0 {
		g.settleAhead(off, l)
		return
	}
	g.remove(off, l)
}

// dropRemoved is drop for a pending entry whose message was removed from the topic.
func (g *group) dropRemoved(off uint64, l *lease) {
	g.lose(proto.LostRemoved, 1)
	g.drop(off, l)
}

// unsettledLimit returns the current limit on group.counted, which is lower while crowd.full is
// set.
func (gs *groupState) unsettledLimit(g *group) int {
	if gs.crowd.full {
		return min(gs.crowd.always, gs.groupLimit(g))
	}
	return gs.groupLimit(g)
}

// groupLimit returns the limit on group.counted that applies regardless of other groups.
func (gs *groupState) groupLimit(g *group) int {
	if g.valkey {
		return gs.valkeyMax
	}
	return gs.unsettledMax
}

// countRead updates a group's entries-read when it delivers id, which is above its position. It
// computes the stream's length only when id is the first entry, because that takes a full scan if
// entries expire out of order.
func (gs *groupState) countRead(g *group, id, first proto.StreamID) error {
	t, length := g.topic, uint64(1)
	switch {
	case g.entriesRead >= 0 && !proto.Less(g.pos, first) && !t.HasDeletedAfter(first, g.pos, length):
		g.entriesRead++
		return nil
	case t.Added == 0:
		return nil
	case !proto.Less(first, id):
		var err error
		if length, err = gs.Topics.Length(t, gs.Stamp.Cluster); err != nil {
			return err
		}
	}
	g.entriesRead = t.EntriesAddedUpTo(id, first, length)
	return nil
}

// lag returns the number of entries not yet delivered to the group, or -1 if that is unknown.
func (gs *groupState) lag(g *group, s topic.StreamShape) int64 {
	t := g.topic
	switch {
	case t.Added == 0 || s.Length == 0:
		return 0
	case proto.Less(g.pos, s.First) && proto.Less(t.MaxDeleted, s.First):
		return int64(s.Length)
	case g.entriesRead >= 0 && !t.HasDeletedAfter(s.First, g.pos, s.Length):
		return int64(t.Added) - g.entriesRead
	}
	if n := t.EntriesAddedUpTo(g.pos, s.First, s.Length); n >= 0 {
		return int64(t.Added) - n
	}
	return -1
}

// setPosition moves a group's cursor to just after id.
//
// Expired leases are cleaned up first, against the old cursor, so that the result does not depend
// on when a replica does its lazy cleanup. Skipped entries are counted as lost unless the group was
// just created.
func (gs *groupState) setPosition(g *group, id proto.StreamID, created bool) error {
	gs.fold(g)
	next, err := gs.Topics.OffsetAfterID(g.topic, id)
	if err != nil {
		return err
	}
	if !created {
		gs.audit(g).abandon(next, proto.LostSkipped)
	}
	g.pos, g.keys = id, nil
	if next < g.next {
		g.rewind(next)
	} else {
		g.advance(next)
		for dep, p := range g.parts {
			g.pass(dep, p, next)
			for i := range p.open {
				if s := &p.open[i]; proto.Less(s.after, id) {
					s.after = id
				}
			}
		}
	}
	gs.audit(g).open()
	g.dirty = true
	return nil
}
