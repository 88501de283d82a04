package dedup

import "math/bits"

// Filter is a scalable Bloom filter with 16 bits per key and cache-line-sized blocks. The number of keys is not known in advance, so it
// grows by adding layers. Each is at least four times as large as the previous one, or twice once they are large.
type Filter struct {
	layers [][][8]uint64
	room   int // remaining capacity of the last layer, in keys
	keys   int
}

const (
	filterBlockKeys = 32               // 512 bits per block, 16 per key
	filterFirst     = 256              // blocks of the smallest layer: 16 KiB
	filterLarge     = 16 * filterFirst // from this many blocks on, layers grow by a factor of 2 instead of 4
)

func filterBlocks(keys int) int { return (keys + filterBlockKeys - 1) / filterBlockKeys }

// NewFilter returns a filter sized for expect keys.
func NewFilter(expect int) *Filter {
	f := &Filter{}
	f.grow(max(filterFirst, filterBlocks(expect)))
	return f
}

// Count returns how many keys were added, 0 for a nil filter.
func (f *Filter) Count() int {
	if f == nil {
		return 0
	}
	return f.keys
}

func (f *Filter) grow(blocks int) {
	f.layers = append(f.layers, make([][8]uint64, blocks))
	f.room = blocks * filterBlockKeys
}

func (f *Filter) bytes() int {
	n := 0
	for _, l := range f.layers {
		n += 64 * len(l)
	}
	return n
}

// Expect ensures that the last layer has room for n more keys. Keys arrive sorted by hash, so a batch split across layers would overload
// some blocks.
func (f *Filter) Expect(n int) {
	if f.room < n {
		last, times := len(f.layers[len(f.layers)-1]), 4
		if last >= filterLarge {
			times = 2 // for large layers, unused space costs more than probing one more layer
		}
		f.grow(max(times*last, filterBlocks(n)))
	}
}

// Add adds a key. The caller must have reserved room with Expect or NewFilter.
func (f *Filter) Add(h Hash) {
	f.room--
	f.keys++
	l := f.layers[len(f.layers)-1]
	hi, _ := bits.Mul64(h.Hi, uint64(len(l)))
	b := &l[hi]
	for x, n := h.Lo, 0; n < 7; x, n = x>>9, n+1 {
		b[x>>6&7] |= 1 << (x & 63)
	}
}

// Has reports whether the key may have been added.
func (f *Filter) Has(h Hash) bool {
next:
	for _, l := range f.layers {
		hi, _ := bits.Mul64(h.Hi, uint64(len(l)))
		b := &l[hi]
		for x, n := h.Lo, 0; n < 7; x, n = x>>9, n+1 {
			if b[x>>6&7]&(1<<(x&63)) == 0 {
				continue next
			}
		}
		return true
	}
	return false
}
