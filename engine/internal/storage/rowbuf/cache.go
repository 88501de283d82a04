package rowbuf

import (
	"encoding/binary"
	"hash/maphash"
	"math/bits"
	"sync"
	"sync/atomic"
)

// cache keeps stored rows in memory without pointers. It is safe for concurrent use.
//
// A hash spreads the rows over many small buckets. Each appends to one block, and when that is
// full copies its live rows to a new one. Values are therefore never overwritten, and the work of
// one call is bounded. A bucket that has all its stored rows also knows which rows are missing.
type cache struct {
	seed    maphash.Seed
	buckets []bucket
	// bytes is the memory of all blocks, indexes and filters.
	bytes, limit atomic.Int64
}

type bucket struct {
	mu   sync.Mutex
	data []byte
	// index uses linear probing. A slot has a byte of the key's hash, never 0, above a record's offset.
	index []uint32
	// slots counts the slots in use and rows the live records. dead is the size of the removed records.
	slots, rows, dead int
	coverage          coverage
	uncached          filter
	// offered has fingerprints of rows that were read once while the cache was full.
	offered *[256]uint16
}

// coverage says which of its stored rows a bucket has.
type coverage uint8

const (
	someRows coverage = iota
	// loadedRows are all rows below the position of store.load.
	loadedRows
	allRows
)

const (
	// bucketBytes is about the size of a block when the cache has its largest limit.
	bucketBytes   = 256 << 10
	offsetBits    = 24
	blockBytesMax = 1<<offsetBits - 1
	// lengthMax bounds a record's key and value.
	lengthMax = 1<<16 - 1
)

// A record is: flags u8 | key length u16 | value length u16 | key | value. An empty value is a
// missing row.
type record []byte

const recordHeader = 5

// The flags of a record.
const (
	removed = 1 << iota
	// referenced rows have been read since their bucket last evicted any.
	referenced
	// oversized rows exist, but their values are too long for the cache.
	oversized
)

func (r record) keyEnd() int   { return recordHeader + int(binary.LittleEndian.Uint16(r[1:])) }
func (r record) size() int     { return r.keyEnd() + int(binary.LittleEndian.Uint16(r[3:])) }
func (r record) key() []byte   { return r[recordHeader:r.keyEnd()] }
func (r record) missing() bool { return r.size() == r.keyEnd() && r[0]&oversized == 0 }

// newCache returns an empty cache, whose limit may later be lowered.
func newCache(limit int64) *cache {
	c := &cache{seed: maphash.MakeSeed(), buckets: make([]bucket, limit/bucketBytes+1)}
	c.limit.Store(limit)
	return c
}

// lock locks the bucket of a key.
func (c *cache) lock(key []byte) (b *bucket, hash uint32) {
	wide := maphash.Bytes(c.seed, key)
	i, _ := bits.Mul64(wide, uint64(len(c.buckets)))
	c.buckets[i].mu.Lock()
	return &c.buckets[i], uint32(wide)
}

func tagOf(hash uint32) uint32 { return hash&^blockBytesMax | 1<<offsetBits }

// find returns a key's slot, which is free if it has never had one, and its live record or nil.
func (b *bucket) find(key []byte, hash uint32) (*uint32, record) {
	if len(b.index) == 0 {
		return nil, nil
	}
	for i := hash; ; i++ {
		slot := &b.index[i&uint32(len(b.index)-1)]
		if *slot == 0 {
			return slot, nil
		}
		if *slot&^blockBytesMax != tagOf(hash) {
			continue
		}
		if r := record(b.data[*slot&blockBytesMax:]); string(r.key()) == string(key) {
			if r[0]&removed != 0 {
				r = nil
			}
			return slot, r
		}
	}
}

// records visits the live records, the oldest first.
func (b *bucket) records(visit func(record) bool) {
	for r := record(b.data); len(r) > 0; r = r[r.size():] {
		if r[0]&removed == 0 && !visit(r) {
			return
		}
	}
}

func (b *bucket) remove(r record) {
	r[0] |= removed
	b.rows, b.dead = b.rows-1, b.dead+r.size()
}

func (b *bucket) live() int   { return len(b.data) - b.dead }
func (b *bucket) memory() int { return cap(b.data) + 4*len(b.index) + 8*len(b.uncached.words) }

// get returns a row, or nil for a missing one, if the cache knows it.
func (c *cache) get(key []byte) (value []byte, known bool) {
	b, hash := c.lock(key)
	defer b.mu.Unlock()
	_, r := b.find(key, hash)
	if r == nil {
		return nil, (b.coverage == allRows || b.uncached.excludes(hash)) && len(key) <= lengthMax
	}
	if r[0]&referenced == 0 {
		r[0] |= referenced
	}
	if from, to := r.keyEnd(), r.size(); from < to {
		value = r[from:to:to]
	}
	return value, r[0]&oversized == 0
}

// hasRoom reports whether the cache takes rows that may never be read.
func (c *cache) hasRoom() bool { return c.bytes.Load() < c.limit.Load()/8*7 }

// offer caches a row that was read from the store. A missing row, and any row once the cache is
// full, must be read twice: most are not, and would only push out those that are.
func (c *cache) offer(key, value []byte) {
	b, hash := c.lock(key)
	defer b.mu.Unlock()
	if value == nil || !c.hasRoom() {
		if b.offered == nil {
			b.offered = new([256]uint16)
		}
		if seen := &b.offered[uint8(hash)]; *seen != uint16(hash>>8) {
			*seen = uint16(hash >> 8)
			return
		}
	}
	if _, r := b.find(key, hash); r == nil {
		c.insert(b, key, hash, value, 0)
	}
}

