package dedup

import "math/bits"

// Filter is a Bloom filter in blocks of a cache line, 16 bits a key, in layers each at least four times as large as
// the one before, twice once they are large: the number of keys is not known when it begins.
type Filter struct {
	layers [][][8]uint64
	room   int // keys the last layer still takes
	keys   int
}

const (
	filterBlockKeys = 32               // 512 bits, 16 a key
	filterFirst     = 256              // blocks of the smallest layer: 16 KiB
	filterLarge     = 16 * filterFirst // blocks of the first layer whose next one is only twice as large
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

// Expect makes room for n keys in one layer. Keys that come in their order would else fill a layer's first blocks alone.
func (f *Filter) Expect(n int) {
	if f.room < n {
		last, times := len(f.layers[len(f.layers)-1]), 4
		if last >= filterLarge {
			times = 2 // what stays empty of a large layer weighs more than another look
		}
		f.grow(max(times*last, filterBlocks(n)))
	}
}

// Add adds a key for which there is room.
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
