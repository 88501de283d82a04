package rowbuf

// A filter is a Bloom filter of the stored rows that a bucket of the cache lacks. It begins when a bucket that had all its rows loses
// one, so it needs no scan. Deleted rows stay in it, and once it is full the bucket does without.
type filter struct {
	words []uint64
	rows  int
}

const (
	// filterShare is the ratio of a bucket's share of the cache to the size of its filter.
	filterShare = 16
	// rowsPerWord is the load of a full filter.
	rowsPerWord = 16
)

// bits returns the three bits of a row, which are in one word.
func (f *filter) bits(hash uint32) (word *uint64, mask uint64) {
	return &f.words[int(hash>>18)%len(f.words)], 1<<(hash&63) | 1<<(hash>>6&63) | 1<<(hash>>12&63)
}

// excludes reports whether there is a filter, and a row is not in it.
func (f *filter) excludes(hash uint32) bool {
	if len(f.words) == 0 {
		return false
	}
	word, mask := f.bits(hash)
	return *word&mask != mask
}

// noteUncached records that a bucket lacks a stored row.
func (c *cache) noteUncached(b *bucket, hash uint32) {
	f := &b.uncached
	if b.coverage == allRows {
		f.words = make([]uint64, c.filterWords())
		c.bytes.Add(8 * int64(len(f.words)))
	}
	b.coverage = someRows
	if !f.excludes(hash) {
		return
	}
	word, mask := f.bits(hash)
	*word |= mask
	f.rows++
	if f.rows > rowsPerWord*len(f.words) {
		c.dropFilter(b)
	}
}

func (c *cache) filterWords() int { return int(c.limit.Load()) / len(c.buckets) / filterShare / 8 }

// fitFilter drops a filter that is too large for a lowered limit.
func (c *cache) fitFilter(b *bucket) {
	if len(b.uncached.words) > 2*c.filterWords() {
		c.dropFilter(b)
	}
}

func (c *cache) dropFilter(b *bucket) {
	c.bytes.Add(-8 * int64(len(b.uncached.words)))
	b.uncached = filter{}
}
