package engine

import (
	"bytes"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/internal/feature"
)

// Paging of unsettled sets. From feature level 3 on, the number of waiting retries and dead letters is not limited, so memory holds only
// recently used chunks. The others are evicted: their entries are in the chunk's row, and a summary stays behind (summary.go).
//
// Which chunks are resident is local to a node, like folding. No result, stored row or hash depends on it.
//
// A *lease points into a resident chunk, so chunks are evicted only where no such pointer is held: in trim, and in evictIfOver for a chunk
// that the caller has just paged in.

const (
	// residentSlots is the default budget of resident slots, on top of one for each live lease: about 65 MiB with their heap items.
	residentSlots = 1 << 19
	// chunkOverhead is the fixed memory cost of a resident chunk, measured in slots.
	chunkOverhead = 4
)

// pager decides which chunks of a shard's groups are resident. The zero value never evicts.
type pager struct {
	gs *groupState
	// slots is the cost of all resident chunks.
	slots int
	// oldest and newest are the ends of the queue of resident chunks. Eviction is second chance: a used chunk goes to the back once.
	oldest, newest *chunk
	// saving lists the chunks in the checkpoint batch that is being committed.
	saving []*chunk
	// copies caches evicted chunks that were decoded for queries, which hold only the read lock.
	copies [8]atomic.Pointer[chunkCopy]
}

// residency is the pager's part of a chunk.
type residency struct {
	group        *group
	older, newer *chunk
	// summary is set while the chunk is evicted.
	summary *summary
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
	chunk *chunk
}

func (c *chunk) evicted() bool { return c.summary != nil }

// link puts a resident chunk at the back of the queue.
func (p *pager) link(c *chunk) {
	c.older, c.newer = p.newest, nil
	if p.newest != nil {
		p.newest.newer = c
	} else {
		p.oldest = c
	}
	p.newest = c
	p.charge(c)
}

func (p *pager) unlink(c *chunk) {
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

// charge updates the memory accounting after a resident chunk's capacity has changed.
func (p *pager) charge(c *chunk) {
	cost := cap(c.slots) + chunkOverhead
	p.slots += cost - int(c.cost)
	c.cost = int32(cost)
}

// forget takes the chunks of a deleted group out of the queue.
func (p *pager) forget(g *group) {
	for _, c := range g.chunks {
		if !c.evicted() {
			p.unlink(c)
		}
	}
}

func (p *pager) over() bool {
	if p.gs == nil || p.oldest == nil || p.gs.level < feature.Level3 {
		return false
	}
	return p.gs.o.residentSlots < 0 || p.slots > p.gs.o.residentSlots+p.gs.crowd.leases
}

// trim evicts chunks until memory is within the budget. It invalidates every *lease.
func (p *pager) trim() {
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

// trimInApply calls trim only during Apply. It is for code shared with queries, which hold only the read lock.
func (p *pager) trimInApply() {
	if p.gs != nil && p.gs.applying {
		p.trim()
	}
}

// evictIfOver evicts a chunk that was paged in for one pass, so that a scan of a large set neither fills memory nor displaces the
// chunks in use.
func (p *pager) evictIfOver(c *chunk) {
	if c.live > 0 && p.over() {
		p.evict(c)
	}
}

// evict replaces the entries of a resident chunk by their summary.
func (p *pager) evict(c *chunk) {
	g, now := c.group, p.gs.stamp.Cluster
	// The row encodes the entries in folded form, so fold first to keep the group's counters consistent with it.
	if g.foldChunk(c, now); c.live == 0 {
		return
	}
	row := c.appendRow(p.gs.rowBuf[:0], g, now)
	p.gs.rowBuf = row[:0]
	if c.dirty || c.saving {
		c.unsaved = bytes.Clone(row)
		p.gs.dirtRough.Add(int64(len(row)))
	}
	p.unlink(c)
	c.summary = c.summarize(now, xxhash.Sum64(row))
	c.slots, c.notes = nil, nil
	g.indexed += len(c.summary.classes) - c.live
	g.indexSummary(c)
	g.compactHeaps()
}

// pageIn makes an evicted chunk resident. The write lock is held.
func (p *pager) pageIn(c *chunk) {
	g, s, read := c.group, c.summary, p.read(c)
	c.slots, c.notes, c.summary, c.unsaved, c.used = read.slots, read.notes, nil, nil, true
	p.link(c)
	g.indexed += c.live - len(s.classes)
	for i := range c.slots {
		l := &c.slots[i]
		if !l.idle() && !l.running() && l.due() <= p.gs.stamp.Cluster {
			l.flags |= flagReady // paging in must not leave a folded group with work to fold
		}
		g.index(c.offset(l), l)
	}
}

// open returns c with its entries loaded. During Apply it pages c in; otherwise it may return a read-only copy.
func (p *pager) open(c *chunk) *chunk {
	if !c.evicted() {
		return c.own()
	}
	if p.gs.applying {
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

// pageFault is the panic value for a failed chunk read. The failure is fatal to the engine, so it unwinds straight to the exported method,
// where recoverPageFault catches it.
type pageFault struct{ error }

// recoverPageFault, when deferred, catches a pageFault, stops the engine and stores the error in *err if err is not nil.
func (st *storeState) recoverPageFault(err *error) {
	p := recover()
	if p == nil {
		return
	}
	fault, ok := p.(pageFault)
	if !ok {
		panic(p)
	}
	st.fail(fault.error)
	if err != nil {
		*err = fault.error
	}
}

// read decodes an evicted chunk.
func (p *pager) read(c *chunk) *chunk {
	read, err := p.decode(c)
	if err != nil {
		mustRead(fmt.Errorf("engine: reading unacknowledged messages of group %q at offset %d: %w", c.group.name, c.base, err))
	}
	for i := range read.slots {
		if l := &read.slots[i]; l.state == leased && l.deadline <= c.summary.at {
			l.flags = flagLapsed
		}
	}
	return read
}

func (p *pager) decode(c *chunk) (read *chunk, err error) {
	gs, g, row := p.gs, c.group, c.unsaved
	defer gs.recoverCorruption(&err)
	if row == nil {
		if gs.db == nil {
			return nil, ErrClosed
		}
		stored, closer, getErr := gs.db.Get(gs.key(rowChunk, g.topic.inc, g.inc, c.key))
		if getErr != nil {
			return nil, getErr
		}
		defer func() { err = errors.Join(err, closer.Close()) }()
		row = stored
	}
	if xxhash.Sum64(row) != c.summary.hash {
		return nil, &CorruptError{File: gs.o.FS.PathJoin(gs.o.Dir, generationName(gs.gen)), Detail: "the row differs from the one that was evicted", Remedy: remedyReplace}
	}
	return parseChunk(g, c.key, row)
}

// saved releases the in-memory rows of evicted chunks once the checkpoint batch that holds them is committed.
func (p *pager) saved() {
	for _, c := range p.saving {
		if c.saving = false; !c.dirty {
			c.unsaved = nil
		}
	}
	p.saving = nil
}