// fill caches a stored row, unless the cache has it.
func (c *cache) fill(key, value []byte) {
	b, hash := c.lock(key)
	defer b.mu.Unlock()
	if _, r := b.find(key, hash); r == nil {
		c.insert(b, key, hash, value, 0)
	}
}

// update is told of every row that is stored, and with a nil value of every row that is deleted.
func (c *cache) update(key, value []byte) {
	b, hash := c.lock(key)
	defer b.mu.Unlock()
	var flags byte
	_, old := b.find(key, hash)
	if old != nil {
		flags = old[0] & referenced
		b.remove(old)
	}
	switch {
	case value == nil:
	case old != nil || b.coverage != someRows || c.hasRoom():
		c.insert(b, key, hash, value, flags)
	default:
		c.noteUncached(b, hash)
	}
}

// insert adds a record for a key that has no live one.
func (c *cache) insert(b *bucket, key []byte, hash uint32, value []byte, flags byte) {
	if len(key) > lengthMax {
		return
	}
	if len(value) > lengthMax {
		value, flags = nil, oversized
	}
	size := recordHeader + len(key) + len(value)
	if size > cap(b.data)-len(b.data) || 4*b.slots >= 3*len(b.index) {
		c.rebuild(b, size)
		if size > cap(b.data)-len(b.data) {
			c.noteUncached(b, hash)
			return
		}
	}
	b.rows++
	b.link(key, hash)
	b.data = binary.LittleEndian.AppendUint16(append(b.data, flags), uint16(len(key)))
	b.data = binary.LittleEndian.AppendUint16(b.data, uint16(len(value)))
	b.data = append(append(b.data, key...), value...)
}

// link points a key's slot at the next record.
func (b *bucket) link(key []byte, hash uint32) {
	slot, _ := b.find(key, hash)
	if *slot == 0 {
		b.slots++
	}
	*slot = tagOf(hash) | uint32(len(b.data))
}

// rebuild moves a bucket to a new block with room for extra bytes and some more, as far as the limit
// allows. At least an eighth of the block is free, so that the copying is amortized.
func (c *cache) rebuild(b *bucket, extra int) {
	limit, needed := c.limit.Load(), b.live()+extra
	share := int(limit) / len(c.buckets)
	// Above the limit each bucket gives up a little, so that no bucket loses its hot rows for the others.
	allowed := max(cap(b.data)+int(limit-c.bytes.Load()), cap(b.data)/8*7, share/2)
	size := min(needed+needed/3, allowed, blockBytesMax)
	if needed+needed/8 > size {
		c.evict(b, max(size/4*3-extra, size/4))
	}
	old := bucket{data: b.data, index: b.index, uncached: b.uncached}
	b.data, b.index, b.slots, b.dead = make([]byte, 0, size), make([]uint32, 2<<bits.Len(uint(b.rows+2))), 0, 0
	for r := range old.records {
		b.link(r.key(), uint32(maphash.Bytes(c.seed, r.key())))
		b.data = append(b.data, r[:r.size()]...)
	}
	c.bytes.Add(int64(b.memory() - old.memory()))
}

// evict removes the oldest rows until keep bytes are left. Referenced rows get a second chance.
func (c *cache) evict(b *bucket, keep int) {
	for b.live() > keep {
		for r := range b.records {
			if r[0]&referenced == 0 && b.live() > keep {
				c.noteUncached(b, uint32(maphash.Bytes(c.seed, r.key())))
				b.remove(r)
			}
			r[0] &^= referenced
		}
	}
}

// each calls f for every bucket, under its lock.
func (c *cache) each(f func(*bucket)) {
	for i := range c.buckets {
		b := &c.buckets[i]
		b.mu.Lock()
		f(b)
		b.mu.Unlock()
	}
}

// beginLoad precedes a scan that passes all stored rows to fill, and endLoad follows it.
func (c *cache) beginLoad() {
	c.each(func(b *bucket) { b.coverage = max(b.coverage, loadedRows) })
}

func (c *cache) endLoad() {
	c.each(func(b *bucket) {
		if b.coverage != loadedRows {
			return
		}
		b.coverage, b.offered = allRows, nil
		c.dropFilter(b)
		for r := range b.records {
			if r.missing() {
				b.remove(r)
			}
		}
	})
}

// trim removes the rows under the dropped prefixes, frees the memory of deleted rows, and shrinks
// the cache to its limit.
func (c *cache) trim(dropped prefixes) {
	c.each(func(b *bucket) {
		c.fitFilter(b)
		if len(dropped) > 0 {
			for r := range b.records {
				if cover(dropped, r.key()) {
					b.remove(r)
				}
			}
		}
		if b.live() < cap(b.data)/2 {
			c.rebuild(b, 0)
		}
	})
	for shrunk := true; shrunk && c.bytes.Load() > c.limit.Load(); {
		shrunk = false
		c.each(func(b *bucket) {
			before, limit := b.memory(), c.limit.Load()
			if c.bytes.Load() > limit && before > int(limit)/len(c.buckets) {
				c.rebuild(b, 0)
				shrunk = shrunk || b.memory() < before
			}
		})
	}
}

// shrink lowers the limit, and cuts each bucket to its share with one copy. trim takes many small steps, whose garbage a shortage of
// memory cannot afford.
func (c *cache) shrink(limit int64) {
	c.limit.Store(limit)
	share := int(limit) / len(c.buckets)
	c.each(func(b *bucket) {
		c.fitFilter(b)
		if c.bytes.Load() > limit && b.memory() > share {
			c.evict(b, min(b.live()*share/b.memory(), share/8*5))
			c.rebuild(b, 0)
		}
	})
}
