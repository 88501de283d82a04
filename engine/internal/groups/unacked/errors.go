package unacked

import (
	"cmp"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
)

// A chunk has a message's last error text under its position. The first text moves to firstError|position when another
// replaces it, so a message that always fails alike stores one text.
const firstError = 1 << 15

// HasRoomForError reports whether the group's limit allows a further text of n bytes.
func (s *Set) HasRoomForError(n int) bool { return s.errorBytes+n <= limits.ReasonsPerGroupBytesMax }

// RecordedError returns the error text of a message's last release, if any. m must be a view.
func (s *Set) RecordedError(off uint64, m *life.Message) string {
	if c := s.ChunkAt(off); c != nil && s.errorBytes > 0 && m.ErrorIsCurrent() {
		return c.open().errors[uint16(off-c.base)]
	}
	return ""
}

// LastError is RecordedError or, for a dead letter without one, the text of its reason.
func (s *Set) LastError(off uint64, m *life.Message) string {
	if text := s.RecordedError(off, m); text != "" {
		return text
	}
	if m.NeverDelivered() {
		return "expired before its first delivery"
	}
	return proto.ParkReasons[m.Reason()].Text
}

// FirstError returns a message's earliest error text, unless that is also its RecordedError. m must be a view.
func (s *Set) FirstError(off uint64, m *life.Message) string {
	if c := s.ChunkAt(off); c != nil && s.errorBytes > 0 && m.Exists() {
		_, first := c.open().errorsOf(m)
		return first
	}
	return ""
}

// errorsOf returns RecordedError and FirstError for a resident chunk. Folding does not change them.
func (c *Chunk) errorsOf(m *life.Message) (last, first string) {
	if len(c.errors) == 0 {
		return "", ""
	}
	text := c.errors[m.Position()]
	if m.ErrorIsCurrent() {
		last = text
	}
	if first := cmp.Or(c.errors[firstError|m.Position()], text); first != last && c.set.pager.store.Rules().KeepsFirstError {
		return last, first
	}
	return last, ""
}

func (c *contents) setError(key uint16, text string) {
	if text == "" {
		return
	}
	if c.errors == nil {
		c.errors = make(map[uint16]string)
	}
	c.errors[key] = text
}

func (c *contents) errorBytes() (n int) {
	for _, text := range c.errors {
		n += len(text)
	}
	return n
}
