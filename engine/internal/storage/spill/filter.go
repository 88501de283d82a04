package spill

import "math/bits"

const (
	blockWords    = 8
	blocksPerPage = pageWords / blockWords
	// keysPerPage gives each key 16 bits, for about one false positive in a thousand.
	keysPerPage = blocksPerPage * blockWords * 64 / 16
	probes      = 7
)

// Filter is a blocked Bloom filter in the pages of a pool. A key is two hashes. The first selects the block, so keys that are added in its
// order touch each page once.
type Filter struct {
	// Favoured makes its pages the last to be evicted.
	Favoured bool

	pool  *Pool
	owner owner
	pages []pageID // 0 for a page without keys
}

// NewFilter returns an empty filter for at least that many keys.
func NewFilter(p *Pool, keys int) *Filter {
	return &Filter{pool: p, pages: make([]pageID, keys/keysPerPage+1)}
}

// Capacity returns the number of keys that the filter is sized for.
func (f *Filter) Capacity() int { return len(f.pages) * keysPerPage }

func (f *Filter) locate(hi uint64) (id *pageID, word uint64) {
	block, _ := bits.Mul64(hi, uint64(len(f.pages)*blocksPerPage))
	return &f.pages[block/blocksPerPage], block % blocksPerPage * blockWords
}

func (f *Filter) get(id pageID) *frame {
	p := f.pool.get(id)
	if f.Favoured {
		f.pool.favour(p)
	}
	return p
}

// Add adds a key.
func (f *Filter) Add(hi, lo uint64) {
	f.pool.mu.Lock()
	defer f.pool.unlock()
	f.add(hi, lo)
}

// AddAll adds n keys. key must not use any container of the pool.
func (f *Filter) AddAll(n int, key func(i int) (hi, lo uint64)) {
	f.pool.mu.Lock()
	defer f.pool.unlock()
	for i := range n {
		f.add(key(i))
	}
}

func (f *Filter) add(hi, lo uint64) {
	id, word := f.locate(hi)
	if *id == 0 {
		p := f.pool.allocate(&f.owner, false)
		*id, *p.page = p.id, page{}
	}
	p := f.get(*id)
	p.dirty = true
	for range probes {
		p.words[word+lo>>6&7] |= 1 << (lo & 63)
		lo >>= 9
	}
}

// Has reports whether a key may have been added.
func (f *Filter) Has(hi, lo uint64) bool {
	id, word := f.locate(hi)
	if *id == 0 {
		return false
	}
	f.pool.mu.Lock()
	defer f.pool.unlock()
	p := f.get(*id)
	for range probes {
		if p.words[word+lo>>6&7]&(1<<(lo&63)) == 0 {
			return false
		}
		lo >>= 9
	}
	return true
}

// Clear removes all keys and frees their pages.
func (f *Filter) Clear() {
	f.pool.mu.Lock()
	defer f.pool.unlock()
	clear(f.pages)
	f.pool.freeAll(&f.owner)
}
