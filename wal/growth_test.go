package wal

import (
	"bytes"
	"slices"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/wal/disk/sim"
)

func growingOptions() Options {
	return Options{Dir: "/log", FS: sim.New(1, sim.Options{}), SegmentSize: 512 << 10, growFrom: 1, stepped: true}
}

func segmentSizes(w *WAL) (kib []int64) {
	for _, seg := range w.segs {
		kib = append(kib, seg.size>>10)
	}
	return kib
}

func TestLogGrowsWithLoad(t *testing.T) {
	o := growingOptions()
	w := mustOpen(t, o)
	s := w.Shard(0)
	must(t, w.WaitDurable(appendTo(t, s, 1, 1, 100), nil))
	if got := w.Stats().Bytes; got != (32+128)<<10 {
		t.Fatalf("a log of one entry takes %d KiB, want 32 + 128", got>>10)
	}
	for i := uint64(2); i <= 60; i++ {
		must(t, w.WaitDurable(appendTo(t, s, i, 1, 10_000), nil))
	}
	if got, want := segmentSizes(w), []int64{32, 128, 256, 512}; !slices.Equal(got, want) || w.Stats().Pool != PrefillDefault+1 {
		t.Fatalf("segments of %v KiB and a pool of %d, want %v and a full pool", got, w.Stats().Pool, want)
	}
	must(t, w.Close())

	w = mustOpen(t, o)
	if got := w.tail.seg.size; got != o.SegmentSize || w.Shard(0).Last() != 60 {
		t.Errorf("a log with a pool restarts with a segment of %d bytes and %d entries", got, w.Shard(0).Last())
	}
	must(t, w.Close())
}

func TestLargestRecordSkipsSmallSegments(t *testing.T) {
	o := growingOptions()
	o.stepped = false
	w := mustOpen(t, o)
	size := int(w.recordMax()) - recordHeaderSize - 1
	must(t, w.WaitDurable(appendTo(t, w.Shard(0), 1, 1, size), nil))
	must(t, w.Close())

	w = mustOpen(t, o)
	var e Entry
	must(t, w.Shard(0).Get(1, &e))
	if !bytes.Equal(e.Data, payload(1, size)) {
		t.Error("the entry changed")
	}
	must(t, w.Close())
}

func TestLowSpaceDeletesSpareSegments(t *testing.T) {
	d := sim.New(1, sim.Options{Capacity: 1 << 20})
	w := mustOpen(t, Options{Dir: "/log", FS: d, SegmentSize: 32 << 10, Prefill: 1, stepped: true})
	s := w.Shard(0)
	for i := uint64(1); i <= 20; i++ {
		must(t, w.WaitDurable(appendTo(t, s, i, 1, 7000), nil))
	}
	must(t, s.TruncatePrefix(20))
	must(t, w.WaitDurable(w.Written(), nil))
	if got := len(w.prealloc.pool); got != 1+poolSpare {
		t.Fatalf("a pool of %d with plenty of space", got)
	}
	w.opts.Reserve = 1 << 20
	_, err := w.Space()
	must(t, err)
	w.prealloc.pass()
	if got := len(w.prealloc.pool); got != 1 {
		t.Errorf("a pool of %d below the reserve", got)
	}
	must(t, w.Close())
}

// A start that takes a spare file for a new segment refills the pool, and then has nothing more to do.
func TestPreallocatorRestsAfterAStart(t *testing.T) {
	d := sim.New(1, sim.Options{})
	o := Options{Dir: "/log", FS: d, SegmentSize: 4 * fillChunk}
	w := mustOpen(t, o)
	last := w.segs[0].path
	testenv.Eventually(t, "a full pool", func() bool { return w.Stats().Pool > PrefillDefault })
	must(t, w.Close())
	must(t, d.Link(last, "/log/linked")) // a linked segment cannot be continued

	o.Prefill = PrefillDefault + 1
	w = mustOpen(t, o)
	defer w.Close()
	k := &w.prealloc
	k.work.Lock()
	defer k.work.Unlock()
	for range 20 {
		more, err := k.advance()
		must(t, err)
		if !more {
			return
		}
	}
	t.Error("the preallocator keeps creating and deleting files")
}
