// Package spill has containers whose pages move to a temporary file when they exceed a memory budget.
//
// The file is unlinked when it is created, so the containers hold only what a node can rebuild from its store. No result depends on which
// pages are in memory.
package spill

import (
	"errors"
	"fmt"
	"io"
	"math/bits"
	"sync"
	"sync/atomic"
	"unsafe"

	"github.com/cespare/xxhash/v2"
)

const (
	pageBytes = 4096
	// pageWords is the capacity of a page, without its checksum.
	pageWords = pageBytes/8 - 1
	// recentFrames covers a budget of 32 MiB.
	recentFrames = 1 << 13
	// spareMax bounds the unused frames that a pool keeps.
	spareMax = 64
	// retryAfter is the number of evictions that are skipped after a failed write.
	retryAfter = 1 << 16
)

// File holds the pages that are not in memory.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
}

// Config configures a Pool.
type Config struct {
	// Bytes is the memory budget.
	Bytes int64
	// Create returns an empty file that disappears when it is closed.
	Create func() (File, error)
	// WriteFailed reports the first of a series of failed writes. Their pages stay in memory, beyond the budget.
	WriteFailed func(error)
	// ReadFailed reports that a page is lost. It must not return.
	ReadFailed func(error)
	// Progress, if not nil, is raised after every progressEvery operations.
	Progress *atomic.Uint64
}

// progressEvery is large enough that an occasional query does not look like progress.
const progressEvery = 256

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
	id          pageID
	slot        int // index in Pool.clock
	used, dirty bool
}

// Pool is the page cache that containers share. Readers of a container may run concurrently, but a writer needs exclusive access to it.
type Pool struct {
	config Config
	limit  int // in pages

	mu     sync.Mutex
	frames map[pageID]*frame
	// recent is a direct-mapped cache of frames.
	recent [recentFrames]*frame
	// clock and hand implement second-chance eviction.
	clock []*frame
	hand  int
	spare []*frame
	// allocated has a bit for each page in use. The words before firstFree are full.
	allocated []uint64
	firstFree int
	pages     int
	// operations counts the calls of unlock.
	operations uint64

	file      File
	filePages pageID
	skip      int
	failing   bool
	closed    bool
}

// NewPool returns an empty pool. It creates its file at the first eviction.
func NewPool(c Config) *Pool {
	return &Pool{config: c, limit: int(max(c.Bytes, 0) / pageBytes), frames: make(map[pageID]*frame)}
}

// Usage returns the bytes in memory and the size of the file.
func (p *Pool) Usage() (memory, file int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return int64(len(p.clock)) * pageBytes, int64(p.filePages) * pageBytes
}

// Close deletes the file. Reading a page that was in it then fails.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	p.closeFile()
}

func (p *Pool) closeFile() {
	if p.file != nil {
		_ = p.file.Close() // its contents are not needed
	}
	p.file, p.filePages = nil, 0
}

// unlock ends an operation. Pages are evicted only here and in trim, so an operation's frames stay valid.
func (p *Pool) unlock() {
	if p.operations++; p.operations%progressEvery == 0 && p.config.Progress != nil {
		p.config.Progress.Add(1)
	}
	p.trim()
	p.mu.Unlock()
}

// allocate returns a new page with undefined contents.
func (p *Pool) allocate() *frame {
	for p.firstFree < len(p.allocated) && ^p.allocated[p.firstFree] == 0 {
		p.firstFree++
	}
	if p.firstFree == len(p.allocated) {
		p.allocated = append(p.allocated, 0)
	}
	bit := bits.TrailingZeros64(^p.allocated[p.firstFree])
	p.allocated[p.firstFree] |= 1 << bit
	p.pages++
	f := p.attach(pageID(64*p.firstFree + bit + 1))
	f.dirty = true
	return f
}

func (p *Pool) free(id pageID) {
	if f := p.frames[id]; f != nil {
		p.detach(f)
	}
	word := int(id-1) / 64
	p.allocated[word] &^= 1 << ((id - 1) % 64)
	p.firstFree = min(p.firstFree, word)
	if p.pages--; p.file != nil && p.pages <= p.limit/2 {
		p.dropFile()
	}
}

// dropFile reads all pages into memory, and returns the file's disk space.
func (p *Pool) dropFile() {
	for i, word := range p.allocated {
		for ; word != 0; word &= word - 1 {
			p.get(pageID(64*i + bits.TrailingZeros64(word) + 1)).dirty = true
		}
	}
	p.closeFile()
}

func (p *Pool) get(id pageID) *frame {
	slot := &p.recent[id%recentFrames]
	if *slot == nil || (*slot).id != id {
		*slot = p.fetch(id)
	}
	(*slot).used = true
	return *slot
}

func (p *Pool) fetch(id pageID) *frame {
	f := p.frames[id]
	if f != nil {
		return f
	}
	f = p.attach(id)
	if err := p.read(f); err != nil {
		p.detach(f)
		p.config.ReadFailed(fmt.Errorf("reading page %d of the spill file: %w", id, err))
	}
	return f
}

func (p *Pool) read(f *frame) error {
	if p.file == nil {
		return errors.New("the file is closed")
	}
	if n, err := p.file.ReadAt(f.bytes(), int64(f.id-1)*pageBytes); n < pageBytes {
		return err
	}
	if f.sum != f.checksum(f.id) {
		return errors.New("wrong checksum")
	}
	return nil
}

func (p *Pool) write(f *frame) error {
	if p.file == nil {
		file, err := p.config.Create()
		if err != nil {
			return err
		}
		p.file = file
	}
	f.sum = f.checksum(f.id)
	// A vfs.File may overwrite the buffer that it is given, and the page must survive a failure.
	scratch := p.takeFrame()
	*scratch.page, p.spare = *f.page, append(p.spare, scratch)
	if _, err := p.file.WriteAt(scratch.bytes(), int64(f.id-1)*pageBytes); err != nil {
		return err
	}
	p.filePages, p.failing = max(p.filePages, f.id), false
	return nil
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
	p.frames[id], p.clock = f, append(p.clock, f)
	return f
}

func (p *Pool) detach(f *frame) {
	n := len(p.clock) - 1
	p.clock[f.slot], p.clock[n].slot = p.clock[n], f.slot
	p.clock[n], p.clock = nil, p.clock[:n]
	delete(p.frames, f.id)
	p.recent[f.id%recentFrames] = nil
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
