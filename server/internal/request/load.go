package request

import (
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/internal/errs"
)

// Load counts what requests hold of the server, so that more work than the node can take is refused before it
// costs memory. Nothing here blocks: a request that does not fit is answered 429 at once.
type Load struct {
	RequestsMax, WaitsMax, BytesMax int64

	Requests, Waits, Bytes atomic.Int64
	// RefusedRequests and RefusedBytes count the requests that exceeded a limit.
	RefusedRequests, RefusedBytes atomic.Uint64
}

// TryAdd adds n to a counter unless that exceeds its bound.
func TryAdd(counter *atomic.Int64, n, bound int64) bool {
	if counter.Add(n) > bound {
		counter.Add(-n)
		return false
	}
	return true
}

// ReserveBytes takes n more bytes of memory for a body.
func (x *Context) ReserveBytes(n int64) *errs.Error {
	if !TryAdd(&x.Load.Bytes, n, x.Load.BytesMax) {
		x.Load.RefusedBytes.Add(1)
		return errs.New(errs.Overloaded, "too many bytes are in flight on this node")
	}
	x.bytes += n
	return nil
}

// ChargeBytes counts n bytes that are in memory already: answers. They make later requests wait their turn.
func (x *Context) ChargeBytes(n int64) {
	x.Load.Bytes.Add(n)
	x.bytes += n
}

// TakeSlot takes one of the slots for commands. It is taken once the body is there: a client that sends slowly
// costs its bytes and no slot.
func (x *Context) TakeSlot() *errs.Error {
	if x.slot {
		return nil // until the request is answered
	}
	l := &x.Load
	if x.LongPoll {
		x.slot = TryAdd(&l.Waits, 1, l.WaitsMax)
	} else {
		x.slot = TryAdd(&l.Requests, 1, l.RequestsMax)
	}
	if !x.slot {
		x.Load.RefusedRequests.Add(1)
		return errs.New(errs.Overloaded, "too many requests are in flight on this node")
	}
	return nil
}

// Release gives back what the request holds.
func (x *Context) Release() {
	l := &x.Load
	if x.bytes > 0 {
		l.Bytes.Add(-x.bytes)
	}
	if x.slot {
		if x.LongPoll {
			l.Waits.Add(-1)
		} else {
			l.Requests.Add(-1)
		}
	}
}

// Buffer is a byte slice that is used again. It holds nothing that outlives the request.
type Buffer struct{ B []byte }

// Two pools, so that a small answer does not keep a large buffer alive.
var smallBuffers, largeBuffers sync.Pool

const (
	SmallBuffer = 4 << 10
	// largeBufferMax bounds what is kept: a batch of the size that is efficient. Larger ones are garbage.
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

func PutBuffer(buf *Buffer) {
	buf.B = buf.B[:0]
	switch c := cap(buf.B); {
	case c <= 2*SmallBuffer:
		smallBuffers.Put(buf)
	case c <= largeBufferMax:
		largeBuffers.Put(buf)
	}
}
