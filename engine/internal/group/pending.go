package group

import (
	"encoding/binary"
	"fmt"
	"math"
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

// streamGroup is the Valkey-specific state of a group. The pending entries list is the group's unacknowledged set, in which HTTP leases
// belong to consumer 0.
type streamGroup struct {
	// Valkey is set for groups created by XGROUP CREATE, which may have more unacknowledged entries.
	Valkey bool
	// EntriesRead counts the entries read, -1 while that is not known.
	EntriesRead int64
	// Version counts the commands that may have changed the group, from feature level 4 on. A script's writes are committed only if the
	// groups that it used still have the versions that it saw.
	Version uint64

	Consumers     map[string]*Consumer
	byNum         map[uint32]*Consumer
	consumerCount uint32 // the last numeric ID assigned to a consumer
	goneConsumers []uint32

	order   []uint64 // keys of the chunks, sorted
	Settled int      // number of messages acknowledged before the cursor reached them; they stay in the unacknowledged set but are not pending
}

// Consumer is a named consumer. Times are wall-clock ms; active is -1 until its first delivery.
type Consumer struct {
	name          string
	Num           uint32
	Seen, active  int64
	Pending       int
	dirty, stored bool
	// Polled is the wall time of the last empty poll that this node answered without a log entry. It is not replicated.
	Polled int64
}

// Flags of a group's row.
const (
	groupValkey = 1 << iota
	groupVersioned
	groupFlags = iota
)

func (s *streamGroup) append(b []byte) []byte {
	b = append(b, proto.Flags(s.Valkey, s.Version > 0))
	if s.Version > 0 {
		b = binary.AppendUvarint(b, s.Version)
	}
	b = codec.AppendVarint(b, s.EntriesRead)
	return binary.AppendUvarint(b, uint64(s.consumerCount))
}

func parseStreamGroup(r *proto.Reader) streamGroup {
	f := r.Flags(groupFlags)
	var version uint64
	if f&groupVersioned != 0 {
		version = r.Uvarint()
	}
	return streamGroup{Valkey: f&groupValkey != 0, Version: version, EntriesRead: r.Varint(), consumerCount: uint32(r.UpTo(1<<32 - 1))}
}

func (c *Consumer) appendRow(b []byte) []byte {
	b = append(b, store.RowVersion)
	b = codec.AppendBytes(b, c.name)
	b = codec.AppendVarint(b, c.Seen)
	return codec.AppendVarint(b, c.active)
}

func parseConsumer(num uint32, row []byte) (*Consumer, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowConsumer, v)
	}
	c := &Consumer{Num: num, name: r.Text(), Seen: r.Varint(), active: r.Varint(), stored: true}
	return c, r.Err()
}

func (g *Group) addConsumer(c *Consumer) {
	if g.Consumers == nil {
		g.Consumers, g.byNum = make(map[string]*Consumer), make(map[uint32]*Consumer)
	}
	g.Consumers[c.name], g.byNum[c.Num] = c, c
}

func (gs *Set) loadConsumer(key, v []byte) error {
	tinc, _ := store.KeyPart(key, 0)
	ginc, _ := store.KeyPart(key, 1)
	num, _ := store.KeyPart(key, 2)
	t := gs.Topics.ByInc[tinc]
	if t == nil || Of(t).ByInc[ginc] == nil {
		return fmt.Errorf("consumer of unknown group %d: %w", ginc, proto.ErrMalformed)
	}
	c, err := parseConsumer(uint32(num), v)
	if err != nil {
		return err
	}
	Of(t).ByInc[ginc].addConsumer(c)
	return nil
}

func (gs *Set) encodeConsumers(batch *pebble.Batch, g *Group) {
	for _, num := range g.goneConsumers {
		_ = batch.Delete(gs.Key(store.RowConsumer, g.Topic.Inc, g.Inc, uint64(num)), nil) // writes to an in-memory batch cannot fail
	}
	g.goneConsumers = nil
	for _, num := range g.consumerNumbers() {
		if c := g.byNum[num]; c.dirty {
			c.dirty, c.stored = false, true
			gs.Put(batch, c.appendRow(gs.RowBuf[:0]), store.RowConsumer, g.Topic.Inc, g.Inc, uint64(num))
		}
	}
}

func (g *Group) consumerNumbers() []uint32 {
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
func (g *Group) appendConsumers(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(g.byNum)))
	for _, num := range g.consumerNumbers() {
		b = binary.AppendUvarint(b, uint64(num))
		b = g.byNum[num].appendRow(b)
	}
	return b
}

