package topic

import (
	"sync"

	"tercet.dev/tercet/engine/internal/storage/block"
)

// recentEntry is a log entry kept in memory with the blocks made from it.
type recentEntry struct {
	bytes  int64
	blocks []*block.Block
}

// cacheEntry adds a log entry's blocks to the cache of recent entries and evicts the oldest entries if the cache is over its limit.
func (ts *Set) cacheEntry(entry []byte, blocks []*block.Block) {
	if cap(entry) >= compactEntryBytesMin {
		var bytes uint64
		for _, b := range blocks {
			if !b.Own {
				bytes += b.Bytes
			}
		}
		if bytes < uint64(cap(entry))/2 {
			entry = ts.compactRecords(blocks, bytes)
		}
	}
	var records int64
	for _, b := range blocks {
		t := ts.ByInc[b.Topic]
		t.recent = append(t.recent, b)
		records += 4*int64(cap(b.Starts)) + block.HeaderBytes(b) // the header can be larger than a small message
		if b.Own {
			records += int64(cap(b.Data))
		}
	}
	ts.recent = append(ts.recent, recentEntry{bytes: int64(cap(entry)) + records, blocks: blocks})
	ts.RecentBytes += int64(cap(entry)) + records
	ts.trimRecent(ts.Store.Config.RecentBytes)
}

// compactEntryBytesMin is the entry size from which cacheEntry copies the records out of an entry that is mostly other data. Otherwise one small
// message would pin the upload parts that share its entry.
const compactEntryBytesMin = 64 << 10

// compactRecords copies the blocks' records into one new buffer, so that the blocks no longer reference the entry.
func (ts *Set) compactRecords(blocks []*block.Block, bytes uint64) []byte {
	out := make([]byte, 0, bytes)
	for _, b := range blocks {
		if b.Own {
			continue
		}
		i := 0
		for _, s := range ts.ByInc[b.Topic].ranges {
			for ; i < len(b.Starts) && b.Starts[i] < s.To; i++ {
				b.Starts[i] += uint32(len(out)) - s.From
			}
			out = append(out, b.Data[s.From:s.To]...)
		}
		b.Data = out[:len(out):cap(out)]
	}
	return out
}

func (ts *Set) cacheLimits() (recent, headers, payloads int64) {
	c := &ts.Store.Config
	return max(c.RecentBytes, 0), max(c.CacheBytes/8, 1<<20), max(c.CacheBytes/2, 1<<20)
}

// CacheBytesMax returns the most memory that the caches of messages take.
func (ts *Set) CacheBytesMax() int64 {
	recent, headers, payloads := ts.cacheLimits()
	return recent + headers + payloads
}

// LimitCaches scales the limits of the caches down to a total, and returns their size. It follows
// every entry.
func (ts *Set) LimitCaches(total int64) (used int64) {
	recent, headers, payloads := ts.cacheLimits()
	scale := func(limit int64) int64 {
		return int64(float64(total) / float64(recent+headers+payloads) * float64(limit))
	}
	ts.trimRecent(scale(recent))
	return ts.RecentBytes + ts.Headers.setLimit(scale(headers)) + ts.Payloads.setLimit(scale(payloads))
}

// trimRecent evicts the oldest cached entries until the cache is within limit.
func (ts *Set) trimRecent(limit int64) {
	for ts.RecentBytes > limit && ts.recentHead < len(ts.recent) {
		old := &ts.recent[ts.recentHead]
		for _, b := range old.blocks {
			b.Data, b.Starts = nil, nil // free only the payload: groups may still reference the block header
			t := ts.ByInc[b.Topic]
			if t == nil {
				continue // the topic has been deleted
			}
			t.recent[t.head] = nil
			t.head++
			if t.head > 32 && t.head > len(t.recent)/2 {
				n := copy(t.recent, t.recent[t.head:])
				clear(t.recent[n:])
				t.recent, t.head = t.recent[:n], 0
			}
		}
		ts.RecentBytes -= old.bytes
		*old = recentEntry{}
		ts.recentHead++
	}
	if ts.recentHead > 64 && ts.recentHead > len(ts.recent)/2 {
		n := copy(ts.recent, ts.recent[ts.recentHead:])
		clear(ts.recent[n:])
		ts.recent, ts.recentHead = ts.recent[:n], 0
	}
}

// blockCache is a FIFO cache of one value per block, limited in bytes. It is safe for concurrent use.
type blockCache[V any] struct {
	mu           sync.Mutex
	M            map[blockKey]V
	order        []cachedBlock
	bytes, limit int64
}

type blockKey struct{ topic, base uint64 }

type cachedBlock struct {
	blockKey
	bytes int64
}

func (c *blockCache[V]) get(topic, base uint64) V {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.M[blockKey{topic, base}]
}

func (c *blockCache[V]) put(topic, base uint64, v V, bytes int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := blockKey{topic, base}
	if _, ok := c.M[k]; ok {
		return
	}
	if c.M == nil {
		c.M = make(map[blockKey]V)
	}
	c.M[k], c.order = v, append(c.order, cachedBlock{k, bytes})
	c.bytes += bytes
	c.trim()
}

func (c *blockCache[V]) setLimit(limit int64) (used int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.limit = limit
	c.trim()
	return c.bytes
}

func (c *blockCache[V]) trim() {
	for ; c.bytes > c.limit && len(c.order) > 0; c.order = c.order[1:] {
		c.bytes -= c.order[0].bytes
		delete(c.M, c.order[0].blockKey)
	}
}

// Reset empties the cache and sets its limit.
func (c *blockCache[V]) Reset(limit int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.M, c.order, c.bytes, c.limit = nil, nil, 0, limit
}

// payloadCache is a FIFO cache of block payloads. Consumers of a backlog request each block many times.
type payloadCache struct {
	blockCache[[]byte]
	// reading holds striped locks, chosen by a hash of the block, that are held during a payload read. Lock order: reading, then mu.
	reading [1 << readingBits]sync.Mutex
}

const readingBits = 6

// load returns a payload, from read if it is not cached. The consumers of a backlog reach each block together, so one reads it and
// the others wait. read must not take Store.Mu, which a waiter may hold.
func (c *payloadCache) load(topic, base uint64, read func() ([]byte, error)) ([]byte, error) {
	if b := c.get(topic, base); b != nil {
		return b, nil
	}
	const fibonacci = 0x9e3779b97f4a7c15
	reading := &c.reading[(topic<<32^base)*fibonacci>>(64-readingBits)]
	reading.Lock()
	defer reading.Unlock()
	if b := c.get(topic, base); b != nil {
		return b, nil
	}
	b, err := read()
	if b != nil {
		c.put(topic, base, b, int64(len(b))+64)
	}
	return b, err
}
