package engine

import (
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
)

// A keyed group (Ordered, Fair or KeyConcurrency) delivers out of log order. It uses the same state as a receive by ID: a message
// delivered ahead of the cursor has an entry in the unsettled set, which remains after acknowledgement until the cursor passes it. A
// message that waits for its key is simply undelivered, so counts, retention and paging need no special case. indexOf picks the next
// message.

// keyedGroup is a group's state for message keys.
type keyedGroup struct {
	// horizon is the end of the look-ahead window: messages at or above this offset are not yet considered for delivery. It bounds the
	// index's memory and the work of one command.
	horizon uint64
	turns   turns

	// keys and claims are local caches, nil until they are needed.
	keys   *keyChanges
	claims *keyClaims
}

// keyChanges tells a group's key index what has changed since its last update. Dropping it drops the index.
type keyChanges struct {
	changed []uint64 // the offsets whose entries have changed
	deleted bool     // XDEL or XTRIM has removed messages
	index   any      // only package keyed knows its type
}

// byKey reports whether the settings make a group deliver by key.
func byKey(s *proto.GroupSettings) bool { return s.Ordered || s.Fair || s.KeyConcurrency > 0 }

// orders reports whether the messages of a key are delivered in publish order.
func (g *group) orders(key uint64) bool { return key != 0 && g.settings.Ordered }

// keyLimit returns the maximum number of live leases for a key.
func (g *group) keyLimit(key uint64) int {
	switch {
	case g.orders(key):
		return 1
	case key != 0 && g.settings.KeyConcurrency > 0:
		return g.settings.KeyConcurrency
	}
	return math.MaxInt
}

// rekey updates the keyed state after a settings change. The index is kept if the change does not affect ranks, as with a pause.
func (g *group) rekey(old *proto.GroupSettings) {
	s := &g.settings
	if s.Changes(old)&(proto.OnlyOrdered|proto.OnlyFair|proto.OnlyKeyConcurrency|proto.OnlyInitialDelay|proto.OnlyDeployment) != 0 || s.NotBefore != old.NotBefore {
		g.keys = nil
	}
	if !s.Fair {
		g.turns.clear()
	}
	switch {
	case byKey(s) && !byKey(old):
		groupsOf(g.topic).keyed = append(groupsOf(g.topic).keyed, g)
	case !byKey(s) && byKey(old):
		g.unkey()
	}
}

// unkey turns off delivery by key for the group.
func (g *group) unkey() {
	groupsOf(g.topic).keyed = slices.DeleteFunc(groupsOf(g.topic).keyed, func(o *group) bool { return o == g })
	g.resetKeyed()
}

// resetKeyed discards the horizon, index and turns, so that delivery by key restarts at the cursor.
func (g *group) resetKeyed() {
	g.horizon, g.keys = 0, nil
	g.turns.clear()
}

// nearestCursor returns the offset below which the group's cursors have passed everything.
func (g *group) nearestCursor() uint64 {
	low := g.next
	for _, p := range g.parts {
		if len(p.open) > 0 {
			low = min(low, p.open[0].from)
		}
	}
	return low
}

// lookAheadRoom returns how many more messages fit in the group's look-ahead window. The quick count of messages already in it
// includes expired and removed ones. If it leaves no room and exact is set, they are counted exactly, which scans the unsettled set.
func lookAheadRoom(ts *topic.Set, g *group, exact bool) int {
	from := min(g.furthestCursor(), g.horizon)
	most := ts.Config.LookAhead - (g.unsettled() - g.settled)
	room := most - max(int(g.horizon-from)-g.ahead, 0)
	if room > 0 || !exact {
		return room
	}
	undelivered := func(from uint64) (n uint64) {
		b, i, err := ts.FirstLive(g.topic, nil, from, ts.Stamp.Cluster, false)
		if b != nil {
			n, err = undeliveredFrom(ts, g, b.Base+uint64(i), ts.Stamp.Cluster)
		}
		store.MustRead(err)
		return n
	}
	all, beyond := undelivered(from), undelivered(g.horizon)
	return most - int(all-min(beyond, all))
}

// lookAhead moves a keyed group's horizon towards the end of the log, and returns its index. Only Apply may call it.
func lookAhead(gs *groupState, g *group, exact bool) *keyIndex {
	x := indexOf(gs, g)
	if end := g.topic.Next; g.horizon < end {
		if room := lookAheadRoom(gs.Topics, g, exact); room > 0 {
			g.horizon, g.dirty = x.enqueue(max(g.horizon, g.nearestCursor()), end, room, lookAheadWork*gs.ScanLimit()), true
			x.update()
		}
	}
	return x
}

// lookAheadWork times scanLimit bounds the work of one lookAhead. That is about a million messages if they have few keys.
const lookAheadWork = 16

