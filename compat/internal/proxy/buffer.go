package proxy

import (
	"errors"
	"net"
)

// replyBuffer is what has come from the upstream and is not handed out yet. What it grows by is taken from the budget of all clients' buffers.
type replyBuffer struct {
	p     *Pool
	b     []byte
	size  int // when it has nothing to hold
	taken int
}

// replyKept is how large a buffer stays that holds nothing.
const replyKept = 1 << 20

// room forgets what was handed out, and makes room for more.
func (r *replyBuffer) room(used int) error {
	if used > 0 { // a large reply would be moved onto itself with every read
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
	if !r.account(size) {
		return errors.New("the memory limit for client buffers is reached")
	}
	r.b = append(make([]byte, 0, size), r.b...)
	return nil
}

// account takes what a buffer of a size takes, instead of what the present one does.
func (r *replyBuffer) account(size int) bool {
	more := size - r.size - r.taken
	if !r.p.Budget(more) {
		return false
	}
	r.taken += more
	return true
}

// give hands the buffer over up to end, where a large reply does, and goes on with a copy of the rest.
func (r *replyBuffer) give(end int) {
	size := max(r.size, len(r.b)-end)
	r.account(size) // no more than before
	r.b = append(make([]byte, 0, size), r.b[end:]...)
}

// read reads once.
func (r *replyBuffer) read(nc net.Conn) (got int, err error) {
	got, err = nc.Read(r.b[len(r.b):cap(r.b)])
	r.b = r.b[:len(r.b)+got]
	return got, err
}
