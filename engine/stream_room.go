package engine

import (
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// replyBudget is a reply budget: the bytes of entries that one command, or a whole transaction, may
// still return.
type answerRoom struct {
	left  int64
	given bool // the reply is not empty
	// shared is set for a transaction's budget. A large entry fits only as the first entry, and is
	// then charged only for its record, not its parts.
	shared bool
}

// execBytes is the reply budget of a transaction's writes. Together with 4 MiB for its reads, it
// fits in one frame.
const execBytes = limits.FieldsBytesMax

// entryOverhead is the reply size of an entry in addition to its record.
const entryOverhead = 16

// take charges size bytes to the budget and reports whether they fit. With first they always fit.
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

// claims reports whether another entry may be claimed. A standalone command continues until the
// budget is used up. In a transaction, each entry after the first must fit entirely.
func (a *answerRoom) claims(size uint64) bool {
	if a.shared {
		return !a.given || a.left >= int64(size+entryOverhead)
	}
	return a.left > 0
}

// replyBudget returns the current command's reply budget. usedUp is set if earlier commands in its
// transaction have spent all of it.
func (st *storeState) replyBudget() (room *answerRoom, usedUp bool) {
	if st.giving == nil {
		return &answerRoom{left: answerBytes}, false
	}
	return st.giving, st.giving.given && st.giving.left <= 0
}

func (ts *topicState) streamEntry(b *block, i uint32) StreamEntry {
	if ts.fork != nil {
		ts.fork.dependOn(b.expiry(i))
	}
	s := StreamEntry{ID: b.streamOf(i)}
	locationOf(&s).topic, locationOf(&s).offset = b.topic, b.base+uint64(i)
	if b.refs != nil {
		r := b.ref(i)
		locationOf(&s).stagedIndex, locationOf(&s).stagedPos = r.index, r.pos+(i-r.from)
	}
	return s
}

// limitLargeEntries fails a transaction's reads once the large entries in its reply, counting those that
// writes returned, exceed StreamEntryBytesMax. The replying node must hold them all in memory.
func limitLargeEntries(s *StreamResult) {
	sum := func(list []*StreamEntry) (n int64) {
		for _, entry := range list {
			if l := entry.location.large; l.Fields || l.Bytes <= limits.StreamEntryBytesMax { // for a larger message only the size is returned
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
