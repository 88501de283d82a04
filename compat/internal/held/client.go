package held

import (
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
)

const (
	// spareMax bounds the slots that a connection keeps for its next pops.
	spareMax = 4
	// A connection that closes in order is checked every closePoll, for up to closeTimeout, until its replies have arrived.
	closePoll    = 5 * time.Millisecond
	closeTimeout = time.Second
)

// Client decides what becomes of the pops of one connection. It implements replies.Observer. Its methods may be called from any goroutine.
type Client struct {
	h  *Holder
	nc net.Conn
	in io.Reader
	// used is set by the first pop. Until then, reads and writes take no lock.
	used atomic.Bool
	// read counts input. Under TLS it is less than the kernel's count.
	read atomic.Uint64

	mu     sync.Mutex
	socket socket
	// A pop is in running until its reply is in the output, then in queued until its last byte is about to be written, and then in sent.
	running, queued, sent []*Pop
	// written is the position up to which the output is written.
	written int64
	// spare has slots of confirmed pops. The next pop takes one, and so confirms its last hold in the same command. A worker therefore
	// never has two unconfirmed jobs in the log.
	spare         []uint32
	timer         *time.Timer
	armed, closed bool
}

// Pop is one held pop. It implements replies.Receipt.
type Pop struct {
	c      *Client
	ticket kv.Ticket
	// took is set if the reply has elements, and end is the position in the output at which it ends.
	took bool
	end  int64
	// received is how much input had arrived before the reply was written, at writtenAt.
	received  uint64
	writtenAt time.Time
}

// NewClient returns the client of a connection. The commands must be read from it instead of in.
func (h *Holder) NewClient(nc net.Conn, in io.Reader) *Client { return &Client{h: h, nc: nc, in: in} }

// Begin starts a pop, and returns the arguments to propose in its place. keys comes from Patterns.Select.
func (c *Client) Begin(keys []byte, args [][]byte) (*Pop, [][]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, nil, errs.Of(errs.Draining)
	}
	if !c.used.Swap(true) {
		c.socket.open(c.nc)
	}
	ticket, err := c.h.issue(&c.spare)
	if err != nil {
		return nil, nil, err
	}
	p := &Pop{c: c, ticket: ticket}
	c.running = append(c.running, p)
	return p, append(append(make([][]byte, 0, 4+len(args)), holdPop, c.h.name, ticket.AppendTo(nil), keys), args...), nil
}

var holdPop = []byte(kv.HoldPop)

// Result takes the outcome that the client is about to be told. p may be nil.
func (p *Pop) Result(code errs.Code, r *engine.StreamResult, err error) {
	if p == nil {
		return
	}
	c := p.c
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case err != nil && errs.From(err).Outcome() == errs.Unknown, err == nil && code != errs.OK: // Queued returns what it may have taken
	case err == nil && r != nil && hasElements(r.Value):
		p.took = true
		c.h.replaced(p.ticket)
	case c.endRunningLocked(p):
		c.keepSlotLocked(p)
	}
}

func hasElements(reply []byte) bool {
	v, items := kv.ReadHead(&codec.Reader{Rest: reply})
	return v.Type == kv.TypeBulk || items > 0
}

// Queued notes that the reply is in the output, up to the position end.
func (p *Pop) Queued(end int64) {
	c := p.c
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case !c.endRunningLocked(p):
	case p.took:
		p.end, c.queued = end, append(c.queued, p)
	default:
		c.h.giveBack(p)
	}
}

func (c *Client) endRunningLocked(p *Pop) bool {
	i := slices.Index(c.running, p)
	if i >= 0 {
		c.running = slices.Delete(c.running, i, i+1)
	}
	return i >= 0
}

func (c *Client) keepSlotLocked(p *Pop) {
	if len(c.spare) < spareMax {
		c.spare = append(c.spare, p.ticket.Slot)
	} else {
		c.h.release(p.ticket.Slot)
	}
}

func (c *Client) stateLocked() tcpState {
	s := c.socket.state()
	s.received = max(s.received, c.read.Load())
	return s
}

