package speculation

import (
	"bytes"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/kv"
)

// rowCache is a direct-mapped cache of the applied rows that a speculation has read. The scripts of
// a batch look up the same few keys, which then takes neither the engine's lock nor its layers.
//
// A change of a key that was read makes the speculation stale. Counters change without that, but a
// transaction changes them only relatively.
type rowCache struct {
	slots [256]cachedRow
	// filled lists the slots in use.
	filled []uint8
}

type cachedRow struct{ key, value []byte }

const cachedRowBytesMax = 8 << 10

func (c *rowCache) forget() {
	for _, i := range c.filled {
		c.slots[i] = cachedRow{key: c.slots[i].key[:0]}
	}
	c.filled = c.filled[:0]
}

// cachedRows reads the applied rows through the speculation's cache.
type cachedRows struct {
	kv.RowReader
	s *Speculation
}

// Get implements kv.RowReader.
func (r *cachedRows) Get(key []byte) ([]byte, bool, error) {
	s, i := r.s, uint8(xxhash.Sum64(key))
	c := &s.scratch.rows
	slot := &c.slots[i]
	if bytes.Equal(slot.key, key) && s.err == nil && !s.listed && !s.stale.Load() {
		return slot.value, slot.value != nil, nil
	}
	value, found, err := r.RowReader.Get(key)
	if err == nil && len(key)+len(value) <= cachedRowBytesMax {
		if len(slot.key) == 0 {
			c.filled = append(c.filled, i)
		}
		slot.key, slot.value = append(slot.key[:0], key...), value
	}
	return value, found, err
}
