package proposal

import (
	"context"
	"sync"
	"time"

	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/errs"
)

// Sessions holds a process's two client sessions. Pipelined commands (Submit) and writes of Valkey keys can wait many seconds for a script,
// so they have a session of their own. Otherwise they would block queue commands, because a session may send only a limited number of
// commands after an outstanding one.
type Sessions struct {
	*Session
	keys *Session
}

// keysSuffix distinguishes a node's second session from its first in the replicated state.
const keysSuffix = "/keys"

// NewSessions returns client sessions that queue their commands until they are open and know the leader. It also connects o.Leader to the
// mesh, so it precedes Leader.Take.
func NewSessions(o SessionOptions) *Sessions {
	s := &Sessions{Session: NewSession(o), keys: NewSession(o)}
	o.Leader.liveness.Ping = pinger(o.Mesh)
	s.keys.name += keysSuffix
	s.keys.busyMarks = o.Leader.env.Engine.BusyMarks
	return s
}

func (s *Sessions) both(f func(*Session)) {
	f(s.Session)
	f(s.keys)
}

func (s *Sessions) concurrently(f func(*Session)) {
	var wg sync.WaitGroup
	s.both(func(s *Session) { wg.Go(func() { f(s) }) })
	wg.Wait()
}

// Do runs a call on the session that serves its kind of command, and waits for the outcome.
func (s *Sessions) Do(ctx context.Context, c *Call) (Reply, *errs.Error) {
	if c.first.WritesKeys || c.first.Is(trait.Multi) {
		return s.keys.Do(ctx, c)
	}
	return s.Session.Do(ctx, c)
}

// Submit submits a pipelined call of any kind to the client session that also carries writes of Valkey keys.
func (s *Sessions) Submit(c *Call, notify func(*Call)) { s.keys.Submit(c, notify) }

// IsOpen reports whether both sessions are open.
func (s *Sessions) IsOpen() bool { return s.ID() != 0 && s.keys.ID() != 0 }

// Outstanding returns the number of outstanding calls in both sessions.
func (s *Sessions) Outstanding() int { return s.Session.Outstanding() + s.keys.Outstanding() }

// SetRoute sets the current leader for both sessions.
func (s *Sessions) SetRoute(r Route) { s.both(func(s *Session) { s.SetRoute(r) }) }

// Open opens whichever of the sessions is not open.
func (s *Sessions) Open(r Route) { s.both(func(s *Session) { s.Open(r) }) }

// KeepAlive sends an empty command on each session that has been idle for this long.
func (s *Sessions) KeepAlive(every time.Duration) {
	s.both(func(s *Session) { s.KeepAlive(every) })
}

// Refuse makes both sessions reject new calls and end their long polls.
func (s *Sessions) Refuse(err *errs.Error) { s.both(func(s *Session) { s.Refuse(err) }) }

// Close fails the outstanding calls of both sessions.
func (s *Sessions) Close(err *errs.Error) { s.both(func(s *Session) { s.Close(err) }) }

// Run runs both sessions' send loops until stop is closed.
func (s *Sessions) Run(stop <-chan struct{}) { s.concurrently(func(s *Session) { s.Run(stop) }) }

// Renewals resends both sessions' old long polls under new sequence numbers, until stop is closed.
func (s *Sessions) Renewals(stop <-chan struct{}) {
	s.concurrently(func(s *Session) { s.Renewals(stop) })
}
