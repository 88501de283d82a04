package wal

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/wal/disk/sim"
)

// checkEntries checks that shard 0 has that many entries, as appendTo made them.
func checkEntries(t *testing.T, w *WAL, count uint64, size func(index uint64) int) {
	t.Helper()
	for i := uint64(1); i <= count; i++ {
		var e Entry
		must(t, w.Shard(0).Get(i, &e))
		if !bytes.Equal(e.Data, payload(i, size(i))) {
			t.Fatalf("entry %d changed", i)
		}
	}
}

// volume is the cost of syncs on a disk without a burst allowance.
type volume struct {
	overwrite, unwritten time.Duration
	bytesPerSecond       int64
}

// write returns the times of many batches in ascending order, their mean, and the time without zeros.
func (v volume) write(z *zeroer, batch int64) (times []time.Duration, mean, plain time.Duration) {
	cost := func(base time.Duration, bytes int64) time.Duration {
		return base + time.Duration(bytes*int64(time.Second)/v.bytesPerSecond)
	}
	const batches = 20_000
	var total time.Duration
	for zeroed, i := int64(0), 0; i < batches; i, zeroed = i+1, max(zeroed-batch, 0) {
		kind, took := overwrite, cost(v.overwrite, batch)
		if zeroed < batch {
			kind, took = unwritten, cost(v.unwritten, batch)
			if cycle := z.begin(batch, batchBytesAt(v.overwrite)); cycle > 0 {
				kind, took, zeroed = withZeros, cost(v.unwritten, cycle), cycle
			}
		}
		z.observe(kind, batch, zeroed, took)
		times, total = append(times, took), total+took
	}
	slices.Sort(times)
	return times, total / batches, cost(v.unwritten, batch)
}

// One log meets each disk in turn, and zeroes only while that pays.
func TestZeroingFollowsTheCost(t *testing.T) {
	const us = time.Microsecond
	gp3, small := volume{900 * us, 2700 * us, 125 << 20}, volume{2000 * us, 6000 * us, 30 << 20}
	var z zeroer
	for _, c := range []struct {
		name  string
		disk  volume
		batch int64
		// most is the highest mean, as a share of that without zeros.
		most float64
	}{
		{"small batches on a cloud volume", gp3, 16 << 10, 0.45},
		{"large ones", gp3, 400 << 10, 1.03},
		{"small ones again", gp3, 4 << 10, 0.5},
		{"a volume that has turned slow", volume{100_000 * us, 300_000 * us, 125 << 20}, 16 << 10, 0.4},
		{"the largest batches on a very slow one", volume{500_000 * us, 1_500_000 * us, 125 << 20}, 8 << 20, 0.6},
		{"and with little bandwidth", volume{100_000 * us, 300_000 * us, 10 << 20}, 8 << 20, 1.15},
		{"few IOPS", small, 16 << 10, 0.55},
		{"little bandwidth", small, 200 << 10, 1.03},
		{"a fast disk", volume{84 * us, 137 * us, 2 << 30}, 4 << 10, 1.03},
		{"a file system on which all syncs cost the same", volume{500 * us, 500 * us, 500 << 20}, 32 << 10, 1.03},
	} {
		if _, mean, plain := c.disk.write(&z, c.batch); float64(mean) > c.most*float64(plain) {
			t.Errorf("%s: a batch takes %v, and %v without zeros", c.name, mean, plain)
		}
	}
}

// Zeros never stall the log, and they delay few batches or delay them little.
func TestZerosAreBoundedInTime(t *testing.T) {
	for _, latency := range []time.Duration{time.Millisecond, 2 * time.Millisecond, 100 * time.Millisecond, 400 * time.Millisecond} {
		for _, bandwidth := range []int64{12 << 20, 30 << 20, 125 << 20} {
			var z zeroer
			for _, batch := range []int64{4 << 10, 8 << 20, 64 << 10, 600 << 10, 16 << 10, 8 << 20} {
				times, _, plain := volume{latency, 3 * latency, bandwidth}.write(&z, batch)
				// A publish waits for three nodes, so this is about its p99.
				if p99, longest := times[len(times)*249/250], times[len(times)-1]; p99 > 2*plain || longest >= limits.StallMax {
					t.Errorf("%v and %d MiB/s: %d KiB take %v without zeros, and with them %v, or at most %v",
						latency, bandwidth>>20, batch>>10, plain, p99, longest)
				}
			}
		}
	}
}

