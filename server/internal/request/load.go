package request

import (
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/internal/errs"
)

// Load is the server's admission control. It counts the commands in progress (slots), long polls and body bytes in use. It never blocks: a
// request that exceeds a limit gets 429 before it uses more memory.
type Load struct {
	RequestsMax, WaitsMax, BytesMax int64

	Requests, Waits, Bytes atomic.Int64
	// RefusedRequests and RefusedBytes count the requests that exceeded a limit.
	RefusedRequests, RefusedBytes atomic.Uint64
}

// TryAdd adds n to a counter and reports true, unless the sum would exceed bound.
func TryAdd(counter *atomic.Int64, n, bound int64) bool {
	if counter.Add(n) > bound {
		counter.Add(-n)
		return false
	}
	return true
}

// ReserveBytes takes n bytes from the memory budget, or fails if they are not available.
func (x *Context) ReserveBytes(n int64) *errs.Error {
	if !TryAdd(&x.Load.Bytes, n, x.Load.BytesMax) {
		x.Load.RefusedBytes.Add(1)
		return errs.New(errs.Overloaded, "too many bytes are in flight on this node")
	}
	x.bytes += n
	return nil
}

// ChargeBytes takes n bytes from the memory budget even if that exceeds it, for memory that is already in use or must not be denied.
func (x *Context) ChargeBytes(n int64) {
	x.Load.Bytes.Add(n)
	x.bytes += n
}

// TakeSlot counts the request, once, against the limit on concurrent commands, or on long polls if it is one. Call it after reading the
// body, so that slow clients do not use up the limit.
func (x *Context) TakeSlot() *errs.Error {
	if x.slot != nil {
		return nil // the request already counts against the concurrency limit
	}
	counter, bound := &x.Load.Requests, x.Load.RequestsMax
	if x.LongPoll {
		counter, bound = &x.Load.Waits, x.Load.WaitsMax
	}
	if !TryAdd(counter, 1, bound) {
		x.Load.RefusedRequests.Add(1)
		return errs.New(errs.Overloaded, "too many requests are in flight on this node")
	}
	x.slot = counter
	return nil
}

// Release returns the request's share of the memory budget and of the limit on concurrent commands.
func (x *Context) Release() {
	if x.bytes > 0 {
		x.Load.Bytes.Add(-x.bytes)
	}
	if x.slot != nil {
		x.slot.Add(-1)
	}
}

// Buffer is a pooled byte slice. Its contents must not be used after the request ends.
type Buffer struct{ B []byte }

// There are two pools, so that a small response does not hold a large buffer.
var smallBuffers, largeBuffers sync.Pool

const (
	// SmallBuffer is the largest size that GetBuffer serves from the pool of small buffers.
	SmallBuffer = 4 << 10
	// largeBufferMax is the largest capacity that is pooled. It fits a batch of the most efficient size.
	largeBufferMax = 512 << 10
)

// GetBuffer returns an empty buffer that can hold size bytes without growing.
func GetBuffer(size int) *Buffer {
	pool := &smallBuffers
	if size > SmallBuffer {
		pool = &largeBuffers
	}
	buf, _ := pool.Get().(*Buffer)
	if buf == nil {
		buf = new(Buffer)
	}
	if cap(buf.B) < size {
		buf.B = make([]byte, 0, max(size, SmallBuffer))
	}
	return buf
}

// PutBuffer returns a buffer to its pool.
func PutBuffer(buf *Buffer) {
	buf.B = buf.B[:0]
	switch c := cap(buf.B); {
	case c <= 2*SmallBuffer:
		smallBuffers.Put(buf)
	case c <= largeBufferMax:
		largeBuffers.Put(buf)
	}
}
