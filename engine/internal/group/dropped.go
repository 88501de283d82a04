package group

import (
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// DropAcknowledged. In a topic with this setting, a message is removed once every group has finished with it. It is marked as by XDEL,
// and a marked prefix of the topic is removed as by XTRIM. At the end of each log entry, the engine checks the messages that the entry
// acknowledged and scans the head of the topic. The scan also finds messages that were finished by a timeout or in bulk (a group was
// deleted or repositioned, or the setting was enabled). It is bounded across all topics; NextTick requests further entries to continue
// it.

// doneNote identifies a message that a group finished with in the current entry.
type doneNote struct {
	topic *topic.Topic
	off   uint64
}

// NoteAcknowledged queues a message that the group has finished with, for DropAcknowledged to check at the end of the entry.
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
	now := gs.Stamp.Cluster
	left := limits.DropPerEntryMax
	head := func(t *topic.Topic) error {
		if gs.Level < feature.Level2 {
			left = limits.DropPerEntryMax
		}
		return gs.dropHead(t, &left)
	}
	var b *block.Block
	for k := range gs.done {
		t, off := gs.done[k].topic, gs.done[k].off
		if gs.Topics.ByInc[t.Inc] != t || !t.Settings.DropAcknowledged {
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
	if gs.Level >= feature.Level2 && len(turn) > 0 {
		// Rotate the starting topic, so that a busy topic cannot starve the others.
		k := int(gs.Index % uint64(len(turn)))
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
	now := gs.Stamp.Cluster
	if len(Of(t).ByInc) == 0 {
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
		off := t.Next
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
