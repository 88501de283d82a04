package peer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"syscall"
)

// Conn is an established outgoing connection. This node sends requests on it, and the other end responds in any order.
type Conn struct {
	*wire
	remote Remote
	last   atomic.Uint64 // number of the newest request

	pending struct {
		sync.Mutex
		calls map[uint64]func([]byte, error)
		ended bool
	}
}

// Remote returns the identity of the other end.
func (c *Conn) Remote() Remote { return c.remote }

// Done returns a channel that is closed when the connection has ended.
func (c *Conn) Done() <-chan struct{} { return c.done }

// Err returns why the connection ended; it is meaningful once Done is closed.
func (c *Conn) Err() error { return c.reason() }

// Close ends the connection. Outstanding requests fail with a *ConnError.
func (c *Conn) Close() { c.end(errLinger) }

// Go sends a request and calls done exactly once with the response, normally on the connection's goroutine, so done must not block.
// The error is a *RemoteError if the other node returned one, and otherwise a *ConnError. body must not be modified until done is
// called.
//
// Go never blocks, so the caller must bound its outstanding requests. One caller's requests arrive in the order of its calls.
func (c *Conn) Go(kind Kind, shard uint16, body [][]byte, done func(reply []byte, err error)) {
	_ = c.Begin(kind, shard, body, done)
}

// Begin is like Go, but also returns the request's number for Stream.
func (c *Conn) Begin(kind Kind, shard uint16, body [][]byte, done func(reply []byte, err error)) uint64 {
	id := c.last.Add(1)
	c.pending.Lock()
	if c.pending.ended {
		c.pending.Unlock()
		done(nil, &ConnError{Peer: c.remote.ID, Cause: c.reason()})
		return id
	}
	c.pending.calls[id] = done
	c.pending.Unlock()
	if err := c.send(kind, 0, shard, id, body); err != nil {
		if done := c.take(id); done != nil {
			done(nil, &ConnError{Peer: c.remote.ID, Cause: err})
		}
	}
	return id
}

// take removes a pending request and returns its callback, or nil if it was already removed.
func (c *Conn) take(id uint64) func([]byte, error) {
	c.pending.Lock()
	defer c.pending.Unlock()
	done := c.pending.calls[id]
	delete(c.pending.calls, id)
	return done
}

// Call sends a request and waits for its response. If ctx ends first, it sends the other node a cancellation.
func (c *Conn) Call(ctx context.Context, kind Kind, shard uint16, body ...[]byte) ([]byte, error) {
	type answer struct {
		reply []byte
		err   error
	}
	got := make(chan answer, 1)
	id := c.Begin(kind, shard, body, func(reply []byte, err error) { got <- answer{reply, err} })
	select {
	case a := <-got:
		return a.reply, a.err
	case <-ctx.Done():
		if c.take(id) == nil {
			// The response arrived before the request could be cancelled, so return it.
			a := <-got
			return a.reply, a.err
		}
		_ = c.send(kindCancel, 0, shard, id, nil) // if the send fails, the broken connection cancels the request
		return nil, &ConnError{Peer: c.remote.ID, Sent: true, Cause: context.Cause(ctx)}
	}
}

// Stream sends a further frame for the given request, blocking while more than room bytes are queued. These frames get no response.
// Snapshot parts are sent this way.
func (c *Conn) Stream(kind Kind, shard uint16, request uint64, body [][]byte, room int) error {
	if err := c.sendWait(kind, 0, shard, request, body, room); err != nil {
		return &ConnError{Peer: c.remote.ID, Sent: true, Cause: err}
	}
	return nil
}

// readLoop passes responses to their callbacks until the connection ends, and then fails the outstanding requests.
func (c *Conn) readLoop() {
	for {
		f, err := readFrame(c.br, bodyMax)
		if err == nil {
			err = c.dispatch(f)
		}
		if err != nil {
			c.end(err)
			break
		}
	}
	c.pending.Lock()
	calls := c.pending.calls
	c.pending.calls = nil
	c.pending.ended = true
	c.pending.Unlock()
	cause := c.reason()
	for _, done := range calls {
		done(nil, &ConnError{Peer: c.remote.ID, Sent: true, Cause: cause})
	}
}

func (c *Conn) dispatch(f frame) error {
	switch {
	case f.kind == kindPong:
		return nil
	case f.kind == kindRefuse:
		if e, ok := decodeRefusal(f.body); ok {
			return e
		}
		return &FrameError{Reason: "truncated refusal"}
	case f.flags&flagReply == 0:
		return &FrameError{Reason: fmt.Sprintf("request of kind %d on a connection this node dialled", f.kind)}
	}
	done := c.take(f.request)
	if done == nil {
		return nil // the request was cancelled
	}
	if f.flags&flagError != 0 {
		done(nil, decodeRemoteError(f.body))
		return nil
	}
	done(f.body, nil)
	return nil
}

// isOrdinaryClose reports whether a connection ended for an ordinary reason, such as a close by either end, that needs no warning.
func isOrdinaryClose(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE) || errors.Is(err, errLinger) || errors.Is(err, ErrClosed) || errors.Is(err, ErrRemoved)
}
