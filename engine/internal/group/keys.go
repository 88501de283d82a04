package group

import (
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/settings"
)

// A keyed group (see byKey) delivers out of log order. It uses the same state as a receive by ID: a message delivered
// ahead of the cursor has an entry in the unacknowledged set, which remains after acknowledgement until the cursor passes it. A message
// that waits for its key is simply undelivered, so counts, retention and paging need no special case. Package keyed picks the next message.

type keyedGroup struct {
	// lookAheadEnd is the end of the look-ahead window: messages at or above this offset are not yet considered for delivery. It bounds the
	// index's size and the work of one command.
	lookAheadEnd uint64
	Turns        turns

	// keyIndex is the group's index by message key, and Claims its index by concurrency key. Both are caches: they are not replicated, and are
	// nil until they are needed.
	keyIndex KeyIndex
	Claims   *keyClaims
	// builtIndex is the last value of keyIndex. It keeps its pages until it is replaced, because a command may still be using it.
	builtIndex KeyIndex
}

// A KeyIndex is a group's index by message key, which package keyed implements. The group reports
// its changes to the index, and drops the index when the delivery order changes.
type KeyIndex interface {
	// LeaseChanged reports that the unacknowledged message at an offset has changed or is gone.
	LeaseChanged(off uint64)
	// BucketChanged reports a change of a message key's token bucket.
	BucketChanged(key uint64)
	// MessagesRemoved reports that XDEL or XTRIM has removed messages.
	MessagesRemoved()
	// Release frees the pages of an index that is no longer used.
	Release()
}

// UseKeyIndex makes x the index to which the group reports its changes.
func (g *Group) UseKeyIndex(x KeyIndex) {
	if g.builtIndex != nil {
		g.builtIndex.Release()
	}
	g.keyIndex, g.builtIndex = x, x
}

// DropIndexes drops the indexes by message key and concurrency key. They are rebuilt on demand.
func (g *Group) DropIndexes() {
	g.UseKeyIndex(nil)
	g.dropClaims()
}

// ExtendLookAhead moves the end of the look-ahead window. index is given the range of offsets beyond
// the window, and returns the offset up to which it has indexed them.
func (g *Group) ExtendLookAhead(index func(from, to uint64) uint64) {
	g.lookAheadEnd, g.dirty = index(max(g.lookAheadEnd, g.NearestCursor()), g.Topic.Next()), true
}

// byKey reports whether the settings make a group deliver by key.
func byKey(s *proto.GroupSettings) bool {
	return s.Ordered || s.Fair || s.KeyConcurrency > 0 || s.Extra != settings.Extra{} && keyRateOf(s).Enabled()
}

// Keyed reports whether the group delivers by message key.
func (g *Group) Keyed() bool { return byKey(&g.Settings) }

// Orders reports whether the messages of a key are delivered in publish order.
func (g *Group) Orders(key uint64) bool { return key != 0 && g.Settings.Ordered }

// KeyLimit returns the maximum number of live leases for a key.
func (g *Group) KeyLimit(key uint64) int {
	switch {
	case g.Orders(key):
		return 1
	case key != 0 && g.Settings.KeyConcurrency > 0:
		return g.Settings.KeyConcurrency
	}
	return math.MaxInt
}

// rekey updates the state for delivery by message key after a settings change. The index is kept if the change does not affect the delivery
// order, as with a pause.
func (g *Group) rekey(old *proto.GroupSettings) {
	s := &g.Settings
	if s.Changes(old)&(proto.OnlyOrdered|proto.OnlyFair|proto.OnlyKeyConcurrency|proto.OnlyInitialDelay|proto.OnlyDeployment) != 0 || s.NotBefore != old.NotBefore {
		g.keyIndex = nil
	}
	if !s.Fair {
		g.Turns.clear()
	}
	switch {
	case byKey(s) && !byKey(old):
		Of(g.Topic).Keyed = append(Of(g.Topic).Keyed, g)
	case !byKey(s) && byKey(old):
		g.unkey()
	}
}

func (g *Group) unkey() {
	Of(g.Topic).Keyed = slices.DeleteFunc(Of(g.Topic).Keyed, func(o *Group) bool { return o == g })
	g.resetKeyed()
}

// resetKeyed discards the look-ahead window, key index and round-robin state, so that delivery by key restarts at the cursor.
func (g *Group) resetKeyed() {
	g.lookAheadEnd = 0
	g.UseKeyIndex(nil)
	g.Turns.clear()
}

// NearestCursor returns the lowest offset at which the group may still have an undelivered message, considering its own cursor and those of
// its deployments.
func (g *Group) NearestCursor() uint64 {
	low := g.next
	for _, p := range g.Parts {
		if len(p.Open) > 0 {
			low = min(low, p.Open[0].from)
		}
	}
	return low
}

// DeletedFrom tells the topic's groups that deliver by message key that XDEL or XTRIM removes messages, which may unblock keys.
func (gs *Set) DeletedFrom(t *topic.Topic) {
	for _, g := range Of(t).Keyed {
		if g.keyIndex != nil {
			g.keyIndex.MessagesRemoved()
		}
		gs.RecheckWaiters(g)
	}
}

// Rank is a message's place in the delivery order of a group that delivers by message key. Ranks compare by the time from which the message
// is deliverable, then by its key's round-robin position, then by offset.
type Rank struct {
	At        int64
	Turn, Off uint64
}

// NoMessage is the Rank, last in delivery order, of a per-key queue that has nothing to deliver.
var NoMessage = Rank{At: order.Never, Off: order.Endless}

// Before reports whether the message ranked a is delivered before the one ranked b.
func (a Rank) Before(b Rank) bool {
	switch {
	case a.At != b.At:
		return a.At < b.At
	case a.Turn != b.Turn:
		return a.Turn < b.Turn
	}
	return a.Off < b.Off
}

// entryChanged tells a group's message key index that the unacknowledged message at an offset has changed or is gone.
func (g *Group) entryChanged(off uint64) {
	if g.keyIndex != nil {
		g.keyIndex.LeaseChanged(off)
	}
}

// DeliverableFrom returns the earliest time at which a group that delivers by key may deliver a block's messages. The initial delay counts
// from the block's timestamp, so the result never decreases from one block to the next.
func (g *Group) DeliverableFrom(b *block.Block) int64 {
	return max(g.Settings.NotBefore, b.Cluster+g.Settings.InitialDelay.Milliseconds())
}
