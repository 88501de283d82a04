package engine

import "tercet.dev/tercet/engine/internal/pack"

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
	if !ts.Packs.Leaves(b.Bytes) || b.Own {
		return pack.Place{}, false
	}
	from, to := t.ranges[0].From, t.ranges[len(t.ranges)-1].To
	if uint64(to-from) > inLogSpread*b.Bytes {
		return pack.Place{}, false
	}
	ts.RowBuf = pack.AppendRanges(ts.RowBuf[:0], t.ranges)
	if uint64(len(ts.RowBuf)) > b.Bytes/inLogTable {
		return pack.Place{}, false
	}
	return ts.Packs.Link(ts.Index, entry[from:to], from, string(payloadHead(nil, b.Count)), string(ts.RowBuf), b.LastExpiry)
}
