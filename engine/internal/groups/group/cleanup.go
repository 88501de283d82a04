package group

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/groups/unacked"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// Cleanup is the part of a group that continues a command which changes more of the unacknowledged set than one step
// should. The command moves the cursors or replaces the settings at once, and each log entry then visits some chunks.
// Until the end, the messages that are left can be settled and expire, but the group delivers nothing, and no cursor
// passes them.
type Cleanup struct {
	g    *Group
	work *cleanupWork // nil unless a command has left some
}

// cleanupWork is replicated.
type cleanupWork struct {
	// The chunks in [low, high) are left.
	low, high uint64
	// epoch is the group's at the start. Messages with a later one stay.
	epoch uint64

	// seeks is set for a seek to offset to, and backwards if keptBySeek applies.
	seeks, backwards bool
	to               uint64
	restored         restoration
	// trimmed is set once the topic has been trimmed during the cleanup.
	trimmed bool
	// loweredAt is when a limit on deliveries was lowered, or 0.
	loweredAt int64
	// dropped selects the messages to drop below offset to, which have been trimmed.
	dropped TrimmedRefs
}

// A restoration selects set-aside messages by the offset from which their deployment is restored, which may be
// order.Endless.
type restoration struct {
	from map[uint64]uint64
	// others selects all messages of the deployments that from lacks.
	others bool
}

func (r restoration) start(dep uint64) uint64 {
	if from, listed := r.from[dep]; listed || r.others {
		return from
	}
	return order.Endless
}

func (r restoration) union(o restoration) restoration {
	both := restoration{map[uint64]uint64{}, r.others || o.others}
	for _, dep := range slices.AppendSeq(order.SortedKeys(r.from), maps.Keys(o.from)) {
		both.from[dep] = min(r.start(dep), o.start(dep))
	}
	return both
}

// stepSize is the number of messages that one step changes.
func (gs *Set) stepSize() int { return max(gs.Store.ScanLimit()/4, 1) }

// needsSteps reports whether a change of up to n messages needs a cleanup. The group must be folded.
func (c *Cleanup) needsSteps(n int) bool {
	s := &c.g.Unacked
	return c.g.Rules().WorksInSteps && n > 0 &&
		min(s.Len(), n*int(s.ChunkSize()))+unacked.ChunkCost*min(n, s.ChunkCount()) > c.g.set.stepSize()
}

// MayBegin reports whether a command could begin a cleanup, judged by this node's folding.
func (c *Cleanup) MayBegin() bool { return c.needsSteps(c.g.Unacked.Held()) }

// Active reports whether a seek, a restore, a trim or a lower limit on deliveries has yet to reach some messages.
func (c *Cleanup) Active() bool { return c.work != nil }

// begin returns the work of the current command. That of an earlier command must be finished.
func (c *Cleanup) begin() *cleanupWork {
	if g := c.g; c.work == nil {
		c.work, g.dirty = &cleanupWork{high: g.Topic.Next(), epoch: g.Leases.epoch}, true
		g.set.cleaning.put(g, true)
		g.set.Large.Weigh(g)
	}
	return c.work
}

func (c *Cleanup) drop() {
	c.work = nil
	c.g.set.cleaning.put(c.g, false)
}

func (c *Cleanup) noteTrim() {
	if c.work != nil {
		c.work.trimmed = true
	}
}

// reopens reports whether a cleanup is making messages undelivered.
func (c *Cleanup) reopens() bool {
	return c.work != nil && (c.work.seeks || c.work.restored.from != nil)
}

// awaitsSeek reports whether a seek has yet to replay or skip the pending message at off.
func (c *Cleanup) awaitsSeek(off uint64) bool {
	w := c.work
	return w != nil && w.seeks && w.low <= off && off < w.high && (off >= w.to || !w.backwards)
}

// awaitsRemoval reports whether the cleanup will remove a live message from the unacknowledged set. v must be a view.
func (c *Cleanup) awaitsRemoval(off uint64, v *life.Message) bool {
	w := c.work
	if w == nil || v.Epoch() > w.epoch || v.DeadLetter() {
		return false
	}
	return c.awaitsSeek(off) || v.State() == life.Finished && w.low <= off && off < w.high && off >= w.restored.start(v.Dep())
}

// awaitsLimit reports whether only the cleanup applies the limit on deliveries to a lease: it ended before the limit
// was lowered, or a seek has superseded it.
func (c *Cleanup) awaitsLimit(off uint64, m *life.Message) bool {
	return c.work != nil && c.work.loweredAt != 0 && m.Deadline() <= c.work.loweredAt || c.awaitsSeek(off)
}

// ContinueCleanups does one log entry's step. The groups take turns.
func (gs *Set) ContinueCleanups() {
	if g := gs.cleaning.turn(gs.Store.Index); g != nil {
		g.Cleanup.run(gs.stepSize())
	}
}

// Finish does all remaining steps, for a command that depends on them and cannot wait. It invalidates every
// *life.Message.
func (c *Cleanup) Finish() {
	if c.work != nil {
		c.run(math.MaxInt)
	}
}

// run charges its budget for the evicted chunks that it skips too, so that every replica stops at the same one.
func (c *Cleanup) run(budget int) {
	g := c.g
	g.Fold()
	if c.reopens() {
		g.Audit().WriteOff(0, proto.NotLost) // a reopened message would hide the later ones that have expired
	}
	g.RaiseVersion()
	g.dirty = true
	for budget > 0 {
		chunk := c.takeChunk()
		if chunk == nil {
			c.end()
			return
		}
		budget -= chunk.Len() + unacked.ChunkCost
		if !chunk.Evicted() || c.concerns(chunk) {
			chunk.Each(c.visit)
		}
	}
}

