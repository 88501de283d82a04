package engine

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
)

// storedScanMax limits how many offsets one call of StoredBytes scans block headers for.
const storedScanMax = 1 << 19

// StoredBytes implements Engine.StoredBytes.
func (ts *topicState) StoredBytes(topics []proto.TopicInfo, now int64) ([]uint64, error) {
	ts.DBMu.RLock()
	defer ts.DBMu.RUnlock()
	if err := ts.Err(); err != nil {
		return nil, err
	}
	sizes, budget := make([]uint64, len(topics)), int64(storedScanMax)
	for i := range topics {
		t := &topics[i]
		visible := t.Next - t.First - t.Dead
		var messages, bytes uint64
		for key := t.First >> store.ChunkShift; visible > 0 && key<<store.ChunkShift < t.Next; key++ {
			c, err := ts.measureChunk(t.Incarnation, key, now, &budget)
			if err != nil {
				return nil, err
			}
			messages, bytes = messages+c.n, bytes+c.bytes
		}
		average := float64(t.Bytes) / float64(max(t.Published, 1))
		if messages > visible { // this replica has not applied a removal yet, or has applied later publishes
			bytes = uint64(float64(bytes) * float64(visible) / float64(messages))
		}
		sizes[i] = bytes + uint64(float64(visible-min(messages, visible)+t.Delayed)*average)
	}
	return sizes, nil
}

// measureChunk returns the count and size of a chunk's live messages, and subtracts the offsets that it scans from budget. With no budget
// left it returns only what is cached.
func (ts *topicState) measureChunk(inc, key uint64, now int64, budget *int64) (rangeCount, error) {
	ts.Mu.RLock()
	defer ts.Mu.RUnlock()
	t := ts.byInc[inc]
	if ts.DB == nil || t == nil || key<<store.ChunkShift >= t.next || (key+1)<<store.ChunkShift <= max(t.first, t.gone) {
		return rangeCount{}, nil
	}
	ts.countMu.Lock()
	defer ts.countMu.Unlock()
	now = max(now, ts.Stamp.Cluster)
	cached := t.cachedCount(key, now)
	if *budget <= 0 {
		return cached, nil
	}
	if _, err := ts.countChunk(t, key, now); err != nil {
		return rangeCount{}, err
	}
	c := t.cachedCount(key, now)
	*budget -= int64(c.to - cached.to)
	return c, nil
}
