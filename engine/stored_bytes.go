package engine

// storedScanMax limits how many offsets one call of StoredBytes scans block headers for.
const storedScanMax = 1 << 19

// StoredBytes returns the approximate size of the visible and delayed messages of each topic, at cluster time now. topics may come from
// another replica.
//
// Sizes come from block headers and are cached with the counts of each chunk. Messages that are delayed, not applied here yet, or beyond
// what one call reads count with the topic's average size, so repeated calls on a large backlog converge. Apply runs between chunks.
func (e *Engine) StoredBytes(topics []TopicInfo, now int64) ([]uint64, error) {
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	if err := e.Err(); err != nil {
		return nil, err
	}
	sizes, budget := make([]uint64, len(topics)), int64(storedScanMax)
	for i := range topics {
		t := &topics[i]
		visible := t.Next - t.First - t.Dead
		var messages, bytes uint64
		for key := t.First >> chunkShift; visible > 0 && key<<chunkShift < t.Next; key++ {
			c, err := e.measureChunk(t.Incarnation, key, now, &budget)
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
func (e *Engine) measureChunk(inc, key uint64, now int64, budget *int64) (rangeCount, error) {
	e.mu.RLock()
	defer e.mu.RUnlock()
	t := e.byInc[inc]
	if e.db == nil || t == nil || key<<chunkShift >= t.next || (key+1)<<chunkShift <= max(t.first, t.gone) {
		return rangeCount{}, nil
	}
	e.countMu.Lock()
	defer e.countMu.Unlock()
	now = max(now, e.stamp.Cluster)
	cached := t.cachedCount(key, now)
	if *budget <= 0 {
		return cached, nil
	}
	if _, err := e.countChunk(t, key, now); err != nil {
		return rangeCount{}, err
	}
	c := t.cachedCount(key, now)
	*budget -= int64(c.to - cached.to)
	return c, nil
}