func TestSmallBatchAmongLargeOnesBeginsNoCycle(t *testing.T) {
	var z zeroer
	for _, size := range []int64{batchBytes, blockSize, blockSize} {
		z.observe(unwritten, size, size, time.Millisecond)
	}
	if z.begin(blockSize, batchBytes) != 0 {
		t.Error("a cycle begins soon after a large batch")
	}
	z.observe(unwritten, blockSize, blockSize, time.Millisecond)
	if z.begin(blockSize, batchBytes) == 0 {
		t.Error("no cycle begins after three small batches")
	}
}

// Zeros add no write, overwrite no entry, and are not written to a reused segment.
func TestZerosArePartOfABatchsWrite(t *testing.T) {
	d := sim.New(1, sim.Options{})
	o := Options{Dir: "/log", FS: d, SegmentSize: 2 * zeroBytes, Prefill: -1, stepped: true}
	w := mustOpen(t, o)
	size := func(index uint64) int { return 100 + int(index%7)*30_000 }
	var index uint64
	// fill appends until the log leaves its segment, and returns how often its zeroed part has grown beyond the batches.
	fill := func() (cycles int) {
		for seg := w.tail.seg; w.tail.seg == seg; {
			zeroed, writes, syncs := seg.zeroed, d.OpsByKind()["write"], w.Stats().Syncs
			index++
			must(t, w.WaitDurable(appendTo(t, w.Shard(0), index, 1, size(index)), nil))
			if seg.zeroed > max(zeroed, seg.synced.Load()) {
				cycles++
			}
			if extra := d.OpsByKind()["write"] - writes - int(w.Stats().Syncs-syncs); extra != 0 {
				t.Fatalf("%d extra writes", extra)
			}
		}
		return cycles
	}
	fill()
	if cycles := fill(); cycles != 2 {
		t.Errorf("%d cycles in a new segment", cycles)
	}
	o.FS = d.Clone().Crash()
	recovered := mustOpen(t, o)
	checkEntries(t, recovered, index, size)
	must(t, recovered.Close())

	for range 2 {
		must(t, w.Shard(0).TruncatePrefix(index-1))
		fill()
	}
	if cycles := fill(); cycles != 0 {
		t.Errorf("%d cycles in a reused segment", cycles)
	}
	must(t, w.Close())
}

// On a very slow disk, a large batch begins a long cycle, whose zeros overwrite no entry either.
func TestLargeBatchesAreWrittenWithZerosOnASlowDisk(t *testing.T) {
	d := sim.New(1, sim.Options{})
	o := Options{Dir: "/log", FS: d, SegmentSize: 4 * zeroBytes, Prefill: -1, stepped: true}
	w := mustOpen(t, o)
	size := func(uint64) int { return zeroBatchMax + 100_000 }
	var index uint64
	for ahead := int64(0); ahead <= zeroBytes; ahead = w.tail.seg.zeroed - w.tail.off {
		index++
		if index > 100 {
			t.Fatal("no long cycle")
		}
		w.syncTime.estimate.Store(int64(500 * time.Millisecond))
		must(t, w.WaitDurable(appendTo(t, w.Shard(0), index, 1, size(index)), nil))
	}
	index++
	must(t, w.WaitDurable(appendTo(t, w.Shard(0), index, 1, size(index)), nil))
	o.FS = d.Clone().Crash()
	recovered := mustOpen(t, o)
	checkEntries(t, recovered, index, size)
	must(t, errors.Join(recovered.Close(), w.Close()))
}

// A failed write with zeros stops the log like any other, and loses nothing that was durable.
func TestWriteWithZerosFails(t *testing.T) {
	injected := errors.New("injected")
	for op, kind := range []string{"write", "sync"} {
		d := sim.New(1, sim.Options{})
		o := Options{Dir: "/log", FS: d, SegmentSize: 256 << 10, Prefill: -1, stepped: true}
		w := mustOpen(t, o)
		var index uint64
		for w.zeroer.measured < len(w.zeroer.plain) {
			index++
			must(t, w.WaitDurable(appendTo(t, w.Shard(0), index, 1, 100), nil))
		}
		d.FailAt(op+1, injected)
		err := w.WaitDurable(appendTo(t, w.Shard(0), index+1, 1, 100), nil)
		if !errors.Is(err, injected) || d.Failed() != kind || w.zeroer.buf == nil {
			t.Fatalf("%s: the log reports %v after a failed %q", kind, err, d.Failed())
		}
		_ = w.Close()
		o.FS = d.Crash()
		w = mustOpen(t, o)
		checkEntries(t, w, index, func(uint64) int { return 100 })
		must(t, w.Close())
	}
}
