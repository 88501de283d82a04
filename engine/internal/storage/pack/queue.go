package pack

import (
	"fmt"
	"io"
	"sync"
	"unsafe"

	"github.com/cockroachdb/pebble/v2/vfs"
)

const (
	// packChunk is the size of the direct writes that run in the background. They take a fifth of the CPU time of one buffered write per
	// log entry, and a tenth when the page cache has to grow into untouched memory. Chunks of 1 MiB delay the WAL's syncs more.
	packChunk = 256 << 10
	// A chunk keeps growing while the queue is full, up to packChunkMax. Otherwise a volume that takes 300 ms a request would
	// store less than 1 MiB a second.
	packChunkMax = 8 << 20
	// packWaiting is how many chunks can be queued for writing before Apply blocks.
	packWaiting = 2
	// packBlock is the alignment of the address, offset and length of a direct write. It is the usual page size, and no disk has larger
	// sectors.
	packBlock = 4096
)

func alignUp(n int) int { return (n + packBlock - 1) &^ (packBlock - 1) }

func misaligned(b []byte) int { return int(uintptr(unsafe.Pointer(unsafe.SliceData(b))) % packBlock) }

// alignedBytes returns n zero bytes that begin at a multiple of packBlock.
func alignedBytes(n int) []byte {
	b := make([]byte, n+packBlock)
	skip := (packBlock - misaligned(b)) % packBlock
	return b[skip : skip+n : skip+n]
}

// packPart is a buffered chunk of a payload file that is not written yet. Once it is queued for writing, its start and end are multiples of
// packBlock.
type packPart struct {
	f     vfs.File
	pack  uint64
	start uint64
	buf   []byte
}

// holds reports whether the chunk contains the n bytes at a location.
func (c *packPart) holds(at Location, n int) bool {
	return c.pack == at.Pack && c.start <= at.offset && at.offset+uint64(n) <= c.start+uint64(len(c.buf))
}

// packQueue writes chunks one at a time, in order, and serves reads of data that is not written yet. It is safe for concurrent use.
type packQueue struct {
	spawn func(func())
	fail  func(error)

	mu      sync.Mutex
	moved   *sync.Cond // on mu; signalled when a chunk is written or the writer stops
	open    packPart   // the chunk that Apply is filling, up to its last complete entry
	waiting []packPart
	busy    bool
	handed  uint64 // number of chunks queued so far
	written uint64 // number of chunks written so far
	err     error
	spare   [][]byte
}

func newPackQueue(spawn func(func()), fail func(error)) *packQueue {
	q := &packQueue{spawn: spawn, fail: fail}
	q.moved = sync.NewCond(&q.mu)
	return q
}

// show makes the contents of the chunk being filled visible to readers.
func (q *packQueue) show(c packPart) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.open = c
	return q.err
}

// full reports whether hand would block.
func (q *packQueue) full() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.waiting) >= packWaiting
}

// hand queues a chunk for writing, and blocks while the queue is full. The queue takes ownership of the buffer. Readers then use this chunk
// instead of the partly filled one that show published for the same file.
func (q *packQueue) hand(c packPart) error {
	n := len(c.buf)
	if padded := alignUp(n); padded > n {
		if padded > cap(c.buf) {
			c.buf = append(alignedBytes(padded)[:0], c.buf...)
		}
		c.buf = c.buf[:padded]
		clear(c.buf[n:])
	}
	if misaligned(c.buf) != 0 {
		c.buf = append(alignedBytes(len(c.buf))[:0], c.buf...)
	}
	q.mu.Lock()
	for len(q.waiting) >= packWaiting && q.err == nil {
		q.moved.Wait()
	}
	if q.err != nil {
		defer q.mu.Unlock()
		return q.err
	}
	if q.open.pack == c.pack {
		q.open = packPart{}
	}
	q.waiting = append(q.waiting, c)
	q.handed++
	start := !q.busy
	q.busy = true
	q.mu.Unlock()
	if start {
		q.spawn(q.write)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.err
}

func (q *packQueue) write() {
	q.mu.Lock()
	for len(q.waiting) > 0 && q.err == nil {
		c := q.waiting[0]
		q.mu.Unlock()
		err := c.write()
		q.mu.Lock()
		q.err = err
		if err == nil {
			q.waiting = append(q.waiting[:0], q.waiting[1:]...)
			q.written++
			if cap(c.buf) <= 2*packChunk && len(q.spare) < packWaiting {
				q.spare = append(q.spare, c.buf[:0])
			}
		}
		q.moved.Broadcast()
	}
	if err := q.err; err != nil {
		q.mu.Unlock()
		q.fail(err)
		q.mu.Lock()
	}
	q.busy = false
	q.moved.Broadcast()
	q.mu.Unlock()
}

func (c *packPart) write() error {
	n, err := writePast(c.f, c.buf)
	if err == nil && n != len(c.buf) {
		err = io.ErrShortWrite
	}
	if err != nil {
		return fmt.Errorf("engine: writing %s: %w", Name(c.pack), err)
	}
	return nil
}

// buffer returns an empty buffer for at least n bytes.
func (q *packQueue) buffer(n int) []byte {
	q.mu.Lock()
	defer q.mu.Unlock()
	if last := len(q.spare) - 1; last >= 0 && cap(q.spare[last]) >= n {
		b := q.spare[last]
		q.spare = q.spare[:last]
		return b
	}
	return alignedBytes(alignUp(n))[:0]
}

// ticket returns the number of chunks queued so far. Pass it to wait to block until they are written.
func (q *packQueue) ticket() uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.handed
}

// wait blocks until the chunks covered by ticket are written.
func (q *packQueue) wait(ticket uint64) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.written < ticket && q.err == nil {
		q.moved.Wait()
	}
	return q.err
}

// idle waits until nothing is being written.
func (q *packQueue) idle() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.busy {
		q.moved.Wait()
	}
}

// read copies the bytes at a location into buf if they are still in memory, and reports whether they were.
func (q *packQueue) read(at Location, buf []byte) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	from := q.find(at, len(buf))
	if from == nil {
		return false
	}
	copy(buf, from.buf[at.offset-from.start:])
	return true
}

// holds reports whether the payload at a location is not written yet.
func (q *packQueue) holds(at Location) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.find(at, packHead+int(at.Length)) != nil
}

// find returns the unwritten chunk that has the n bytes at a location, or nil. The caller holds mu.
func (q *packQueue) find(at Location, n int) *packPart {
	if q.open.holds(at, n) {
		return &q.open
	}
	for i := range q.waiting {
		if q.waiting[i].holds(at, n) {
			return &q.waiting[i]
		}
	}
	return nil
}