// takeChunk returns the next chunk to visit, or nil. Messages become undelivered from the newest to the oldest: parking
// is scheduled only at the end, so those that are about to expire stay in the set, from which they are parked.
func (c *Cleanup) takeChunk() *unacked.Chunk {
	w := c.work
	switch first, last := c.g.Unacked.Outermost(w.low, w.high); {
	case first == nil:
		return nil
	case w.loweredAt != 0 && !w.seeks || first.End() <= w.to:
		w.low = first.End()
		return first
	default:
		w.high = last.Base()
		return last
	}
}

// concerns reports whether visit may change a message of an evicted chunk.
func (c *Cleanup) concerns(chunk *unacked.Chunk) bool {
	w, s := c.work, chunk.Summary()
	removes := func(k unacked.Class) bool {
		return w.seeks && k.Kind != life.KindDeadLetter || w.dropped.has(k.Kind, k.Consumer) ||
			k.Kind == life.KindFinished && w.restored.start(k.Dep) != order.Endless
	}
	return chunk.Has(removes) || w.loweredAt != 0 && max(s.UsedByLapsed, s.UsedByReleased) >= c.g.Policies.fewest
}

func (c *Cleanup) visit(off uint64, m *life.Message) {
	g, w := c.g, c.work
	switch {
	case off < w.to && w.dropped.has(m.Kind(), m.Consumer()):
		g.Leases.Remove(off, m, proto.LostRemoved)
	case m.Epoch() > w.epoch || m.DeadLetter():
	case m.State() == life.Finished:
		if w.seeks || off >= w.restored.start(m.Dep()) {
			c.reopen(off, m)
		}
	case w.seeks:
		switch removed := g.Topic.Removed(off); {
		case !removed && off >= w.to && !g.Audit().outlivesMessage(off, m):
			c.reopen(off, m)
		case removed || !w.backwards:
			g.Leases.Remove(off, m, proto.LostSkipped)
		case off >= w.to || w.loweredAt != 0:
			g.DeadLetters.applyLimit(off, m)
		}
	case w.loweredAt != 0:
		g.DeadLetters.applyLimit(off, m)
	}
}

// reopen removes a message from the set, and its credit from the ledger if that makes it undelivered.
func (c *Cleanup) reopen(off uint64, m *life.Message) {
	g := c.g
	undelivered := !g.Cursors.Passed(off, m.Dep()) && !g.Topic.Removed(off) && !g.Audit().outlivesMessage(off, m)
	g.Leases.Remove(off, m, proto.NotLost)
	// A missing credit was used up by Ledger.Close for an undelivered message, whose loss is therefore still uncounted.
	switch {
	case !undelivered || g.Losses.Ledger.Unmark(off):
	case c.work.trimmed:
		g.Losses.Add(proto.LostRemoved, 1)
	default:
		g.Losses.Add(proto.LostExpired, 1)
	}
}

func (c *Cleanup) end() {
	g, reopened := c.g, c.reopens()
	c.drop()
	if reopened {
		g.cursorsWereSet()
		g.Audit().abandon(0, proto.NotLost) // makes the ledger exact if few messages are live
		g.set.Parking.reread(g)
		if len(g.Deployments.roster.foreign) > 0 {
			g.Deployments.scheduleSweep(g.Cursors.Next())
		}
	}
	g.set.Topics.ScheduleDrop(g.Topic)
	g.Polls.Recheck()
}

// removeAside removes the finished messages by which the group has set some aside.
func (c *Cleanup) removeAside(r restoration) {
	g := c.g
	g.Unacked.AssertFolded()
	if c.needsSteps(g.Unacked.Finished()) {
		w := c.begin()
		w.restored = w.restored.union(r)
		return
	}
	removal{to: order.Endless, lost: proto.NotLost,
		wanted: func(kind life.Kind, _ uint32) bool { return kind == life.KindFinished },
		except: func(off uint64, m *life.Message) bool { return off < r.start(m.Dep()) }}.run(g)
}

func (w *cleanupWork) append(b []byte) []byte {
	b = append(b, proto.Flags(w.seeks, w.backwards, w.restored.from != nil, w.restored.others, w.trimmed,
		w.dropped.Pending, w.dropped.DeadLetters))
	for _, v := range []uint64{w.low, w.high, w.epoch, w.to, uint64(w.loweredAt), uint64(len(w.restored.from))} {
		b = binary.AppendUvarint(b, v)
	}
	for _, dep := range order.SortedKeys(w.restored.from) {
		b = binary.AppendUvarint(binary.LittleEndian.AppendUint64(b, dep), w.restored.from[dep])
	}
	return b
}

func parseCleanupWork(r *proto.Reader) *cleanupWork {
	f := r.Flags(7)
	w := &cleanupWork{seeks: f&1 != 0, backwards: f&2 != 0, trimmed: f&16 != 0, dropped: TrimmedRefs{f&32 != 0, f&64 != 0},
		low: r.Uvarint(), high: r.Uvarint(), epoch: r.Uvarint(), to: r.Uvarint(), loweredAt: int64(r.UpTo(1 << 61))}
	restored := restoration{map[uint64]uint64{}, f&8 != 0}
	for range r.Count(9) {
		dep := r.Uint64()
		restored.from[dep] = r.Uvarint()
	}
	if f&4 != 0 {
		w.restored = restored
	}
	return w
}
