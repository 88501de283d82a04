package wal

import (
	"testing"

	"tercet.dev/tercet/wal/disk/sim"
)

// Preloaded entries are served from memory, within the ring's bound, and are truncated and evicted like appended ones.
func TestPreload(t *testing.T) {
	const entryBytes, ringBytes = 8 << 10, 100 << 10
	o := Options{Dir: "/log", FS: sim.New(1, sim.Options{}), SegmentSize: 64 << 10, RingBytes: ringBytes}
	w := mustOpen(t, o)
	must(t, w.Shard(0).Preload(1)) // an empty log
	for i := uint64(1); i <= 40; i++ {
		appendTo(t, w.Shard(0), i, 1, entryBytes)
	}
	must(t, w.Close())

	for _, c := range []struct {
		from        uint64
		least, most int
	}{{from: 41}, {from: 38, least: 3, most: 3}, {from: 1, least: 6, most: ringBytes / entryBytes}} {
		w = mustOpen(t, o)
		s := w.Shard(0)
		must(t, s.Preload(c.from))
		if n := s.recent.len(); n < c.least || n > c.most || w.Stats().RingBytes > ringBytes {
			t.Errorf("from %d: %d entries in %d bytes", c.from, n, w.Stats().RingBytes)
		}
		must(t, w.Close())
	}

	w = mustOpen(t, o)
	s := w.Shard(0)
	must(t, s.Preload(36))
	must(t, s.Preload(36))
	check := func(from, through, newTermFrom uint64) {
		t.Helper()
		for i := from; i <= through; i++ {
			var e Entry
			must(t, s.Get(i, &e))
			if e.Index != i || (e.Term == 2) != (i >= newTermFrom) || len(e.Data) != entryBytes {
				t.Fatalf("entry %d was read as %d of term %d with %d bytes", i, e.Index, e.Term, len(e.Data))
			}
		}
	}
	w.chunks.chunks = nil
	reads := w.Stats().DiskReads
	check(36, 40, 41)
	if w.Stats().DiskReads != reads {
		t.Error("a preloaded entry was read from the disk")
	}
	_, err := s.TruncateSuffix(39)
	must(t, err)
	for i := uint64(39); i <= 60; i++ {
		must(t, w.WaitDurable(appendTo(t, s, i, 2, entryBytes), nil))
		check(35, i, 39)
	}
	if got := w.Stats().RingBytes; got > ringBytes {
		t.Errorf("%d bytes in the ring", got)
	}
	s.Forget(60, 0)
	if got := w.Stats().RingBytes; got != 0 || w.ring.refs.len() != 0 {
		t.Errorf("%d bytes and %d references are left", got, w.ring.refs.len())
	}
	must(t, w.Close())
}
