package peer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/syncutil"
)

// EventKind is the type of a connection event on a Link.
type EventKind uint8

// The connection events.
const (
	// Up: a connection was established and the handshake succeeded.
	Up EventKind = 1 + iota
	// Lost: an established connection ended. The link redials at once and reports the result as the next event.
	Lost
	// PortRefused: the dial got "connection refused", or a proxy keeps closing new connections, so the node's process is down. If the node
	// was connected before, its zone leaves the in-sync set at once.
	PortRefused
	// TimedOut: dialling or the handshake got no answer: the machine, the network or the process hangs.
	TimedOut
	// Rejected: the other end refused this node, or is not the expected node.
	Rejected
	// Failed: anything else.
	Failed
)

var eventNames = map[EventKind]string{
	Up:          "up",
	Lost:        "lost",
	PortRefused: "port refused",
	TimedOut:    "timed out",
	Rejected:    "rejected",
	Failed:      "failed",
}

// String returns the event's name as logs show it.
func (k EventKind) String() string {
	return cmp.Or(eventNames[k], "unknown")
}

// Event reports a change in the state of a connection to a node.
type Event struct {
	// Peer and Address identify the node that was dialled.
	Peer    ID
	Address string
	// Purpose identifies which of the node's connections this is.
	Purpose Purpose
	// Kind is what happened, and Err the cause (nil for Up).
	Kind EventKind
	Err  error
	// Redial is set if this link had been connected to that node before.
	Redial bool
	// At is the time of the event.
	At time.Time
}

// classify maps the error of a dial or handshake to an EventKind.
func classify(err error) EventKind {
	if _, refused := errors.AsType[*RefusedError](err); refused {
		return Rejected
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		return PortRefused
	}
	if ne, ok := errors.AsType[net.Error](err); ok && ne.Timeout() || errors.Is(err, context.DeadlineExceeded) {
		return TimedOut
	}
	return Failed
}

// Link maintains one connection, for one purpose, to one node. It dials, redials when the connection ends, and gives callers the
// current connection.
type Link struct {
	mesh    *Mesh
	peer    ID
	purpose Purpose
	kick    chan struct{} // capacity 1; a signal makes the link skip its backoff and dial at once

	mu struct {
		sync.Mutex
		address string
		conn    *Conn
		at      string        // the address at which conn was dialled
		changed chan struct{} // closed and replaced when the link gets or loses its connection, or is closed for good
		gone    error         // why the link was permanently closed
		lastErr error         // the error of the last dial or connection
		linger  *time.Timer   // closes the link shortly after its node has left the peer table
	}
	cancel context.CancelFunc
}

func newLink(m *Mesh, peer ID, address string, purpose Purpose) *Link {
	l := &Link{mesh: m, peer: peer, purpose: purpose, kick: make(chan struct{}, 1)}
	l.mu.address = address
	l.mu.changed = make(chan struct{})
	ctx, cancel := context.WithCancel(m.ctx)
	l.cancel = cancel
	m.wg.Go(func() { l.run(ctx) })
	return l
}

// Peer returns the identity of the other end.
func (l *Link) Peer() ID { return l.peer }

// Current returns the established connection, nil if there is none.
func (l *Link) Current() *Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.conn != nil && l.mu.conn.ended() {
		return nil // the connection has ended, but the link's goroutine has not cleared it yet
	}
	return l.mu.conn
}

// Conn returns an established connection, waiting for one as long as ctx allows. The error is ErrClosed,
// ErrRemoved, or a *ConnError that says why there is no connection.
func (l *Link) Conn(ctx context.Context) (*Conn, error) {
	for {
		l.mu.Lock()
		conn, changed, gone, last := l.mu.conn, l.mu.changed, l.mu.gone, l.mu.lastErr
		l.mu.Unlock()
		if gone != nil {
			return nil, gone
		}
		if conn != nil && !conn.ended() {
			return conn, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			cause := context.Cause(ctx)
			if last != nil {
				cause = fmt.Errorf("%w; last attempt: %w", cause, last)
			}
			return nil, &ConnError{Peer: l.peer, Cause: cause}
		}
	}
}

// Failure returns why the link has no connection, or nil if it has one or has not tried yet.
func (l *Link) Failure() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.mu.lastErr
}

