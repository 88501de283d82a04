package wal

import (
	"testing"
	"testing/synctest"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/wal/disk/sim"
)

func TestSyncTime(t *testing.T) {
	var w WAL
	for i, step := range []struct{ took, bytes, want int64 }{
		{2, 4096, 2},
		{900, 4096, 2}, {2, 4096, 2}, // a stall
		{30, 1 << 20, 2}, {30, 1 << 20, 2}, {30, 1 << 20, 2}, {30, 1 << 20, 2}, // low bandwidth
		{20, 4096, 2}, {20, 4096, 2}, {20, 4096, 2}, {20, 4096, 20},
		{5, 1 << 20, 5},
	} {
		w.syncTime.observe(time.Duration(step.took), step.bytes)
		if w.SyncTime() != time.Duration(step.want) {
			t.Errorf("step %d: %d, want %d", i, w.SyncTime(), step.want)
		}
	}
}

// A disk that has been fast for a moment can turn slow again under full batches, which do not show its latency.
func TestSyncTimeDoesNotFallWhileSlow(t *testing.T) {
	var w WAL
	for i, step := range []struct {
		slow       bool
		took, want time.Duration
	}{{false, 100, 100}, {true, 500, 500}, {true, 1, 500}, {false, 1, 1}} {
		w.SetSlow(step.slow)
		for range w.syncTime.recent {
			w.syncTime.observe(step.took, blockSize)
		}
		if w.SyncTime() != step.want {
			t.Errorf("step %d: %d, want %d", i, w.SyncTime(), step.want)
		}
	}
}

// A log writes no marker while two other nodes sync on its disk, nor between the batches of a light load. It does write one
// soon after a lone batch, and within 200 ms after the last of many. Time is virtual.
func TestMarkerWaitsForOtherNodes(t *testing.T) {
	const ms = time.Millisecond
	for latency, delay := range map[time.Duration]time.Duration{ms / 5: 5 * ms, 5 * ms: 20 * ms, 20 * ms: 80 * ms, 90 * ms: 200 * ms} {
		synctest.Test(t, func(t *testing.T) {
			d := sim.New(1, sim.Options{})
			d.SetSyncLatency(func() time.Duration { return latency })
			w := mustOpen(t, Options{Dir: "/log", FS: d, SegmentSize: 1 << 20, Prefill: -1})
			defer w.Close()
			time.Sleep(time.Minute)
			var index uint64
			markers := func(batches int, gap, wait time.Duration) int64 {
				before := w.Stats().Markers
				for range batches {
					time.Sleep(gap)
					index++
					must(t, w.WaitDurable(appendTo(t, w.Shard(0), index, 1, 10), nil))
				}
				time.Sleep(wait + latency)
				synctest.Wait()
				return w.Stats().Markers - before
			}
			if n := markers(1, time.Second, delay); n != 1 {
				t.Errorf("syncs of %s: %d markers after a lone batch", latency, n)
			}
			time.Sleep(time.Second)
			if n := markers(10, 2*latency+ms, 200*ms); n != 1 {
				t.Errorf("syncs of %s: %d markers, want one at the end", latency, n)
			}
			if n := markers(50, 100*ms, 200*ms); n < 1 || n > 3 {
				t.Errorf("syncs of %s: %d markers for ten batches a second", latency, n)
			}
		})
	}
}

func TestSlowDiskFillsSegmentsInFewSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := sim.New(1, sim.Options{NoAllocate: true})
		d.SetSyncLatency(func() time.Duration { return 20 * time.Millisecond })
		w := mustOpen(t, Options{Dir: "/log", FS: d, SegmentSize: 8 * fillChunk, Prefill: -1})
		defer w.Close()
		time.Sleep(time.Minute)
		if s := w.Stats(); s.Pool != 1 || d.OpsByKind()["sync"]-int(s.Syncs) != 2 {
			t.Errorf("%v, want one sync for each of two segments beside those of %+v", d.OpsByKind(), s)
		}
	})
}

// At 1 MiB for each sync, a disk that takes 900 ms could not keep up with any bulk load.
func TestSlowDiskGetsLargeBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := sim.New(1, sim.Options{})
		d.SetSyncLatency(func() time.Duration { return 900 * time.Millisecond })
		var largest int
		o := Options{Dir: "/log", FS: d, SegmentSize: 12 << 20, Prefill: -1,
			ObserveSync: func(_ time.Duration, bytes int) { largest = max(largest, bytes) }}
		w := mustOpen(t, o)
		const entries, size = 300, 100 << 10
		var lsn LSN
		for i := range uint64(entries) {
			lsn = appendTo(t, w.Shard(0), i+1, 1, size)
		}
		must(t, w.WaitDurable(lsn, nil))
		crashed := d.Clone().Crash()
		must(t, w.Close())
		if largest < 7<<20 || largest > limits.WALRecordBytesMax {
			t.Errorf("the largest batch has %d bytes", largest)
		}
		o.FS = crashed
		w = mustOpen(t, o)
		defer w.Close()
		checkEntries(t, w, entries, func(uint64) int { return size })
	})
}

// The disk turns slow under full batches, so the log has to be told.
func TestSetSlowAllowsLargeBatches(t *testing.T) {
	for slow, want := range map[bool]int{false: batchBytes, true: limits.WALRecordBytesMax} {
		synctest.Test(t, func(t *testing.T) {
			d := sim.New(1, sim.Options{})
			var largest int
			w := mustOpen(t, Options{Dir: "/log", FS: d, SegmentSize: 12 << 20, Prefill: -1,
				ObserveSync: func(_ time.Duration, bytes int) { largest = max(largest, bytes) }})
			d.SetSyncLatency(func() time.Duration { return 300 * time.Millisecond })
			w.SetSlow(slow)
			var lsn LSN
			for i := range uint64(300) {
				lsn = appendTo(t, w.Shard(0), i+1, 1, 100<<10)
			}
			must(t, w.WaitDurable(lsn, nil))
			must(t, w.Close())
			if largest < want*7/8 || largest > want {
				t.Errorf("slow %t: the largest batch has %d bytes, want about %d", slow, largest, want)
			}
		})
	}
}
