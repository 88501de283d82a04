package pack

import "github.com/cockroachdb/pebble/v2/vfs"

// aheadBytes is the size of the windows that a ReadAhead prefetches.
const aheadBytes = 256 << 10

// ReadAhead reads many blocks of the same packs. Packs are open for random access, so each small block would otherwise
// cost one disk operation, which competes with the log's syncs. It is for one goroutine.
type ReadAhead struct {
	set   *Set
	reads map[window]int
}

type window struct{ pack, number uint64 }

// NewReadAhead returns a ReadAhead for one sequential scan of payload files.
func (p *Set) NewReadAhead() *ReadAhead { return &ReadAhead{set: p, reads: make(map[window]int)} }

// Read returns a block's payload, like Set.Read. The second read within the same aheadBytes of a file prefetches that whole range, so
// isolated blocks cost no extra I/O.
func (r *ReadAhead) Read(topic, base uint64, at Location) ([]byte, error) {
	w := window{at.Pack, at.offset / aheadBytes}
	r.reads[w]++
	if r.reads[w] == 2 {
		// Prefetching is only a hint. The read below reports any error.
		_ = r.set.use(w.pack, func(f vfs.File) error { return f.Prefetch(int64(w.number*aheadBytes), aheadBytes) })
	}
	return r.set.Read(topic, base, at)
}
