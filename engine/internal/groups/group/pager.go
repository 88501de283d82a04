package group

import (
	"bytes"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// Paging of a group's unacknowledged messages. From feature level 3 on, the number of waiting retries and dead letters is not limited, so
// memory holds only recently used chunks. The others are evicted: their entries are in the chunk's row, and a summary stays behind.
//
// Which chunks are resident is local to a node. No result, stored row or hash depends on it.
//
// A *Lease points into a resident chunk, so chunks are evicted only where no such pointer is held: in Trim, and in evictIfOver for a chunk
// that the caller has just paged in.

// pager decides which chunks of a shard's groups stay in memory. The zero value never evicts.
type pager struct {
	gs *Set
	// Slots is the memory used by all chunks of unacknowledged messages that are in memory, in units of one Lease.
	Slots int
	// oldest and newest are the ends of the eviction queue of in-memory chunks. Eviction uses the second-chance algorithm: a chunk that was
	// used since its last check goes to the back instead of being evicted.
	oldest, newest *Chunk
	// saving lists the chunks in the checkpoint batch that is being committed.
	saving []*Chunk
	// copies caches evicted chunks that were decoded for queries, which hold only the read lock.
	copies [8]atomic.Pointer[chunkCopy]
}

// residency is a chunk's paging state: whether it is in memory, and its place in the eviction queue.
type residency struct {
	group        *Group
	older, newer *Chunk
	// Summary is set while the chunk is evicted.
	Summary *summary
	// unsaved is the row of an evicted chunk until a checkpoint has put it into the store.
	unsaved []byte
	cost    int32
	used    bool
	saving  bool
}

// chunkCopy is a read-only copy of an evicted chunk. Each eviction creates a new summary, so the summary pointer identifies the chunk's
// version.
type chunkCopy struct {
	of    *summary
	chunk *Chunk
}

// Evicted reports whether only the chunk's summary is in memory.
func (c *Chunk) Evicted() bool { return c.Summary != nil }

// link puts a resident chunk at the back of the eviction queue.
func (p *pager) link(c *Chunk) {
	c.older, c.newer = p.newest, nil
	if p.newest != nil {
		p.newest.newer = c
	} else {
		p.oldest = c
	}
	p.newest = c
	p.charge(c)
}

func (p *pager) unlink(c *Chunk) {
	if c.older != nil {
		c.older.newer = c.newer
	} else {
		p.oldest = c.newer
	}
	if c.newer != nil {
		c.newer.older = c.older
	} else {
		p.newest = c.older
	}
	p.Slots -= int(c.cost)
	c.older, c.newer, c.cost = nil, nil, 0
}

// charge updates the memory accounting after a resident chunk's capacity has changed.
func (p *pager) charge(c *Chunk) {
	cost := cap(c.slots) + store.ChunkOverhead
	p.Slots += cost - int(c.cost)
	c.cost = int32(cost)
}

// forget takes the chunks of a deleted group out of the eviction queue.
func (p *pager) forget(g *Group) {
	for _, c := range g.Chunks {
		if !c.Evicted() {
			p.unlink(c)
		}
	}
}

func (p *pager) over() bool {
	if p.gs == nil || p.oldest == nil || p.gs.Store.Level < feature.Level3 {
		return false
	}
	budget := p.gs.Store.SlotBudget()
	return budget < 0 || p.Slots > budget+min(p.gs.Limit.leases, budget)
}

// Trim evicts chunks until memory is within the budget. It invalidates every *Lease.
func (p *pager) Trim() {
	for p.over() {
		c := p.oldest
		if !c.used {
			p.evict(c)
			continue
		}
		c.used = false
		p.unlink(c)
		p.link(c)
	}
}

// TrimInApply evicts chunks over the memory budget, but only during Apply. It is for code shared with queries, which hold only the read
// lock.
func (p *pager) TrimInApply() {
	if p.gs != nil && p.gs.Store.Applying {
		p.Trim()
	}
}

// evictIfOver evicts chunk c again if memory is over budget. A scan calls it for each chunk that it paged in, so that scanning a large
// group neither fills memory nor displaces the chunks in use.
func (p *pager) evictIfOver(c *Chunk) {
	if c.live > 0 && p.over() {
		p.evict(c)
	}
}

// evict pages a chunk out: it frees the chunk's messages and keeps only their summary in memory.
func (p *pager) evict(c *Chunk) {
	g, now := c.group, p.gs.Store.Stamp.Cluster
	// The stored row reflects lease and message expiries, so process them first to keep the group's counters consistent with it.
	g.foldChunk(c, now)
	if c.live == 0 {
		return
	}
	row := c.AppendRow(p.gs.Store.RowBuf[:0], g, now)
	p.gs.Store.RowBuf = row[:0]
	if c.dirty || c.saving {
		c.unsaved = bytes.Clone(row)
		p.gs.Store.DirtyBytes.Add(int64(len(row)))
	}
	p.unlink(c)
	c.Summary = c.summarize(g.shift, now, xxhash.Sum64(row))
	c.slots, c.notes, c.sizes = nil, nil, nil
	g.indexed += len(c.Summary.classes) - c.live
	g.indexSummary(c)
	g.compactHeaps()
}

// pageIn reads an evicted chunk's messages back into memory. The caller holds the write lock.
func (p *pager) pageIn(c *Chunk) {
	g, s, read := c.group, c.Summary, p.read(c)
	c.slots, c.notes, c.sizes, c.Summary, c.unsaved, c.used = read.slots, read.notes, read.sizes, nil, nil, true
	p.link(c)
	g.indexed += c.live - len(s.classes)
	for i := range c.slots {
		l := &c.slots[i]
		if !l.Idle() && !l.Running() && l.Due() <= p.gs.Store.Stamp.Cluster {
			l.flags |= flagReady // the retry is already due, so it goes straight to the heap of due retries
		}
		g.index(c.offset(l), l)
	}
}

// open returns c with its entries loaded. During Apply it pages c in; otherwise it may return a read-only copy.
func (p *pager) open(c *Chunk) *Chunk {
	if !c.Evicted() {
		return c.own()
	}
	if p.gs.Store.Applying {
		p.pageIn(c)
		return c
	}
	cache := &p.copies[c.key%uint64(len(p.copies))]
	if last := cache.Load(); last != nil && last.of == c.Summary {
		return last.chunk
	}
	read := p.read(c)
	cache.Store(&chunkCopy{of: c.Summary, chunk: read})
	return read
}

func (p *pager) read(c *Chunk) *Chunk {
	p.gs.Store.RowsRead.Add(1)
	read, err := p.decode(c)
	if err != nil {
		store.MustRead(fmt.Errorf("engine: reading unacknowledged messages of group %q at offset %d: %w", c.group.Name, c.Base, err))
	}
	for i := range read.slots {
		if l := &read.slots[i]; l.state == Leased && l.deadline <= c.Summary.at {
			l.flags |= flagLapsed
		}
	}
	return read
}

func (p *pager) decode(c *Chunk) (read *Chunk, err error) {
	gs, g, row := p.gs, c.group, c.unsaved
	defer gs.Store.RecoverCorruption(&err)
	if row == nil {
		if gs.Store.DB == nil {
			return nil, store.ErrClosed
		}
		stored, closer, getErr := gs.Store.DB.Get(gs.Store.Key(store.RowChunk, g.Topic.Inc, g.Inc, c.key))
		if getErr != nil {
			return nil, getErr
		}
		defer func() { err = errors.Join(err, closer.Close()) }()
		row = stored
	}
	if xxhash.Sum64(row) != c.Summary.hash {
		return nil, &store.CorruptError{File: gs.Store.Config.FS.PathJoin(gs.Store.Config.Dir, store.GenerationName(gs.Store.Gen)), Detail: "the row differs from the one that was evicted", Remedy: store.RemedyReplace}
	}
	return ParseChunk(g, c.key, row)
}

// Saved releases the in-memory rows of evicted chunks once the checkpoint batch that holds them is committed.
func (p *pager) Saved() {
	for _, c := range p.saving {
		c.saving = false
		if !c.dirty {
			c.unsaved = nil
		}
	}
	p.saving = nil
}