// set runs change under the lock and wakes the callers waiting in Conn.
func (l *Link) set(change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change()
	close(l.mu.changed)
	l.mu.changed = make(chan struct{})
}

// wake cuts the link's backoff short, because the other node is known to be up.
func (l *Link) wake() { syncutil.Signal(l.kick) }

// run dials and redials until the link ends.
func (l *Link) run(ctx context.Context) {
	m := l.mesh
	log := m.log.With("peer", string(l.peer), "purpose", l.purpose.String())
	backoff := m.o.RedialMin
	redial := false
	closedBefore := false   // the other end closed the previous attempt during its handshake
	quietly := EventKind(0) // the kind of the last dial failure that was logged, so that repeats are not logged
	for ctx.Err() == nil {
		l.mu.Lock()
		address := l.mu.address
		l.mu.Unlock()
		conn, err := m.dial(ctx, l.peer, address, l.purpose)
		if err != nil {
			if ctx.Err() != nil {
				break
			}
			kind, closed := classify(err), isOrdinaryClose(err)
			// A TCP proxy accepts a connection for a dead process, and then closes it. A live node closes a slow handshake too, but not
			// twice in a row while it has no other connection.
			if closed && closedBefore && !m.HasConnection(l.peer) {
				kind = PortRefused
			}
			closedBefore = closed
			l.set(func() { l.mu.lastErr = err })
			if kind != quietly {
				quietly = kind
				log.Log(m.outageLevel(l.peer, err), "cannot connect", "address", address, "evidence", kind.String(), "error", err)
			}
			m.observe(Event{Peer: l.peer, Address: address, Purpose: l.purpose, Kind: kind, Err: err, Redial: redial})
			conn, address = l.dialElsewhere(ctx, address)
			if conn == nil {
				if l.pause(ctx, backoff) { // do not grow the backoff if the pause was cut short, which means that the other node is up
					backoff = min(backoff*2, m.o.RedialMax)
				}
				continue
			}
		}
		established := time.Now()
		quietly, closedBefore = 0, false
		m.outageOver(l.peer)
		l.set(func() { l.mu.conn, l.mu.at, l.mu.lastErr = conn, address, nil })
		log.Info("connected", "address", address)
		m.observe(Event{Peer: l.peer, Address: address, Purpose: l.purpose, Kind: Up, Redial: redial})
		redial = true
		select {
		case <-conn.Done():
		case <-ctx.Done():
			conn.end(ErrClosed)
		}
		err = conn.Err()
		l.set(func() { l.mu.conn, l.mu.lastErr = nil, err })
		if ctx.Err() != nil {
			break
		}
		if isOrdinaryClose(err) {
			log.Info("connection ended", "error", err)
		} else {
			log.Warn("connection lost", "error", err)
		}
		m.observe(Event{Peer: l.peer, Address: address, Purpose: l.purpose, Kind: Lost, Err: err, Redial: true})
		// Redial at once, because a refused redial is the fastest way to detect a dead process. Back off only if the connection was
		// short-lived, to avoid a busy loop with a node that accepts and closes immediately.
		if time.Since(established) > m.o.RedialMax {
			backoff = m.o.RedialMin
		} else if l.pause(ctx, backoff) {
			backoff = min(backoff*2, m.o.RedialMax)
		}
	}
	l.set(func() {
		if l.mu.gone == nil {
			l.mu.gone = ErrClosed
		}
	})
}

// pause waits for d with ±25% jitter. It returns false if the link was woken early.
func (l *Link) pause(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d*3/4 + rand.N(d/2+1)):
	case <-ctx.Done():
	case <-l.kick:
		return false
	}
	return true
}

// retire closes the link after a delay, so that messages in flight can still tell a removed node of its removal. The method stay cancels
// the closing.
func (l *Link) retire(after time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.linger == nil {
		l.mu.linger = time.AfterFunc(after, func() {
			l.set(func() { l.mu.gone = ErrRemoved })
			l.cancel()
		})
	}
}

// stay updates the link's address and cancels the delayed closing that retire has scheduled. It returns false if the link is already
// closed.
func (l *Link) stay(address string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.mu.gone != nil {
		return false
	}
	l.mu.address = address
	if l.mu.linger != nil {
		if !l.mu.linger.Stop() {
			return false
		}
		l.mu.linger = nil
	}
	return true
}
