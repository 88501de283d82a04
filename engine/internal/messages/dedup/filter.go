package dedup

import (
	"slices"

	"tercet.dev/tercet/engine/internal/storage/spill"
)

// Filter is a scalable Bloom filter with 16 bits per key and cache-line-sized blocks. The number of keys is not known in advance, so it
// grows by adding layers. Each is at least four times as large as the previous one, or twice once they are large.
type Filter struct {
	pool   *spill.Pool
	layers []*spill.Filter
	room   int // remaining capacity of the last layer, in keys
	keys   int
}

const (
	filterFirst = 8000             // keys of the smallest layer: 16 KiB
	filterLarge = 16 * filterFirst // from this many keys on, layers grow by a factor of 2 instead of 4
)

// NewFilter returns a filter sized for expect keys.
func NewFilter(pool *spill.Pool, expect int) *Filter {
	f := &Filter{pool: pool}
	f.grow(max(filterFirst, expect))
	return f
}

// Count returns how many keys were added, 0 for a nil filter.
func (f *Filter) Count() int {
	if f == nil {
		return 0
	}
	return f.keys
}

func (f *Filter) grow(keys int) {
	l := spill.NewFilter(f.pool, keys)
	f.layers, f.room = append(f.layers, l), l.Capacity()
}

// Release frees the filter's pages.
func (f *Filter) Release() {
	for _, l := range f.layers {
		l.Clear()
	}
}

// Expect ensures that the last layer has room for n more keys. Keys arrive sorted by hash, so a batch split across layers would overload
// some blocks.
func (f *Filter) Expect(n int) {
	if f.room < n {
		last, times := f.layers[len(f.layers)-1].Capacity(), 4
		if last >= filterLarge {
			times = 2 // for large layers, unused space costs more than probing one more layer
		}
		f.grow(max(times*last, n))
	}
}

// Add adds a key. The caller must have reserved room with Expect or NewFilter.
func (f *Filter) Add(h Hash) {
	f.room--
	f.keys++
	f.layers[len(f.layers)-1].Add(h.Hi, h.Lo)
}

// Has reports whether the key may have been added.
func (f *Filter) Has(h Hash) bool {
	return slices.ContainsFunc(f.layers, func(l *spill.Filter) bool { return l.Has(h.Hi, h.Lo) })
}
