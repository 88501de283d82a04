package proxy

import (
	"errors"
	"net"
)

// replyBuffer holds upstream replies that have not been delivered yet. Its growth is charged to the memory budget for client buffers.
type replyBuffer struct {
	p     *Pool
	b     []byte
	size  int // the initial capacity, which is not charged
	taken int
	// client is set if the connection is one client's own. The buffer then waits for its capacity
	// above replyLarge, which is held.
	client Conn
	held   int64
}

const replyLarge = 4 << 20

// replyKept is the largest capacity that the buffer for upstream replies keeps once it is empty.
const replyKept = 1 << 20

// room discards the first used bytes of the buffer, and grows it if it has no space for another read.
func (r *replyBuffer) room(used int) error {
	// Skip the shift if nothing was consumed, or every read would copy a large partial reply onto itself.
	if used > 0 {
		r.b = r.b[:copy(r.b, r.b[used:])]
	}
	switch {
	case cap(r.b) == 0, len(r.b) == 0 && cap(r.b) > replyKept:
		return r.resize(r.size)
	case len(r.b) < cap(r.b):
		return nil
	case cap(r.b) >= replyMax:
		return errors.New("a reply is too large")
	}
	return r.resize(2 * cap(r.b))
}

func (r *replyBuffer) resize(size int) error {
	if r.client != nil && size > replyLarge {
		if err := r.client.Reserve(&r.held, int64(size)-r.held); err != nil {
			return err
		}
	}
	if !r.account(size) {
		return errors.New("the memory limit for client buffers is reached")
	}
	r.b = append(make([]byte, 0, size), r.b...)
	return nil
}

// account adjusts the budget for a new capacity, and reports whether the budget allows it.
func (r *replyBuffer) account(size int) bool {
	if r.held > 0 {
		size = min(size, replyLarge)
	}
	more := size - r.size - r.taken
	if !r.p.Budget(more) {
		return false
	}
	r.taken += more
	return true
}

// detach replaces the buffer, so that the caller can keep the large reply that ends at offset end without copying it. The bytes after end
// are copied to the new buffer.
func (r *replyBuffer) detach(end int) {
	size := max(r.size, len(r.b)-end)
	r.account(size) // cannot fail: the buffer shrinks
	r.b = append(make([]byte, 0, size), r.b[end:]...)
}

// read appends the bytes of one read from the upstream connection to the buffer.
func (r *replyBuffer) read(nc net.Conn) (got int, err error) {
	got, err = nc.Read(r.b[len(r.b):cap(r.b)])
	r.b = r.b[:len(r.b)+got]
	return got, err
}