// Writing precedes a write of the output up to the position end. The input that has arrived by now is no response to it.
func (c *Client) Writing(end int64) {
	if !c.used.Load() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	n := leading(c.queued, func(p *Pop) bool { return p.end <= end })
	if n == 0 {
		return
	}
	if s := c.stateLocked(); s.closed {
		c.h.giveBack(c.queued[:n]...) // the client has given up, although a proxy may still take the reply
	} else {
		for _, p := range c.queued[:n] {
			p.received, c.sent = s.received, append(c.sent, p)
		}
	}
	c.queued = dropLeading(c.queued, n)
}

// Written follows a write that has reached the position end.
func (c *Client) Written(end int64) {
	if !c.used.Load() {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := len(c.sent) - 1; i >= 0 && c.sent[i].end > c.written; i-- {
		c.sent[i].writtenAt = time.Now()
	}
	c.written = end
	c.armLocked(c.h.ConfirmAfter)
}

// Read implements io.Reader. It confirms the replies that the input responds to.
func (c *Client) Read(b []byte) (int, error) {
	n, err := c.in.Read(b)
	read := c.read.Add(uint64(n))
	if n == 0 || !c.used.Load() {
		return n, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// This is the usual case, and needs no system call.
	if c.confirmLocked(func(p *Pop) bool { return read > p.received+1 && p.end <= c.written }); len(c.sent) > 0 {
		s := c.stateLocked()
		// A FIN counts as one byte. The response can be quicker than the call of Written.
		c.confirmLocked(func(p *Pop) bool { return s.received > p.received+1 && (p.end <= c.written || s.delivered) })
	}
	return n, err
}

// confirmLocked confirms the sent pops up to the first that has not arrived.
func (c *Client) confirmLocked(arrived func(*Pop) bool) {
	n := leading(c.sent, arrived)
	for _, p := range c.sent[:n] {
		c.h.confirm(p.ticket)
		c.keepSlotLocked(p)
	}
	c.sent = dropLeading(c.sent, n)
}

func (c *Client) armLocked(after time.Duration) {
	switch {
	case c.armed || len(c.sent) == 0:
		return
	case c.timer == nil:
		c.timer = time.AfterFunc(after, c.confirmOld)
	default:
		c.timer.Reset(after)
	}
	c.armed = true
}

// confirmOld confirms the replies that were written ConfirmAfter ago. It asks the socket, because after a pause of this process the
// reader may not have met a reset yet, and because a reply written into a partition has reached nobody.
func (c *Client) confirmOld() {
	c.mu.Lock()
	defer c.mu.Unlock()
	left := func(p *Pop) time.Duration { return c.h.ConfirmAfter - time.Since(p.writtenAt) }
	if c.armed = false; c.stateLocked().delivered {
		c.confirmLocked(func(p *Pop) bool { return p.end <= c.written && left(p) <= 0 })
	}
	if len(c.sent) > 0 {
		c.armLocked(max(left(c.sent[0]), gatherDelay))
	}
}

// Closing precedes an orderly close by either side, with all output written. It confirms the replies once they have arrived. A close
// that has crossed a reply looks orderly too, until the reset follows.
func (c *Client) Closing() {
	for waited := time.Duration(0); waited <= closeTimeout && c.used.Load(); waited += closePoll {
		c.mu.Lock()
		s := c.stateLocked()
		c.confirmLocked(func(*Pop) bool { return s.delivered && waited > 0 })
		done := s.reset || len(c.sent) == 0
		c.mu.Unlock()
		if done {
			return
		}
		time.Sleep(closePoll)
	}
}

// Closed returns all pops that are not confirmed, including those without an outcome.
func (c *Client) Closed() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed = true; c.timer != nil {
		c.timer.Stop()
	}
	c.h.giveBack(slices.Concat(c.running, c.queued, c.sent)...)
	c.h.release(c.spare...)
	c.running, c.queued, c.sent, c.spare = nil, nil, nil, nil
}

// leading counts the pops before the first for which holds is false.
func leading(pops []*Pop, holds func(*Pop) bool) (n int) {
	for n < len(pops) && holds(pops[n]) {
		n++
	}
	return n
}

// dropLeading removes n pops in time proportional to n, and reuses an emptied slice.
func dropLeading(pops []*Pop, n int) []*Pop {
	if clear(pops[:n]); n == len(pops) {
		return pops[:0]
	}
	return pops[n:]
}
