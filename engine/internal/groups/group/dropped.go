package group

import (
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// DropAcknowledged. In a topic with this setting, a message is removed once every group has finished with it. It is marked as by XDEL, and
// a marked prefix of the topic is removed as by XTRIM. At the end of each log entry, the engine checks the messages that the entry
// acknowledged and scans the head of the topic. The scan also finds messages that were finished by a timeout or in bulk (a group was
// deleted or repositioned, or the setting was enabled). It is bounded across all topics; NextTick requests further entries to continue it.

// doneNote identifies a message that a group acknowledged or gave up on in the log entry being applied.
type doneNote struct {
	topic *topic.Topic
	off   uint64
}

// NoteAcknowledged records that the group has finished with the message at off. At the end of the log entry, DropAcknowledged removes the
// message if all groups have.
func (gs *Set) NoteAcknowledged(g *Group, off uint64) {
	if g.Topic.Settings.DropAcknowledged {
		gs.done = append(gs.done, doneNote{g.Topic, off})
	}
}

// DropAcknowledged removes the messages that all groups have finished with, among those queued by NoteAcknowledged and ScheduleDrop.
func (gs *Set) DropAcknowledged() error {
	if len(gs.done) == 0 && len(gs.Topics.Dropping) == 0 {
		return nil
	}
	now := gs.Store.Stamp.Cluster
	left := limits.DropPerEntryMax
	head := func(t *topic.Topic) error {
		if gs.Store.Level < feature.Level2 {
			left = limits.DropPerEntryMax
		}
		return gs.dropHead(t, &left)
	}
	var b *block.Block
	for k := range gs.done {
		t, off := gs.done[k].topic, gs.done[k].off
		if gs.Topics.ByInc[t.Inc] != t || !t.Settings.DropAcknowledged || gs.keepsAcknowledged(t.Name) {
			continue
		}
		if !t.Removed(off) {
			if b == nil || b.Topic != t.Inc || off < b.Base || off >= b.End() {
				var err error
				if b, err = gs.Topics.BlockFor(t, off); err != nil {
					return err
				}
			}
			if b != nil && off >= b.Base && b.Expiry(uint32(off-b.Base)) > now && !Needed(t, b, uint32(off-b.Base), now) {
				if err := gs.Remove(t, b, off); err != nil {
					return err
				}
			}
		}
		if k+1 == len(gs.done) || gs.done[k+1].topic != t {
			if err := head(t); err != nil {
				return err
			}
		}
	}
	turn := order.SortedKeys(gs.Topics.Dropping)
	if gs.Store.Level >= feature.Level2 && len(turn) > 0 {
		// Start with a different topic in each log entry, so that a busy topic cannot use up the work limit every time.
		k := int(gs.Store.Index % uint64(len(turn)))
		turn = slices.Concat(turn[k:], turn[:k])
		turn = turn[:min(len(turn), left)]
	}
	for _, inc := range turn {
		if err := head(gs.Topics.ByInc[inc]); err != nil {
			return err
		}
	}
	return nil
}

// dropHead removes up to *left messages from the head of the topic, stopping at the first that a group still needs.
func (gs *Set) dropHead(t *topic.Topic, left *int) error {
	now := gs.Store.Stamp.Cluster
	if len(Of(t).ByInc) == 0 || gs.keepsAcknowledged(t.Name) {
		gs.Topics.SetDropping(t, false)
		return nil
	}
	kept := gs.firstKept(t)
	var b *block.Block
	for ; ; *left-- {
		var i uint32
		var err error
		if b, i, err = gs.Topics.FirstLive(t, b, 0, now, true); err != nil {
			return err
		}
		off := t.Next()
		if b != nil {
			off = b.Base + uint64(i)
		}
		t.RemoveBelow(min(off, kept))
		if b == nil || Needed(t, b, i, now) {
			gs.Topics.SetDropping(t, false)
			return nil
		}
		if *left == 0 {
			gs.Topics.SetDropping(t, true)
			return nil
		}
		if err := gs.Remove(t, b, off); err != nil {
			return err
		}
	}
}

// Needed reports whether some group has yet to receive or acknowledge a message.
func Needed(t *topic.Topic, b *block.Block, i uint32, now int64) bool {
	off, dep := b.Base+uint64(i), b.Dep(i)
	aside := 0
	for _, g := range Of(t).ByInc { // map order does not matter
		// A group with a roster holds what it has set aside only if it also has a polling consumer, or if
		// no other group takes the message.
		if g.MayRestore(off, dep) {
			aside++
			if g.roster.standings == nil || g.roster.asked > 0 || aside == len(Of(t).ByInc) {
				return true
			}
		}
		if l := g.Find(off); l != nil {
			switch v, ok := g.View(off, l, now); {
			case g.awaitsRemoval(off, &v):
			case ok && v.state != AckedAhead:
				g.Observe(off, l)
				return true
			default:
				continue
			}
		}
		if !g.Passed(off, dep) && (*g.level < feature.Level2 || g.Reaches(b, i)) {
			return true
		}
	}
	return false
}

// KeepsDeadLetter reports whether any group has the message at off as a dead letter that outlives the message's retention.
func KeepsDeadLetter(t *topic.Topic, off uint64) bool {
	if t.Removed(off) {
		return false
	}
	for _, g := range Of(t).ByName {
		if g.Retained.Has(off) {
			return true
		}
	}
	return false
}

// firstKept returns a lower bound on the offsets of the dead letters that outlive their messages' retention. The topic's first offset must
// not move beyond it, or those dead letters would count as removed.
func (gs *Set) firstKept(t *topic.Topic) uint64 {
	first := t.Next()
	for _, g := range Of(t).ByInc {
		if len(g.Retained) > 0 || g.MayKeep() {
			gs.Fold(g)
		}
		if len(g.Retained) > 0 {
			first = min(first, g.firstOffset())
		}
	}
	return first
}

// RemoveEntry deletes a live stream entry as XDEL does, updating MaxDeleted.
func (gs *Set) RemoveEntry(t *topic.Topic, b *block.Block, i uint32) error {
	if gs.Topics.DeleteEntry(t, b, i) {
		return gs.trimExpired(t)
	}
	return nil
}

// Remove removes the live message at an offset of block b from its topic.
func (gs *Set) Remove(t *topic.Topic, b *block.Block, off uint64) error {
	if gs.Topics.Remove(t, b, off) {
		return gs.trimExpired(t)
	}
	return nil
}

// trimExpired advances the start of the log past expired entries, which frees the deletion bitmaps
// below. Otherwise one expired entry that is never deleted would pin all later bitmaps.
func (gs *Set) trimExpired(t *topic.Topic) error {
	b, i, err := gs.Topics.FirstLive(t, nil, 0, gs.Store.Stamp.Cluster, true)
	if err != nil {
		return err
	}
	first := t.Next()
	if b != nil {
		first = b.Base + uint64(i)
	}
	t.RemoveBelow(min(first, gs.firstKept(t)))
	return nil
}

// Purge removes all messages of a topic. Its groups count those that they had not finished as lost,
// and move to its end.
func (gs *Set) Purge(t *topic.Topic) {
	groups := Of(t).ByInc
	incs := order.SortedKeys(groups)
	for _, inc := range incs {
		g := groups[inc]
		gs.Fold(g)
		gs.Audit(g).abandon(t.Next(), proto.LostPurged)
		g.Lose(proto.LostPurged, t.Delayed())
	}
	gs.Topics.Purge(t)
	for _, inc := range incs {
		g := groups[inc]
		g.RemoveAll(Removal{To: order.Endless, Lost: proto.LostPurged})
		gs.dropCleanup(g)
		g.lastID, g.aside = t.LastID(), nil
		g.resetCursors(t.Next())
		gs.RecheckWaiters(g)
	}
}
