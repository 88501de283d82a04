package wal

import (
	"testing"
	"testing/synctest"
	"time"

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
		if w.syncTime.observe(time.Duration(step.took), step.bytes); w.SyncTime() != time.Duration(step.want) {
			t.Errorf("step %d: %d, want %d", i, w.SyncTime(), step.want)
		}
	}
}

// A log writes no marker while two other nodes sync on its disk, and does write one when it stays idle. Time is virtual.
func TestMarkerWaitsForOtherNodes(t *testing.T) {
	const ms = time.Millisecond
	for latency, delay := range map[time.Duration]time.Duration{ms / 5: 5 * ms, 5 * ms: 20 * ms, 20 * ms: 80 * ms, 90 * ms: 200 * ms} {
		synctest.Test(t, func(t *testing.T) {
			d := sim.New(1, sim.Options{})
			d.SetSyncLatency(func() time.Duration { return latency })
			w := mustOpen(t, Options{Dir: "/log", FS: d, SegmentSize: 1 << 20, Prefill: -1})
			defer w.Close()
			time.Sleep(time.Minute)
			before := w.Stats().Markers
			for i := range uint64(10) {
				time.Sleep(2*latency + ms)
				must(t, w.WaitDurable(appendTo(t, w.Shard(0), i+1, 1, 10), nil))
			}
			time.Sleep(delay + latency)
			synctest.Wait()
			if n := w.Stats().Markers - before; n != 1 {
				t.Errorf("syncs of %s: %d markers, want one at the end", latency, n)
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
