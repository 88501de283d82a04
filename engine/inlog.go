package engine

import "tercet.dev/tercet/engine/internal/pack"

// Log is the log that Apply's entries come from, as far as payloads may stay there. Its methods are called by one goroutine at a
// time each, and may run beside each other.
type Log interface {
	// Place tells in which segment an entry that is being applied stands, and at which byte of that file its data begin; they
	// are on the disk. If that is not segment have, the file gets the name link as well, and keeps its content for as long as it
	// has that. Segment 0 is none.
	Place(index, have uint64, link string) (segment uint64, offset int64, err error)
	// Recycle removes a name that Place gave. The file may be written again once it has no other.
	Recycle(name string) error
}

const (
	// inLogBytes is how large a payload has to be to stay in the log. Small entries fill blocks of the disk only in part, and their payloads
	// are better off close together.
	inLogBytes = 16 << 10
	// inLogSpread is in how many times its own size a payload may be strewn: all of that is read with it.
	inLogSpread = 4
	// inLogTable is how many times smaller than the payload the table of its parts has to be.
	inLogTable = 64
)

// leave leaves the payload of the topic's open block where the log has it. It reports false for one that has to be copied.
func (e *Engine) leave(t *topic, entry []byte) (at pack.Place, ok bool) {
	b := t.open
	if !e.packs.Leaves(b.bytes) || b.own {
		return pack.Place{}, false
	}
	from, to := t.ranges[0].From, t.ranges[len(t.ranges)-1].To
	if uint64(to-from) > inLogSpread*b.bytes {
		return pack.Place{}, false
	}
	e.rowBuf = pack.AppendRanges(e.rowBuf[:0], t.ranges)
	if uint64(len(e.rowBuf)) > b.bytes/inLogTable {
		return pack.Place{}, false
	}
	return e.packs.Link(e.index, entry[from:to], from, string(payloadHead(nil, b.count)), string(e.rowBuf), b.lastExpiry)
}
