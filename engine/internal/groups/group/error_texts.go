package group

import (
	"cmp"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// Chunk.notes has an entry's last error text under its offset in the chunk. From feature level 10, the first text moves to
// firstNote|offset when another replaces it, so a message that always fails alike stores one text.
const firstNote = 1 << 15

// errorIsCurrent reports whether the message's stored error text is from its last delivery. Only a release stores a text, so a dead letter
// whose last delivery ended in another way has the text of an earlier one.
func (l *Lease) errorIsCurrent() bool {
	return l.state != DeadLetter || l.reason != proto.ParkLeaseExpired && l.reason != proto.ParkMaxDeliveries
}

// RecordedError returns the error text from the entry's last release, if any. l must be the result of Group.View.
func (g *Group) RecordedError(off uint64, l *Lease) string {
	if c := g.chunk(off); c != nil && g.noteBytes > 0 && l.errorIsCurrent() {
		return g.pager.open(c).notes[uint16(off-c.Base)]
	}
	return ""
}

// LastError returns the error text of the latest release. For a dead letter without one, it returns the text of the reason for
// dead-lettering.
func (g *Group) LastError(off uint64, l *Lease) string {
	if text := g.RecordedError(off, l); text != "" || l.state != DeadLetter || l.reason > proto.ParkReasonLast {
		return text
	}
	if l.reason == proto.ParkExpired && l.count == 0 {
		return "expired before its first delivery"
	}
	return proto.ParkReasons[l.reason].Text
}

// FirstError returns the entry's earliest error text, unless that is also its RecordedError. l must be the result of Group.View.
func (g *Group) FirstError(off uint64, l *Lease) string {
	if c := g.chunk(off); c != nil && g.noteBytes > 0 && l.state != slotFree {
		return g.firstErrorIn(g.pager.open(c), l)
	}
	return ""
}

// firstErrorIn is FirstError for a chunk in memory. Folding does not change its result.
func (g *Group) firstErrorIn(c *Chunk, l *Lease) string {
	if len(c.notes) == 0 || *g.level < feature.Level10 {
		return ""
	}
	if first := cmp.Or(c.notes[firstNote|l.low], c.notes[l.low]); first != c.noteOf(l) {
		return first
	}
	return ""
}

// setLastError stores the error text with which a consumer released the message at off; empty text clears it. The message's chunk must be
// in memory. Text that would exceed the group's byte limit is dropped, the first before the last.
func (g *Group) setLastError(off uint64, text []byte) {
	if g.noteBytes == 0 && len(text) == 0 {
		return
	}
	c := g.chunk(off)
	low := uint16(off - c.Base)
	first, last := cmp.Or(c.notes[firstNote|low], c.notes[low]), string(text)
	g.forgetErrors(off)
	fits := func(text string) bool { return g.noteBytes+len(text) <= limits.ReasonsPerGroupBytesMax }
	if !fits(last) {
		last = ""
	}
	c.setNote(low, last)
	g.noteBytes += len(last)
	// Folding clears a text too, and must not depend on the room that this replica has at the time.
	if *g.level >= feature.Level10 && first != last && (last == "" || fits(first)) {
		c.setNote(firstNote|low, first)
		g.noteBytes += len(first)
	}
}

// forgetErrors removes both texts of the message at off, whose chunk must be in memory.
func (g *Group) forgetErrors(off uint64) {
	if g.noteBytes == 0 {
		return
	}
	c := g.chunk(off)
	low := uint16(off - c.Base)
	g.noteBytes -= len(c.notes[low]) + len(c.notes[firstNote|low])
	delete(c.notes, low)
	delete(c.notes, firstNote|low)
}