// ConsumerNamed returns the consumer, creating it if needed, and updates its last-seen time.
func (g *Group) ConsumerNamed(name string, wall int64) (c *Consumer, isNew bool) {
	c = g.Consumers[name]
	if c == nil {
		g.consumerCount++
		c = &Consumer{name: name, Num: g.consumerCount, active: -1}
		g.addConsumer(c)
		isNew = true
	}
	if c.Seen != wall || isNew {
		c.Seen, c.dirty, g.Dirty = wall, true, true
	}
	return c, isNew
}

// SetOwner makes c the owner of an unacknowledged message. nil means the HTTP consumer.
func (g *Group) SetOwner(off uint64, l *Lease, c *Consumer) {
	if l.Consumer != 0 {
		g.byNum[l.Consumer].Pending--
	}
	l.Consumer = 0
	if c != nil {
		l.Consumer = c.Num
		c.Pending++
		g.chunk(off).noteConsumer(c.Num)
	}
}

// pendingCount returns the length of the pending list. Expired leases must have been cleaned up.
func (g *Group) pendingCount() int { return g.Live - g.Settled - g.ParkedCount }

// IsPending reports whether XPENDING would list a message at now: it is leased or released, has not expired, and is not due to be
// dead-lettered.
func (g *Group) IsPending(l *Lease, now int64) bool {
	pending := (l.State == Leased || l.State == Released) && l.Expiry > now && !g.spent(l, now)
	if pending {
		g.Observe(l)
	}
	return pending
}

// HeldByHTTP reports whether the entry has an unexpired HTTP lease.
func (l *Lease) HeldByHTTP(now int64) bool {
	return l.Consumer == 0 && l.State == Leased && l.Deadline > now
}

// IdleAt returns the time since the last delivery. It is 0 if now is earlier, as in a script that started before the delivery.
func (l *Lease) IdleAt(now int64) int64 { return max(now-l.Granted, 0) }

func (l *Lease) releasedAndDue(now int64) bool { return l.State == Released && l.Deadline <= now }

// Unowned reports whether a pending entry has no owner: it was released, or its HTTP lease expired.
func (l *Lease) Unowned(now int64) bool { return l.Consumer == 0 && !l.HeldByHTTP(now) }

// SkippedByRead reports whether XREADGROUP ">" skips this message, instead of delivering it again, when the message is in the
// unacknowledged set ahead of the group's cursor.
func (l *Lease) SkippedByRead(now int64) bool {
	return l.State == SettledAhead || l.State == Parked || l.HeldByHTTP(now)
}

// FindID returns the pending entry with that ID, nil if there is none.
func (g *Group) FindID(id proto.StreamID, now int64) (uint64, *Lease) {
	return g.findWith(id, func(_ uint64, l *Lease) bool { return g.IsPending(l, now) })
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
	if k := g.chunkFor(id); k >= 0 && (!g.Topic.Rewound || *g.level < feature.Level3) {
		if c := g.Chunks[g.order[k]]; !c.Evicted() || c.Covers(id) {
			s := g.pager.open(c).Slots
			i := sort.Search(len(s), func(i int) bool { return !proto.Less(s[i].Stream, id) })
			for ; i < len(s) && s[i].Stream == id; i++ {
				if off := c.offset(&s[i]); s[i].State != slotFree && wanted(off, &s[i]) {
					return off, &s[i]
				}
			}
		}
	}
	if !g.Topic.Rewound {
		return 0, nil
	}
	return g.searchAll(id, wanted)
}

