package wal

import (
	"bytes"
	"testing"

	"tercet.dev/tercet/wal/disk"
	"tercet.dev/tercet/wal/disk/sim"
)

// fullLog returns a closed log of 60 entries whose pool is full, on a disk with so many bytes free.
func fullLog(t *testing.T, free int64) (*sim.Disk, Options) {
	t.Helper()
	const capacity = 64 << 20
	d := sim.New(1, sim.Options{Capacity: capacity})
	o := Options{Dir: "/log", FS: d, SegmentSize: 512 << 10, Reserve: 1 << 20, growFrom: 1, stepped: true}
	w := mustOpen(t, o)
	for i := uint64(1); i <= 60; i++ {
		must(t, w.WaitDurable(appendTo(t, w.Shard(0), i, 1, 10_000), nil))
	}
	must(t, w.Close())
	d.SetCapacity(capacity - freeOn(t, d) + free)
	return d, o
}

func freeOn(t *testing.T, d *sim.Disk) int64 {
	t.Helper()
	free, err := d.Free("/log")
	must(t, err)
	return free
}

// restart opens the log, appends an entry and closes it.
func restart(t *testing.T, o Options) {
	t.Helper()
	w := mustOpen(t, o)
	s := w.Shard(0)
	must(t, w.WaitDurable(appendTo(t, s, s.Last()+1, 1, 100), nil))
	must(t, w.Close())
}

func TestRestartsBelowTheReserveTakeNoSpace(t *testing.T) {
	d, o := fullLog(t, 900<<10)
	for range 60 {
		restart(t, o)
	}
	if free := freeOn(t, d); free < 900<<10 {
		t.Errorf("%d KiB are free after 60 restarts, and 900 were before", free>>10)
	}
	w := mustOpen(t, o)
	if s := w.Shard(0); s.First() != 1 || s.Last() != 120 {
		t.Errorf("the log holds %d to %d, want 1 to 120", s.First(), s.Last())
	}
	must(t, w.Close())
}

// A linked segment is not continued, so each of these starts needs a new one while the pool cannot be refilled.
func TestStartSucceedsWhenThePoolCannotBeRefilled(t *testing.T) {
	d, o := fullLog(t, 900<<10)
	for range 6 {
		w := mustOpen(t, o)
		last := w.tail.seg.path
		must(t, w.Close())
		must(t, d.Link(last, last+".link"))
	}
}

func TestStartOnAnExhaustedDiskLeavesHeadroom(t *testing.T) {
	d, o := fullLog(t, 0)
	for range 5 {
		restart(t, o)
		if free := freeOn(t, d); free < o.SegmentSize {
			t.Fatalf("%d bytes are free after a start, want a segment's size", free)
		}
	}
}

// Two torn writes at one offset: the first leaves a batch without its header block, the second only a header block. Together they must not
// make a batch.
func TestResumeClearsRemnantsOfATornBatch(t *testing.T) {
	d := sim.New(1, sim.Options{})
	o := Options{Dir: "/log", FS: d, SegmentSize: 512 << 10, MarkerDelay: -1, stepped: true}
	w := mustOpen(t, o)
	path, at := w.tail.seg.path, w.tail.off
	must(t, w.WaitDurable(appendTo(t, w.Shard(0), 1, 1, 10*blockSize), nil))
	must(t, w.Close())
	f, err := d.Open(path, disk.Buffered)
	must(t, err)
	_, err = f.WriteAt(make([]byte, blockSize), at)
	must(t, err)

	w = mustOpen(t, o)
	if w.tail.seg.path != path || w.Shard(0).Last() != 0 {
		t.Fatalf("the log continues in %s after entry %d", w.tail.seg.path, w.Shard(0).Last())
	}
	rest := make([]byte, 12*blockSize)
	_, err = f.ReadAt(rest, w.tail.off)
	must(t, err)
	if !bytes.Equal(rest, make([]byte, len(rest))) {
		t.Error("blocks of the torn batch remain after the end of the log")
	}
	must(t, f.Close())
	must(t, w.Close())
}
