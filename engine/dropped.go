package engine

import (
	"slices"

	"tercet.dev/tercet/internal/limits"
)

// DropAcknowledged. In a topic with this setting, a message is removed once every group has finished with it. It is marked as by XDEL,
// and a marked prefix of the topic is removed as by XTRIM. At the end of each log entry, the engine checks the messages that the entry
// acknowledged and scans the head of the topic. The scan also finds messages that were finished by a timeout or in bulk (a group was
// deleted or repositioned, or the setting was enabled). It is bounded across all topics; NextTick requests further entries to continue
// it.

// doneNote identifies a message that a group finished with in the current entry.
type doneNote struct {
	topic *topic
	off   uint64
}

// noteDone queues a message that the group has finished with, for dropDone to check at the end of the entry.
func (e *Engine) noteDone(g *group, off uint64) {
	if g.topic.settings.DropAcknowledged {
		e.done = append(e.done, doneNote{g.topic, off})
	}
}

// catchUp schedules a scan of the topic's head at the end of this entry, and of later ones until it is complete.
func (e *Engine) catchUp(t *topic) {
	if t.settings.DropAcknowledged {
		e.setCatching(t, true)
	}
}

func (e *Engine) setCatching(t *topic, on bool) {
	if t.catching == on {
		return
	}
	t.catching, t.dirty = on, true
	if on {
		e.catching[t.inc] = true
	} else {
		delete(e.catching, t.inc)
	}
}

// dropDone removes the messages that all groups have finished with, among those queued by noteDone and catchUp.
func (e *Engine) dropDone() error {
	if len(e.done) == 0 && len(e.catching) == 0 {
		return nil
	}
	now := e.stamp.Cluster
	left := limits.DropPerEntryMax
	head := func(t *topic) error {
		if e.level < levelTwo {
			left = limits.DropPerEntryMax
		}
		return e.dropHead(t, &left)
	}
	var b *block
	for k := range e.done {
		t, off := e.done[k].topic, e.done[k].off
		if e.byInc[t.inc] != t || !t.settings.DropAcknowledged {
			continue
		}
		if !t.removed(off) {
			if b == nil || b.topic != t.inc || off < b.base || off >= b.end() {
				var err error
				if b, err = e.blockFor(t, off); err != nil {
					return err
				}
			}
			if b != nil && off >= b.base && b.expiry(uint32(off-b.base)) > now && !t.needed(b, uint32(off-b.base), now) {
				if err := e.remove(t, b, off); err != nil {
					return err
				}
			}
		}
		if k+1 == len(e.done) || e.done[k+1].topic != t {
			if err := head(t); err != nil {
				return err
			}
		}
	}
	turn := sortedKeys(e.catching)
	if e.level >= levelTwo && len(turn) > 0 {
		// Rotate the starting topic, so that a busy topic cannot starve the others.
		k := int(e.index % uint64(len(turn)))
		turn = slices.Concat(turn[k:], turn[:k])
		turn = turn[:min(len(turn), left)]
	}
	for _, inc := range turn {
		if err := head(e.byInc[inc]); err != nil {
			return err
		}
	}
	return nil
}

// dropHead removes up to *left messages from the head of the topic, stopping at the first that a group still needs.
func (e *Engine) dropHead(t *topic, left *int) error {
	now := e.stamp.Cluster
	if len(t.byInc) == 0 {
		e.setCatching(t, false)
		return nil
	}
	kept := e.firstKept(t)
	var b *block
	for ; ; *left-- {
		var i uint32
		var err error
		if b, i, err = e.firstLive(t, b, 0, now, true); err != nil {
			return err
		}
		off := t.next
		if b != nil {
			off = b.base + uint64(i)
		}
		t.removeBelow(min(off, kept))
		if b == nil || t.needed(b, i, now) {
			e.setCatching(t, false)
			return nil
		}
		if *left == 0 {
			e.setCatching(t, true)
			return nil
		}
		if err := e.remove(t, b, off); err != nil {
			return err
		}
	}
}
