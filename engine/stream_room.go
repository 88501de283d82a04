package engine

import (
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// answerRoom is how many bytes of entries one command gives, or all commands of a transaction together.
type answerRoom struct {
	left  int64
	given bool // something was
	// shared is set for a transaction's room. What is in parts takes little of it, but is given only if it is the first.
	shared bool
}

// execBytes is the room of a transaction's commands: with the 4 MiB of its reads it fits a frame.
const execBytes = limits.FieldsBytesMax

// entryOverhead is what an entry takes of an answer beside its record.
const entryOverhead = 16

// take reports whether so many bytes are still given: the first always are.
func (a *answerRoom) take(size uint64, first bool) bool {
	if !first && a.left < int64(size) {
		return false
	}
	if a.shared {
		size = recordSize(size)
	}
	a.left -= int64(size)
	a.given = true
	return true
}

// entry is take for an entry with a record of that size.
func (a *answerRoom) entry(size uint64, first bool) bool { return a.take(size+entryOverhead, first) }

// claims reports whether another entry is claimed: by a command of its own until the room is used up, in a transaction only
// while all of it fits.
func (a *answerRoom) claims(size uint64) bool {
	if a.shared {
		return !a.given || a.left >= int64(size+entryOverhead)
	}
	return a.left > 0
}

// answerRoom returns the room for what the command gives. It is used up when the commands before it in a transaction have given
// as much as one may.
func (e *Engine) answerRoom() (room *answerRoom, usedUp bool) {
	if e.giving == nil {
		return &answerRoom{left: answerBytes}, false
	}
	return e.giving, e.giving.given && e.giving.left <= 0
}

func (e *Engine) streamEntry(b *block, i uint32) StreamEntry {
	if e.fork != nil {
		e.fork.dependOn(b.expiry(i))
	}
	s := StreamEntry{ID: b.streamOf(i), topic: b.topic, offset: b.base + uint64(i)}
	if b.refs != nil {
		r := b.ref(i)
		s.stagedIndex, s.stagedPos = r.index, r.pos+(i-r.from)
	}
	return s
}

// boundParts refuses the reads of a transaction whose entries in parts are more than one entry may have, beside those that its
// commands gave: whoever answers the client holds them all in memory.
func (s *StreamResult) boundParts() {
	sum := func(list []*StreamEntry) (n int64) {
		for _, entry := range list {
			if l := entry.large; l.Fields || l.Bytes <= limits.StreamEntryBytesMax { // others are told by their size
				n += l.Bytes
			}
		}
		return n
	}
	given := int64(0)
	for i := range s.Exec {
		if r := s.Exec[i].Result.Stream; r != nil {
			given += sum(r.InParts())
		}
	}
	for i := range s.Exec {
		x := &s.Exec[i]
		if x.Answer == nil {
			continue
		}
		n := sum(x.Answer.InParts())
		if n > 0 && given > 0 && given+n > limits.StreamEntryBytesMax {
			x.Answer, x.Result.Code = nil, errs.ReplyTooLarge
			continue
		}
		given += n
	}
}