// noticePublish lets the keyed groups of a topic index its new messages while their block is in memory.
func noticePublish(gs *groupState, t *topic.Topic) {
	for _, g := range groupsOf(t).keyed {
		lookAhead(gs, g, false)
	}
}

// deletedFrom tells the keyed groups of a topic that XDEL or XTRIM removes messages, which may unblock keys.
func (gs *groupState) deletedFrom(t *topic.Topic) {
	for _, g := range groupsOf(t).keyed {
		if g.keys != nil {
			g.keys.deleted = true
		}
		gs.recheckWaiters(g)
	}
}

// receiveKeyed leases the next messages of a keyed group, both new ones and retries.
func receiveKeyed(gs *groupState, g *group, v *proto.ReceiveView, ds []proto.Delivery, room int, bytes *proto.ReplyBudget) ([]proto.Delivery, error) {
	now, dep := gs.Stamp.Cluster, gs.Topics.DeploymentOf(v.Deployment)
	x := lookAhead(gs, g, false)
	if g.horizon < g.topic.Next && x.nextAt(dep) > now && lookAheadRoom(gs.Topics, g, false) <= 0 {
		lookAhead(gs, g, true)
	}
	for oneLast := false; len(ds) < room && gs.hasRoom(g); {
		q := x.first(dep)
		if q == nil || q.next.at > now {
			break
		}
		off := q.next.off
		if !q.retry {
			b, i := x.firstQueued(q)
			if !bytes.Charge(b.SizeOf(i), !bytes.NonEmpty) {
				break
			}
			q.backlog = q.backlog[1:]
			x.pending[off] = pendingEntry{queue: q, kind: kindSettled} // saves a lookup in reconcile
			g.entriesRead = -1
			ds = gs.deliverNew(ds, g, b, i, v.Visibility)
		} else if l := g.find(off); g.topic.Removed(off) {
			g.forfeit(off, l, proto.LostRemoved)
			continue
		} else {
			var granted bool
			if ds, granted = gs.deliverAgain(ds, g, v, x.pendingBlock(off), off, l, bytes, &oneLast); !granted {
				break
			}
		}
		if g.settings.Fair {
			x.takeTurn(q.key)
		}
	}
	return ds, passKeyed(gs, g)
}

// passKeyed advances a keyed group's cursors over the messages that it has delivered.
func passKeyed(gs *groupState, g *group) error {
	now := gs.Stamp.Cluster
	for left := gs.ScanLimit(); left > 0; gs.pager.trim() {
		b, from, err := atCursor(gs.Topics, g, now)
		if err != nil {
			return err
		}
		if b == nil {
			break
		}
		i := from
		for ; i < b.Count; i++ {
			off := b.Base + uint64(i)
			if l := g.find(off); l != nil && l.consumer != 0 || l == nil && proto.Less(g.pos, b.StreamOf(i)) || g.topic.Removed(off) {
				break
			}
			g.skip(b, i, now)
		}
		if i == from {
			break
		}
		g.advanceIn(b, i)
		left -= int(i - from)
	}
	if len(g.parts) == 0 {
		return nil
	}
	return skipDeliveredByID(gs, g, 0, now)
}

// admits reports whether a keyed group may lease a message that is asked for by ID. It invalidates every *lease.
func admits(gs *groupState, g *group, b *block.Block, i uint32) bool {
	x, key := lookAhead(gs, g, false), b.Key(i).ID()
	if x.spare(key) <= 0 {
		return false
	}
	if !g.orders(key) {
		return true
	}
	if x.queues[key] != nil {
		x.refresh(key)
	}
	for q := x.queues[key]; q != nil; q = q.sibling {
		if q.next.off == b.Base+uint64(i) {
			return true
		}
	}
	return false
}

// deliverableKeyed is deliverable for a keyed group that is not paused.
func deliverableKeyed(gs *groupState, g *group, dep uint64, now int64) bool {
	x := indexOf(gs, g)
	if g.nextRoom() <= now {
		return true
	}
	return gs.hasRoom(g) && (x.nextAt(dep) <= now || x.expiries.Due(now) || g.horizon < g.topic.Next && lookAheadRoom(gs.Topics, g, true) > 0)
}

// nextKeyed returns the first time after now at which a keyed group's message becomes due for a waiting long poll, or never.
func nextKeyed(gs *groupState, g *group, now int64) int64 {
	x, at := indexOf(gs, g), int64(order.Never)
	for _, d := range g.waiting() {
		if next := x.nextAt(proto.Deployment(d)); next > now {
			at = min(at, next)
		}
	}
	if len(x.expiries) > 0 {
		at = min(at, x.expiries[0].At)
	}
	return at
}