// searchAll finds an unacknowledged entry by stream ID with a linear scan, for a topic whose IDs may be out of order.
func (g *Group) searchAll(id proto.StreamID, wanted func(off uint64, l *Lease) bool) (at uint64, found *Lease) {
	for c := range g.ChunksIn(0, order.Endless) {
		if c.Covers(id) && !g.ScanChunk(c, 0, func(off uint64, l *Lease) bool {
			if l.Stream == id && wanted(off, l) {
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
	start := uint64(0)
	if k := g.chunkFor(from); k >= 0 && !g.Topic.Rewound {
		first := g.Chunks[g.order[k]]
		start = first.Base
		if i := sort.Search(len(first.Slots), func(i int) bool { return !proto.Less(first.Slots[i].Stream, from) }); i > 0 {
			start = first.offset(&first.Slots[i-1])
		}
	}
	for ch := range g.ChunksIn(start, order.Endless) {
		if !ch.MayPend(now) || c != nil && !ch.mayHold(c.Num) {
			continue
		}
		if !g.ScanChunk(ch, start, func(off uint64, l *Lease) bool {
			return proto.Less(l.Stream, from) || c != nil && l.Consumer != c.Num || !g.IsPending(l, now) || visit(off, l)
		}) {
			return
		}
	}
}

// Take leases an unacknowledged entry to c with the given delivery time, deadline and count.
func (g *Group) Take(off uint64, l *Lease, c *Consumer, granted, deadline int64, count uint32) {
	if l.Running() {
		g.CountInflight(-1)
	}
	if l.State == SettledAhead {
		g.Settled--
	}
	g.SetOwner(off, l, c)
	g.Epoch++
	l.Epoch = g.Epoch
	l.Granted, l.Deadline, l.Count = granted, deadline, count
	l.Base = min(l.Base, count) // XCLAIM RETRYCOUNT may set the count back
	l.State, l.Flags, l.Routed, l.Claims, l.Coalesced = Leased, 0, false, 0, false
	g.CountInflight(1)
	g.Touch(off)
	g.Schedule(&g.leaseEnds, order.Timer{At: deadline, Off: off})
}

// Put inserts an entry into the unacknowledged set. It must not be there already.
func (g *Group) Put(off, dep uint64, stream proto.StreamID, expiry int64) *Lease {
	if !g.Passed(off, dep) {
		// Record the first delivery, so that the message is not later counted as lost. Only XCLAIM or XNACK with FORCE gets here with a
		// message ahead of the cursors; XREADGROUP records its own deliveries.
		g.Received(off)
	}
	l := g.insert(off, dep, stream)
	l.Expiry = expiry
	if expiry != order.Never {
		if g.overgrown(len(g.Expiring)) {
			g.Rebuild() // drop the stale timers; the new Lease has no state yet, so Rebuild adds no timer for it
		}
		g.Expiring.Push(order.Timer{At: expiry, Off: off})
	}
	return l
}

// CountAhead recounts the unacknowledged set's entries that no cursor has passed. Expired leases must have been cleaned up.
func (g *Group) CountAhead() {
	g.Ahead = 0
	for c := range g.ChunksIn(0, order.Endless) {
		if c.Evicted() {
			if n, ok := g.AheadIn(c); ok {
				g.Ahead += n
				continue
			}
		}
		g.EachIn(c, 0, order.Endless, func(off uint64, l *Lease) {
			if !g.Passed(off, l.Dep) {
				g.Ahead++
			}
		})
	}
}

// rewind moves the cursor back.
func (g *Group) rewind(next uint64) {
	g.Next = next
	g.ResetPartitions()
	g.CountAhead()
	g.Rebuild()
	g.Cur = nil
	g.Dirty = true
}

// Drop removes an acknowledged or deleted entry from the unacknowledged set. An entry received by ID over HTTP ahead of the cursor stays
// there, marked as acknowledged. One that a Valkey command left pending ahead of the cursor (XCLAIM FORCE, a backward XGROUP SETID) is
// delivered again by ">", as on Valkey.
func (g *Group) Drop(off uint64, l *Lease) {
	if !g.Passed(off, l.Dep) && l.Consumer == 0 {
		g.settleAhead(off, l)
		return
	}
	g.Remove(off, l)
}

// DropRemoved counts a pending entry as lost after its message was removed from the topic, and ends it as Group.Drop does.
func (g *Group) DropRemoved(off uint64, l *Lease) {
	g.Lose(proto.LostRemoved, 1)
	g.Drop(off, l)
}

// UnsettledLimit returns the group's current limit on live leases or, below feature level 3, on unacknowledged messages. The limit is lower
// while the whole shard is at its limit.
func (gs *Set) UnsettledLimit(g *Group) int {
	if gs.Limit.Full {
		return min(gs.Limit.Allowance, gs.groupLimit(g))
	}
	return gs.groupLimit(g)
}

// groupLimit returns the group's own limit on live leases or, below feature level 3, on unacknowledged messages. It does not depend on
// other groups.
func (gs *Set) groupLimit(g *Group) int {
	if g.Valkey {
		return gs.ValkeyMax
	}
	return gs.UnsettledMax
}

// CountRead updates the group's entries-read counter (shown by XINFO GROUPS) when it delivers the new stream entry id. It computes the
// stream's length only if id is the stream's first entry, because that takes a full scan if entries expire out of order.
func (gs *Set) CountRead(g *Group, id, first proto.StreamID) error {
	t, length := g.Topic, uint64(1)
	switch {
	case g.EntriesRead >= 0 && !proto.Less(g.Pos, first) && !t.HasDeletedAfter(first, g.Pos, length):
		g.EntriesRead++
		return nil
	case t.Added == 0:
		return nil
	case !proto.Less(first, id):
		var err error
		if length, err = gs.Topics.Length(t, gs.Stamp.Cluster); err != nil {
			return err
		}
	}
	g.EntriesRead = t.EntriesAddedUpTo(id, first, length)
	return nil
}

// Lag returns the number of entries not yet delivered to the group, or -1 if that is unknown.
func (gs *Set) Lag(g *Group, s topic.StreamShape) int64 {
	t := g.Topic
	switch {
	case t.Added == 0 || s.Length == 0:
		return 0
	case proto.Less(g.Pos, s.First) && proto.Less(t.MaxDeleted, s.First):
		return int64(s.Length)
	case g.EntriesRead >= 0 && !t.HasDeletedAfter(s.First, g.Pos, s.Length):
		return int64(t.Added) - g.EntriesRead
	}
	if n := t.EntriesAddedUpTo(g.Pos, s.First, s.Length); n >= 0 {
		return int64(t.Added) - n
	}
	return -1
}

// SetPosition moves a group's cursor to just after id.
//
// Expired leases are cleaned up first, against the old cursor, so that the result does not depend on when a replica does its lazy cleanup.
// Skipped entries are counted as lost unless the group was just created.
func (gs *Set) SetPosition(g *Group, id proto.StreamID, created bool) error {
	gs.Fold(g)
	next, err := gs.Topics.OffsetAfterID(g.Topic, id)
	if err != nil {
		return err
	}
	if !created {
		gs.Audit(g).Abandon(next, proto.LostSkipped)
	}
	g.Pos, g.Keys = id, nil
	if next < g.Next {
		g.rewind(next)
	} else {
		g.Advance(next)
		for dep, p := range g.Parts {
			g.Pass(dep, p, next)
			for i := range p.Open {
				if s := &p.Open[i]; proto.Less(s.after, id) {
					s.after = id
				}
			}
		}
	}
	gs.Audit(g).ResetLedger()
	g.Dirty = true
	return nil
}

// NoConsumer is the consumer number for pending entries that were released or whose HTTP lease expired.
const NoConsumer = math.MaxUint32

// ConsumerInfos describes a group's consumers, sorted by name. The HTTP consumer is included while it holds a lease.
func (gs *Set) ConsumerInfos(g *Group, now int64) []proto.ConsumerInfo {
	counts := g.PendingBy(now)
	wall := gs.Stamp.Wall + now - gs.Stamp.Cluster
	var out []proto.ConsumerInfo
	for _, name := range order.SortedKeys(g.Consumers) {
		c := g.Consumers[name]
		seen := max(c.Seen, c.Polled)
		f := proto.ConsumerInfo{Name: name, Pending: counts[c.Num], SeenAt: seen, ActiveAt: c.active, Idle: max(wall-seen, 0), Inactive: -1}
		if c.active >= 0 {
			f.Inactive = max(wall-c.active, 0)
		}
		out = append(out, f)
	}
	if counts[0] > 0 {
		f := proto.ConsumerInfo{Name: proto.HTTPConsumer, Pending: counts[0], SeenAt: wall, ActiveAt: wall}
		i := sort.Search(len(out), func(i int) bool { return out[i].Name > f.Name })
		out = slices.Insert(out, i, f)
	}
	return out
}

// DeleteConsumer removes a consumer that has nothing pending.
func (g *Group) DeleteConsumer(k *Consumer) {
	delete(g.Consumers, k.name)
	delete(g.byNum, k.Num)
	if k.stored {
		g.goneConsumers = append(g.goneConsumers, k.Num)
	}
	g.Dirty = true
}

// MarkActive records that the consumer received an entry at time wall.
func (c *Consumer) MarkActive(g *Group, wall int64) {
	if c.active != wall {
		c.active, c.dirty, g.Dirty = wall, true, true
	}
}

// Claimable reports whether XCLAIM or XAUTOCLAIM may take a pending entry, given minIdle. A released entry has no owner and always counts
// as idle long enough.
func (gs *Set) Claimable(l *Lease, minIdle, now int64) bool {
	if gs.Level >= feature.Level2 && l.releasedAndDue(now) {
		return true
	}
	return !l.HeldByHTTP(now) && l.IdleAt(now) >= minIdle
}

// PendingDeadline returns when an entry delivered now becomes due for redelivery: never, unless the group has a visibility timeout.
func (g *Group) PendingDeadline(now int64) int64 {
	if v := g.Settings.Visibility.Milliseconds(); v > 0 {
		return now + v
	}
	return order.Never
}

// RaiseVersion increments the version by which scripts detect a change to the group. Call it before every command that may change it.
func (g *Group) RaiseVersion() {
	if *g.level >= feature.Level4 && g.Fork == nil {
		g.Version++
		g.Dirty = true
	}
}
