package engine

import "tercet.dev/tercet/engine/internal/pack"

// Log is the part of the write-ahead log that lets payloads stay in its segment files instead of being copied. Each method is called
// by one goroutine at a time, but the two may run concurrently with each other.
type Log interface {
	// Place returns the segment and file offset of the data of the entry being applied, which is already on disk. Unless that segment is
	// have (0 for none), Place also hard-links its file to the path link. The file's content is preserved while the link exists.
	Place(index, have uint64, link string) (segment uint64, offset int64, err error)
	// Recycle removes a link created by Place. The log may reuse the file once it has no other links.
	Recycle(name string) error
}

const (
	// inLogBytes is the minimum size of a payload that stays in the WAL. Smaller entries waste space on partly filled disk blocks, so
	// their payloads are copied next to each other instead.
	inLogBytes = 16 << 10
	// inLogSpread is the maximum ratio of the byte range that a payload spans in its entry to the payload's size. A read fetches the
	// whole range.
	inLogSpread = 4
	// inLogTable is the minimum ratio of a payload's size to the size of the table that lists its byte ranges.
	inLogTable = 64
)

// leaveInLog tries to leave the payload of the topic's open block in its WAL segment. It returns false if the payload must be copied.
func (ts *topicState) leaveInLog(t *topic, entry []byte) (at pack.Place, ok bool) {
	b := t.open
	if !ts.packs.Leaves(b.bytes) || b.own {
		return pack.Place{}, false
	}
	from, to := t.ranges[0].From, t.ranges[len(t.ranges)-1].To
	if uint64(to-from) > inLogSpread*b.bytes {
		return pack.Place{}, false
	}
	ts.rowBuf = pack.AppendRanges(ts.rowBuf[:0], t.ranges)
	if uint64(len(ts.rowBuf)) > b.bytes/inLogTable {
		return pack.Place{}, false
	}
	return ts.packs.Link(ts.index, entry[from:to], from, string(payloadHead(nil, b.count)), string(ts.rowBuf), b.lastExpiry)
}
