package topic

import (
	"sync"

	"tercet.dev/tercet/engine/internal/block"
)

// RecentEntry is a log entry kept in memory with the blocks made from it.
type RecentEntry struct {
	Bytes  int64
	Blocks []*block.Block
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
		t.Recent = append(t.Recent, b)
		records += 4*int64(cap(b.Starts)) + block.HeaderBytes(b) // the header can be larger than a small message
		if b.Own {
			records += int64(cap(b.Data))
		}
	}
	ts.Recent = append(ts.Recent, RecentEntry{Bytes: int64(cap(entry)) + records, Blocks: blocks})
	ts.RecentBytes += int64(cap(entry)) + records
	ts.TrimRecent()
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
		for _, s := range ts.ByInc[b.Topic].Ranges {
			for ; i < len(b.Starts) && b.Starts[i] < s.To; i++ {
				b.Starts[i] += uint32(len(out)) - s.From
			}
			out = append(out, b.Data[s.From:s.To]...)
		}
		b.Data = out[:len(out):cap(out)]
	}
	return out
}

// TrimRecent evicts the oldest cached entries until the cache is within RecentBytes.
func (ts *Set) TrimRecent() {
	for ts.RecentBytes > ts.Config.RecentBytes && ts.recentHead < len(ts.Recent) {
		old := &ts.Recent[ts.recentHead]
		for _, b := range old.Blocks {
			b.Data, b.Starts = nil, nil // free only the payload: groups may still reference the block header
			t := ts.ByInc[b.Topic]
			if t == nil {
				continue // the topic has been deleted
			}
			t.Recent[t.head] = nil
			t.head++
			if t.head > 32 && t.head > len(t.Recent)/2 {
				n := copy(t.Recent, t.Recent[t.head:])
				clear(t.Recent[n:])
				t.Recent, t.head = t.Recent[:n], 0
			}
		}
		ts.RecentBytes -= old.Bytes
		*old = RecentEntry{}
		ts.recentHead++
	}
	if ts.recentHead > 64 && ts.recentHead > len(ts.Recent)/2 {
		n := copy(ts.Recent, ts.Recent[ts.recentHead:])
		clear(ts.Recent[n:])
		ts.Recent, ts.recentHead = ts.Recent[:n], 0
	}
}

// headerCache is a FIFO cache of decoded block headers.
type headerCache struct {
	mu    sync.Mutex
	M     map[headerKey]*block.Block
	order []headerKey
	head  int
	bytes int64
	limit int64
}

type headerKey struct{ topic, base uint64 }

func (c *headerCache) get(topic, base uint64) *block.Block {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.M[headerKey{topic, base}]
}

func (c *headerCache) put(b *block.Block) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := headerKey{b.Topic, b.Base}
	if _, ok := c.M[k]; ok {
		return
	}
	if c.M == nil {
		c.M = make(map[headerKey]*block.Block)
	}
	c.M[k] = b
	c.order = append(c.order, k)
	c.bytes += block.HeaderBytes(b)
	for c.bytes > c.limit && c.head < len(c.order) {
		old := c.order[c.head]
		c.bytes -= block.HeaderBytes(c.M[old])
		delete(c.M, old)
		c.head++
	}
	if c.head > 256 && c.head > len(c.order)/2 {
		n := copy(c.order, c.order[c.head:])
		c.order, c.head = c.order[:n], 0
	}
}

func (c *headerCache) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.M, c.order, c.head, c.bytes = nil, nil, 0, 0
}

// payloadCache is a FIFO cache of block payloads. Consumers of a backlog request each block many times.
type payloadCache struct {
	// reading holds striped locks, chosen by a hash of the block, that are held during a payload read. Lock order: reading, then mu.
	reading [1 << readingBits]sync.Mutex

	mu    sync.Mutex
	m     map[headerKey][]byte
	order []headerKey
	bytes int64
	limit int64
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
		c.put(topic, base, b)
	}
	return b, err
}

func (c *payloadCache) get(topic, base uint64) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.m[headerKey{topic, base}]
}

func (c *payloadCache) put(topic, base uint64, payload []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	k := headerKey{topic, base}
	if c.m[k] != nil {
		return
	}
	if c.m == nil {
		c.m = make(map[headerKey][]byte)
	}
	c.m[k] = payload
	c.order = append(c.order, k)
	c.bytes += int64(len(payload)) + 64
	for c.bytes > c.limit && len(c.order) > 0 {
		c.bytes -= int64(len(c.m[c.order[0]])) + 64
		delete(c.m, c.order[0])
		c.order = c.order[1:]
	}
}

func (c *payloadCache) Reset(limit int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.m, c.order, c.bytes, c.limit = nil, nil, 0, limit
}
