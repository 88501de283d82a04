package rowbuf

import (
	"bytes"
	"slices"
)

// A cloud volume needs this many overlapping reads to reach its IOPS. Rows that would exceed prefetchersMax are skipped.
const (
	prefetchers    = 8
	prefetchersMax = 4 * prefetchers
)

// Prefetch reads stored rows into Pebble's cache in the background, so that a later Get does not wait for the disk. It
// is called like a read, but its own reads need no lock: they change nothing, and Close waits for them.
func (b *Buffer) Prefetch(keys [][]byte, spawn func(func())) {
	s := b.store
	keys = slices.DeleteFunc(keys, func(key []byte) bool {
		_, known := s.cache.get(key)
		return known
	})
	if len(keys) == 0 || s.prefetching.Load() > prefetchersMax-prefetchers {
		return
	}
	for first := range min(prefetchers, len(keys)) { // each takes its rows in the order in which they will be needed
		s.prefetching.Add(1)
		s.prefetched.Add(1)
		spawn(func() {
			defer s.prefetched.Done()
			defer s.prefetching.Add(-1)
			it, err := s.newIter()
			if err != nil {
				return
			}
			defer it.Close()
			// The Get that needs a row reports an error.
			for i, key := first, bytes.Clone(s.prefix); i < len(keys) && it.Error() == nil; i += prefetchers {
				key = append(key[:len(s.prefix)], keys[i]...)
				seekExactly(it, key) // rows are stored with their keys, so this reads the value too
			}
		})
	}
}
