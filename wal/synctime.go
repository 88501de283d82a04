package wal

import (
	"slices"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/limits"
)

const (
	// latencyBatchMax is the largest batch whose duration shows the disk's latency and not its bandwidth.
	latencyBatchMax = 64 << 10
	// A log that is idle for less than markerSyncs sync times may only be waiting for the other nodes, which can share its disk. A marker
	// would delay them and the next batch. markerDelayMax bounds the time for which the last batch has no proof.
	markerSyncs    = 4
	markerDelayMax = 200 * time.Millisecond
	// markerDelayBusy is the delay while batches come more often than that, so that a light load does not sync twice for each.
	markerDelayBusy = 150 * time.Millisecond
	// A slow disk needs larger batches to reach its bandwidth: batchBytesPerMilli for each millisecond of a sync.
	batchBytesPerMilli = 100 << 10
)

// syncTimer estimates the disk's latency as the shortest of the last syncs, which ignores stalls.
type syncTimer struct {
	recent   [4]time.Duration // guarded by WAL.commitMu
	estimate atomic.Int64
	// slow is set by WAL.SetSlow. The estimate does not fall meanwhile.
	slow atomic.Bool
}

func (s *syncTimer) observe(d time.Duration, bytes int64) {
	if bytes > latencyBatchMax && int64(d) >= s.estimate.Load() {
		return
	}
	if s.recent[0] == 0 {
		s.recent = [...]time.Duration{d, d, d, d}
	}
	copy(s.recent[1:], s.recent[:])
	s.recent[0] = d
	if shortest := int64(slices.Min(s.recent[:])); !s.slow.Load() || shortest > s.estimate.Load() {
		s.estimate.Store(shortest)
	}
}

// SetSlow tells the log whether its disk is known to be slow, or to have been so just now. While it is, batches may grow to
// their limit, and SyncTime does not fall.
//
// The log cannot always find that out by itself. If a disk turns slow while appends do not wait for it, every batch is full, and
// the time of a full batch does not tell high latency from low bandwidth.
func (w *WAL) SetSlow(slow bool) { w.syncTime.slow.Store(slow) }

// SyncTime estimates how long the disk takes to write and sync a small batch.
func (w *WAL) SyncTime() time.Duration { return time.Duration(w.syncTime.estimate.Load()) }

// markerDelay returns the idle time after which a marker is written. It is negative if none is.
func (w *WAL) markerDelay(busy bool) time.Duration {
	if w.opts.MarkerDelay != 0 {
		return w.opts.MarkerDelay
	}
	least := MarkerDelayDefault
	if busy {
		least = markerDelayBusy
	}
	return min(max(markerSyncs*w.SyncTime(), least), markerDelayMax)
}

// batchBytesMax returns how large a batch may grow. Open relies on the upper limit (invariant 3).
func (w *WAL) batchBytesMax() int64 {
	if w.syncTime.slow.Load() {
		return limits.WALRecordBytesMax
	}
	return batchBytesAt(w.SyncTime())
}

func batchBytesAt(syncTime time.Duration) int64 {
	return min(max(syncTime.Milliseconds()*batchBytesPerMilli, batchBytes), limits.WALRecordBytesMax)
}
