package wal

// A log that starts without spare segments grows with its load: it begins with three smaller segments, and fills its pool of spare files
// only when it has reached a full-size one. With the default size an idle log takes 4 + 16 MiB instead of 4 × 64 MiB.

// growthShifts give the sizes of a new log's first three segments, as right shifts of Options.SegmentSize. The second segment is twice as
// large as the largest state record (a snapshot of all shards' state).
var growthShifts = [...]uint{4, 2, 1}

// growFromDefault is the smallest configured segment size at which a new log starts with smaller segments. Below it, that would save too
// little disk space.
const growFromDefault = 16 << 20

// planGrowth decides whether the log begins with smaller segments, starting with segment number first. It is called once, before the first
// one is made.
func (w *WAL) planGrowth(first uint64) {
	if w.opts.SegmentSize < w.opts.growFrom || len(w.prealloc.pool) > 0 {
		return
	}
	w.fullFrom = first + uint64(len(growthShifts))
	if 2*int64(w.stateBytes) > w.segmentSize(first) {
		w.fullFrom = 0
	}
}

// segmentSize returns the size of a segment that is created after Open.
func (w *WAL) segmentSize(id uint64) int64 {
	if id >= w.fullFrom {
		return w.opts.SegmentSize
	}
	shift := growthShifts[len(growthShifts)-int(w.fullFrom-id)]
	return max(w.opts.SegmentSize>>shift&^(blockSize-1), SegmentSizeMin)
}
