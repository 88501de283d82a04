package hll

import (
	"bytes"
	"sync/atomic"
)

// Counts remembers the counts of some values, in at most 2 MiB. Valkey keeps a count in its value, which makes PFCOUNT a write. It is
// safe for concurrent use, and no result depends on its contents.
type Counts [64]atomic.Pointer[counted]

type counted struct {
	value []byte
	count int64
}

// Of returns the count of a value. slot is a hash of its key.
func (c *Counts) Of(slot uint64, value []byte) (int64, error) {
	last := &c[slot%uint64(len(c))]
	if known := last.Load(); known != nil && bytes.Equal(known.value, value) {
		return known.count, nil
	}
	var s Sketch
	if err := s.Parse(value); err != nil {
		return 0, err
	}
	count := s.Count()
	last.Store(&counted{bytes.Clone(value), count})
	return count, nil
}
