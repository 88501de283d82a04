package unacked

import (
	"bytes"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// The number of waiting retries and dead letters is not limited, so memory holds only recently used chunks. The others
// are evicted: their messages are in the chunk's row, and a summary stays behind.
//
// A *life.Message points into a resident chunk, so chunks are evicted only where no such pointer is held: in Trim and
// Evict, and in evictIfOver for a chunk that the caller has just paged in.

// A Pager decides which chunks of a shard's sets stay in memory.
type Pager struct {
	store  *store.Store
	totals Counts
	slots  int
	// oldest and newest are the ends of the queue of resident chunks. Eviction uses the second-chance algorithm: a chunk
	// that was used since its last check goes to the back.
	oldest, newest *Chunk
	// saving lists the chunks in the checkpoint batch that is being committed.
	saving []*Chunk
	// copies caches evicted chunks that were decoded for queries, which hold only the read lock.
	copies [8]atomic.Pointer[chunkCopy]
	spare  slotPool
}

// residency is a chunk's paging state.
type residency struct {
	older, newer *Chunk
	// summary is set while the chunk is evicted.
	summary *Summary
	// unsaved is the row of an evicted chunk until a checkpoint has put it into the store.
	unsaved []byte
	cost    int32
	used    bool
	saving  bool
}

// A chunkCopy is a read-only copy of an evicted chunk. The summary identifies its version.
type chunkCopy struct {
	of    *Summary
	chunk *Chunk
}

// Reset forgets all sets.
func (p *Pager) Reset(st *store.Store) { *p = Pager{store: st} }

// CountAs starts the totals of a script's pager at those of the engine's.
func (p *Pager) CountAs(source *Pager) { p.totals = source.totals }

// Held is the total of Set.Held.
func (p *Pager) Held() int { return p.totals.Held() }

// Inflight is the total of Set.Inflight.
func (p *Pager) Inflight() int { return p.totals[life.KindLeased] }

// Slots returns the memory of the resident chunks, in messages.
func (p *Pager) Slots() int { return p.slots }

func (p *Pager) chunkShift() uint8 {
	if p.store.Rules().PagesChunks {
		return p.store.Config.PageShift
	}
	return store.ChunkShift
}

// Evicted reports whether only the chunk's summary is in memory.
func (c *Chunk) Evicted() bool { return c.summary != nil }

// link puts a resident chunk at the back of the queue.
func (p *Pager) link(c *Chunk) {
	c.older, c.newer = p.newest, nil
	if p.newest != nil {
		p.newest.newer = c
	} else {
		p.oldest = c
	}
	p.newest = c
	p.charge(c)
}

func (p *Pager) unlink(c *Chunk) {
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
	p.slots -= int(c.cost)
	c.older, c.newer, c.cost = nil, nil, 0
}

// charge updates Slots after a resident chunk's capacity has changed.
func (p *Pager) charge(c *Chunk) {
	cost := cap(c.slots) + store.ChunkOverhead
	p.slots += cost - int(c.cost)
	c.cost = int32(cost)
}

func (p *Pager) over() bool {
	if p.oldest == nil || !p.store.Rules().PagesChunks {
		return false
	}
	budget := p.store.SlotBudget()
	return budget < 0 || p.slots > budget+min(p.Inflight(), budget)
}

// Trim evicts chunks until memory is within the budget. It invalidates every *life.Message.
func (p *Pager) Trim() {
	for p.over() {
		c := p.oldest
		if !c.used {
			p.Evict(c)
			continue
		}
		c.used = false
		p.unlink(c)
		p.link(c)
	}
}

// TrimInApply is Trim for code that queries share, which hold only the read lock.
func (p *Pager) TrimInApply() {
	if p.store.Applying {
		p.Trim()
	}
}

// evictIfOver evicts a chunk again if memory is over budget. A scan calls it for each chunk that it has paged in, so
// that scanning a large group neither fills memory nor displaces the chunks in use.
func (p *Pager) evictIfOver(c *Chunk) {
	if c.live > 0 && p.over() {
		p.Evict(c)
	}
}

// Evict pages a resident chunk out.
func (p *Pager) Evict(c *Chunk) {
	s, now := c.set, p.store.Stamp.Cluster
	s.foldChunk(c, now) // as the row is, so that the counts agree with it
	if c.live == 0 {
		return
	}
	row := c.AppendRow(p.store.RowBuf[:0], now)
	p.store.RowBuf = row[:0]
	if c.dirty || c.saving {
		c.unsaved = bytes.Clone(row)
		p.store.DirtyBytes.Add(int64(len(row)))
	}
	p.unlink(c)
	c.summary = c.summarize(now, xxhash.Sum64(row))
	c.contents = contents{}
	s.timers.expected += len(c.summary.Classes) - c.live
	s.indexSummary(c)
	s.compactTimers()
}

// pageIn reads an evicted chunk back into memory. The caller holds the write lock.
func (p *Pager) pageIn(c *Chunk) {
	s, read := c.set, p.read(c)
	s.timers.expected += c.live - len(c.summary.Classes)
	c.contents, c.summary, c.unsaved, c.used = read.contents, nil, nil, true
	p.link(c)
	for i := range c.slots {
		m := &c.slots[i]
		if m.Kind() == life.KindWaiting && m.Due() <= p.store.Stamp.Cluster {
			m.ComeDue() // index has the effect
		}
		s.index(c.offset(m), m)
	}
}

// open returns the chunk with its messages. During Apply it pages the chunk in, and otherwise it may return a
// read-only copy.
func (c *Chunk) open() *Chunk {
	if c.Evicted() {
		return c.set.pager.openEvicted(c)
	}
	return c.own()
}

func (p *Pager) openEvicted(c *Chunk) *Chunk {
	if p.store.Applying {
		p.pageIn(c)
		return c
	}
	cache := &p.copies[c.key%uint64(len(p.copies))]
	if last := cache.Load(); last != nil && last.of == c.summary {
		return last.chunk
	}
	read := p.read(c)
	cache.Store(&chunkCopy{of: c.summary, chunk: read})
	return read
}

func (p *Pager) read(c *Chunk) *Chunk {
	p.store.RowsRead.Add(1)
	read, err := p.decode(c)
	if err != nil {
		store.MustRead(fmt.Errorf("engine: reading unacknowledged messages of group %q at offset %d: %w",
			c.set.group.Owner, c.base, err))
	}
	for i := range read.slots {
		if m := &read.slots[i]; m.Running() && m.Deadline() <= c.summary.at {
			m.Lapse(c.summary.at) // the effects were carried out before the eviction
		}
	}
	return read
}

func (p *Pager) decode(c *Chunk) (read *Chunk, err error) {
	st, row := p.store, c.unsaved
	defer st.RecoverCorruption(&err)
	if row == nil {
		if st.DB == nil {
			return nil, store.ErrClosed
		}
		stored, closer, getErr := st.DB.Get(c.set.rowKey(c.key))
		if getErr != nil {
			return nil, getErr
		}
		defer func() { err = errors.Join(err, closer.Close()) }()
		row = stored
	}
	if xxhash.Sum64(row) != c.summary.hash {
		return nil, &store.CorruptError{File: st.Config.FS.PathJoin(st.Config.Dir, store.GenerationName(st.Gen)),
			Detail: "the row differs from the one that was evicted", Remedy: store.RemedyReplace}
	}
	return c.set.ParseChunk(c.key, row)
}

// Saved releases the rows of evicted chunks once the checkpoint batch that holds them is committed.
func (p *Pager) Saved() {
	for _, c := range p.saving {
		c.saving = false
		if !c.dirty {
			c.unsaved = nil
		}
	}
	p.saving = nil
}

// A slotPool recycles the slots of emptied chunks, so that a group that keeps up grows no new array for each chunk.
type slotPool struct{ free [][]life.Message }

const slotPoolMax = 8

func (p *slotPool) take() []life.Message {
	n := len(p.free) - 1
	if n < 0 {
		return nil
	}
	s := p.free[n]
	p.free = p.free[:n]
	return s
}

func (p *slotPool) put(s []life.Message) {
	if len(p.free) < slotPoolMax && cap(s) >= 64 {
		p.free = append(p.free, s[:0])
	}
}
