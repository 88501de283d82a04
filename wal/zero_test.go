package wal

import (
	"bytes"
	"errors"
	"testing"

	"tercet.dev/tercet/wal/disk/sim"
)

func TestZeroAhead(t *testing.T) {
	const segmentSize = 4 * zeroBytes
	for _, c := range []struct {
		name string
		// largeEvery is the distance between large batches, or 0 for none.
		largeEvery uint64
		// want is the number of writes beside the batches, while the log fills its second segment.
		want int
	}{
		{name: "small batches", want: segmentSize / zeroBytes},
		{name: "large batches", largeEvery: 1},
		{name: "small batches between large ones", largeEvery: zeroAfter},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := sim.New(1, sim.Options{})
			o := Options{Dir: "/log", FS: d, SegmentSize: segmentSize, Prefill: -1, stepped: true}
			w := mustOpen(t, o)
			entryBytes := func(index uint64) int {
				if c.largeEvery > 0 && index%c.largeEvery == 0 {
					return zeroBatchMax + 1
				}
				return 100
			}
			var index uint64
			// fill appends until the log leaves its segment, and returns the extra writes for the batches in that segment.
			fill := func() (extra int) {
				for seg := w.tail.seg; ; {
					writes, syncs := d.OpsByKind()["write"], w.Stats().Syncs
					index++
					must(t, w.WaitDurable(appendTo(t, w.Shard(0), index, 1, entryBytes(index)), nil))
					extra += d.OpsByKind()["write"] - writes - int(w.Stats().Syncs-syncs)
					if w.tail.seg != seg {
						return extra
					}
				}
			}
			fill()
			if got := fill(); got != c.want {
				t.Errorf("%d extra writes for a new segment, want %d", got, c.want)
			}

			// The zeros overwrite no entry.
			o.FS = d.Crash()
			w = mustOpen(t, o)
			for i := uint64(1); i <= index; i++ {
				var e Entry
				if must(t, w.Shard(0).Get(i, &e)); !bytes.Equal(e.Data, payload(i, entryBytes(i))) {
					t.Fatalf("entry %d changed", i)
				}
			}
			must(t, w.Close())
		})
	}
}

// A log that reuses its segments writes each block once.
func TestNoZeroAheadInReusedSegments(t *testing.T) {
	d := sim.New(1, sim.Options{})
	w := mustOpen(t, Options{Dir: "/log", FS: d, SegmentSize: 64 << 10, Prefill: -1, stepped: true})
	s := w.Shard(0)
	write := func(from, to uint64) {
		for i := from; i < to; i++ {
			must(t, w.WaitDurable(appendTo(t, s, i, 1, 100), nil))
			must(t, s.TruncatePrefix(i-1))
		}
	}
	write(1, 100)
	writes, syncs := d.OpsByKind()["write"], w.Stats().Syncs
	write(100, 200)
	if writes, batches := d.OpsByKind()["write"]-writes, int(w.Stats().Syncs-syncs); writes != batches {
		t.Errorf("%d writes for %d batches", writes, batches)
	}
	must(t, w.Close())
}

// A failed zero-fill stops the log like any other failed write, and loses nothing that was durable.
func TestZeroAheadFails(t *testing.T) {
	injected := errors.New("injected")
	// start returns a log with count entries, each in a batch of its own.
	start := func(count uint64) (*sim.Disk, Options, *WAL) {
		d := sim.New(1, sim.Options{})
		o := Options{Dir: "/log", FS: d, SegmentSize: 2 * zeroBytes, Prefill: -1, stepped: true}
		w := mustOpen(t, o)
		for i := uint64(1); i <= count; i++ {
			must(t, w.WaitDurable(appendTo(t, w.Shard(0), i, 1, 100), nil))
		}
		return d, o, w
	}
	// Find the last zero-fill of the second segment. Its write and sync are the last two operations of its batch.
	d, _, w := start(0)
	var index uint64
	for first := w.tail.seg; w.tail.seg == first || w.tail.seg.zeroed < w.tail.seg.size; {
		index++
		must(t, w.WaitDurable(appendTo(t, w.Shard(0), index, 1, 100), nil))
	}
	ops := d.Ops()
	must(t, w.Close())

	for kind, op := range map[string]int{"write": ops - 1, "sync": ops} {
		d, o, w := start(index - 1)
		d.FailAt(op-d.Ops(), injected)
		_ = w.WaitDurable(appendTo(t, w.Shard(0), index, 1, 100), nil) // the batch is durable before the failure
		if err := w.Err(); !errors.Is(err, injected) || d.Failed() != kind {
			t.Fatalf("%s: the log reports %v after a failed %q", kind, err, d.Failed())
		}
		_ = w.Close()
		o.FS = d.Crash()
		w = mustOpen(t, o)
		if last := w.Shard(0).Last(); last != index {
			t.Errorf("%s: the log ends at %d, want %d", kind, last, index)
		}
		must(t, w.Close())
	}
}
