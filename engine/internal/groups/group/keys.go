package group

import (
	"math"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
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
	// exhaustedAt is the last log entry in which a receive or a move of the window used up its budget. It matters only during that entry.
	exhaustedAt uint64
}

// A KeyIndex is a group's index by message key, which package keyed implements. The group reports
// its changes to the index, and drops it only with the look-ahead window.
type KeyIndex interface {
	// LeaseChanged reports that the unacknowledged message at an offset has changed or is gone.
	LeaseChanged(off uint64)
	// ChunkRemoved is LeaseChanged for all offsets of a chunk.
	ChunkRemoved(from, to uint64)
	// KeyChanged reports a change of a message key's token bucket.
	KeyChanged(key uint64)
	// Withdrawn reports that a message of a key is being deleted or set aside.
	Withdrawn(key uint64)
	// Trimmed reports that XTRIM has removed messages.
	Trimmed()
	// KeyLimitChanged reports a change of Group.KeyLimit.
	KeyLimitChanged()
	// PrecedenceChanged reports that Group.Stranded or Group.Yields may have changed for some deployment.
	PrecedenceChanged()
	// Reorder reports any other change of the delivery order.
	Reorder()
	// Size estimates the most work that changes can cause, in keys.
	Size() int
	// Release frees the pages of an index that is no longer used.
	Release()
}

// UseKeyIndex makes x the index to which the group reports its changes.
func (g *Group) UseKeyIndex(x KeyIndex) {
	g.tellIndex(KeyIndex.Release)
	g.keyIndex = x
}

// KeyCache returns what the shard's key indexes share, and creates it if need be. Only package keyed knows its type.
func (gs *Set) KeyCache(create func() any) any {
	if gs.keyCache == nil {
		gs.keyCache = create()
	}
	return gs.keyCache
}

func (g *Group) tellIndex(report func(KeyIndex)) {
	if g.keyIndex != nil {
		report(g.keyIndex)
	}
}

// DropIndexes drops the indexes by message key and concurrency key. They are rebuilt on demand.
func (g *Group) DropIndexes() {
	g.UseKeyIndex(nil)
	g.dropClaims()
}

// MayLookAhead reports whether a group's look-ahead window can move. From feature level 8, it rests for the remainder of a log entry
// once a move has used up its budget, because an entry can have hundreds of commands for the group.
func (gs *Set) MayLookAhead(g *Group) bool {
	return g.lookAheadEnd < g.Topic.Next() && !g.cleanup.reopens() && (gs.Store.Level < feature.Level8 || g.exhaustedAt != gs.Store.Index)
}

// ExtendLookAhead moves the end of the look-ahead window. index is given the range of offsets beyond
// the window. It returns the offset up to which it has indexed them, and whether its budget stopped it.
func (gs *Set) ExtendLookAhead(g *Group, index func(from, to uint64) (end uint64, exhausted bool)) {
	end, exhausted := index(max(g.lookAheadEnd, g.NearestCursor()), g.Topic.Next())
	g.lookAheadEnd, g.dirty = end, true
	if exhausted {
		g.exhaustedAt = gs.Store.Index
	}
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

// rekey updates the state for delivery by message key after a settings change.
func (g *Group) rekey(old *proto.GroupSettings) {
	s := &g.Settings
	switch {
	case s.Ordered != old.Ordered, s.InitialDelay != old.InitialDelay, s.NotBefore != old.NotBefore,
		!s.Fair && g.Turns.of.Len() > 0, !slices.Equal(s.ExcludeDeployments, old.ExcludeDeployments):
		g.tellIndex(KeyIndex.Reorder)
	case s.KeyConcurrency != old.KeyConcurrency && !s.Ordered:
		g.tellIndex(KeyIndex.KeyLimitChanged)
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

// Trimmed tells the topic's groups that deliver by message key that XTRIM has removed messages, which may unblock keys.
func (gs *Set) Trimmed(t *topic.Topic) {
	for _, g := range Of(t).Keyed {
		g.tellIndex(KeyIndex.Trimmed)
		gs.RecheckWaiters(g)
	}
}

// Deleting is Trimmed for the removal of message i of a block.
func (gs *Set) Deleting(t *topic.Topic, b *block.Block, i uint32) {
	for _, g := range Of(t).Keyed {
		g.entryChanged(b.Base + uint64(i))
		g.withdraw(b, i)
		gs.RecheckWaiters(g)
	}
}

// withdraw tells the index that message i of a block will not be delivered.
func (g *Group) withdraw(b *block.Block, i uint32) {
	if g.keyIndex != nil && b.Base+uint64(i) < g.lookAheadEnd {
		g.keyIndex.Withdrawn(b.Key(i).ID())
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

// DeliverableFrom returns the earliest time at which a group that delivers by key may deliver the messages of a block with a given
// timestamp. The result never decreases from one block to the next.
func (g *Group) DeliverableFrom(appended int64) int64 {
	return max(g.Settings.NotBefore, appended+g.Settings.InitialDelay.Milliseconds())
}
