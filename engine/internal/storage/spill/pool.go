// Package spill has containers whose pages move to a temporary file when they exceed a memory budget.
//
// The file is unlinked when it is created, so the containers hold only what a node can rebuild from its store. No result depends on which
// pages are in memory.
package spill

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
	"unsafe"

	"github.com/cespare/xxhash/v2"
)

const (
	pageBytes = 4096
	// pageWords is the capacity of a page, without its checksum.
	pageWords = pageBytes/8 - 1
	// spareMax bounds the unused frames that a pool keeps.
	spareMax = 64
	// retryAfter is the number of evictions that are skipped after a failed write.
	retryAfter = 1 << 16
)

// Config configures a Pool.
type Config struct {
	// Bytes is the memory budget.
	Bytes int64
	// Create returns an empty file that disappears when it is closed.
	Create func() (File, error)
	// Room returns an error if the file must not grow by that many bytes.
	Room func(bytes int64) error
	// Spawn runs a function that returns disk space, usually in the background.
	Spawn func(func())
	// WriteFailed reports the first of a series of failed writes. Their pages stay in memory, beyond the budget.
	WriteFailed func(error)
	// ReadFailed reports that a page is lost. It must not return.
	ReadFailed func(error)
	// Progress, if not nil, is raised when a large container grows by a page. Reads never raise it.
	Progress *atomic.Uint64
}

// Work counts what a pool has done.
type Work struct {
	Visits int64 // accesses to pages
	Reads  int64 // of pages from the file
	// Waited is the duration of those reads. Nothing else tells the page cache from a slow disk.
	Waited time.Duration
}

// pageID is a page's position in the file, from 1.
type pageID uint32

type page struct {
	words [pageWords]uint64
	sum   uint64
}

func (p *page) bytes() []byte { return (*[pageBytes]byte)(unsafe.Pointer(p))[:] }

func (p *page) checksum(id pageID) uint64 { return xxhash.Sum64(p.bytes()[:8*pageWords]) + uint64(id) }

// frame is a page in memory.
type frame struct {
	*page
	// header copies a node's first word. Pages are aligned, so those words would compete for the same few lines of the CPU's cache.
	header      uint64
	id          pageID
	slot        int // index in Pool.clock
	used, dirty bool
	favoured    bool // see Pool.favour
}

// Pool is the page cache that containers share. Readers of a container may run concurrently, but a writer needs exclusive access to it.
type Pool struct {
	config Config
	limit  int // in pages

	mu       sync.Mutex
	table    []pageEntry // by pageID
	keyHints [1 << keyHintBits]keyHint
	// clock and hand implement second-chance eviction.
	clock []*frame
	hand  int
	spare []*frame
	// The extents before firstFree are full.
	extents   []extent
	firstFree int
	pages     int
	favoured  int // frames
	work      Work

	file *backingFile
	// garbage counts the free pages that occupy disk space.
	garbage  int
	punchDue bool
	skip     int
	failing  bool
	closed   bool
}

// NewPool returns an empty pool. It creates its file at the first eviction.
func NewPool(c Config) *Pool {
	return &Pool{config: c, limit: int(max(c.Bytes, 0) / pageBytes), table: make([]pageEntry, 1)}
}

// Usage returns the bytes in memory and on disk.
func (p *Pool) Usage() (memory, file int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.file != nil {
		file = int64(p.file.pages) * pageBytes
	}
	return int64(len(p.clock)) * pageBytes, file
}

// Work returns the totals since the pool was created.
func (p *Pool) Work() Work {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.work
}

// Close deletes the file. Reading a page that was in it then fails.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	if p.file != nil && !p.file.punching {
		p.file.close()
	}
	p.forgetFile()
}

// unlock ends an operation. Pages are evicted only here and in trim, so an operation's frames stay valid.
func (p *Pool) unlock() {
	if len(p.clock) > p.limit {
		p.trim()
	}
	if !p.punchDue {
		p.mu.Unlock()
		return
	}
	file := p.file
	p.punchDue, file.punching = false, true
	p.mu.Unlock()
	p.config.Spawn(func() { p.punchHoles(file) })
}

func (p *Pool) get(id pageID) *frame {
	f := p.table[id].frame
	if f == nil {
		f = p.fetch(id)
	}
	f.used = true
	p.work.Visits++
	return f
}

// favour exempts a frame from eviction, as long as such frames take at most five eighths of the budget.
func (p *Pool) favour(f *frame) {
	if !f.favoured {
		f.favoured = true
		p.favoured++
	}
}

func (p *Pool) fetch(id pageID) *frame {
	f := p.attach(id)
	if err := p.read(f); err != nil {
		p.detach(f)
		p.config.ReadFailed(fmt.Errorf("reading page %d of the spill file: %w", id, err))
	}
	return f
}

func (p *Pool) takeFrame() *frame {
	n := len(p.spare) - 1
	if n < 0 {
		return &frame{page: new(page)}
	}
	f := p.spare[n]
	p.spare = p.spare[:n]
	return f
}

func (p *Pool) attach(id pageID) *frame {
	f := p.takeFrame()
	f.id, f.slot, f.used, f.dirty = id, len(p.clock), true, false
	p.table[id].frame, p.clock = f, append(p.clock, f)
	return f
}

func (p *Pool) detach(f *frame) {
	n := len(p.clock) - 1
	p.clock[f.slot], p.clock[n].slot = p.clock[n], f.slot
	p.clock[n], p.clock = nil, p.clock[:n]
	p.table[f.id].frame = nil
	if f.favoured {
		f.favoured = false
		p.favoured--
	}
	if len(p.spare) < spareMax {
		p.spare = append(p.spare, f)
	}
}

// trim evicts pages until the pool is within its budget.
func (p *Pool) trim() {
	for len(p.clock) > p.limit && !p.closed {
		p.hand = (p.hand + 1) % len(p.clock)
		switch f := p.clock[p.hand]; {
		case f.used:
			f.used = false
		case f.favoured && p.favoured <= p.limit*5/8:
		case f.dirty && !p.save(f):
			return
		default:
			p.detach(f)
		}
	}
}

// save writes a page and reports whether that succeeded. A failure is not fatal, because consumers must be able to empty a full disk.
func (p *Pool) save(f *frame) bool {
	if p.skip > 0 {
		p.skip--
		return false
	}
	err := p.write(f)
	if err == nil {
		return true
	}
	if !p.failing {
		p.config.WriteFailed(err)
	}
	p.skip, p.failing = retryAfter, true
	return false
}
