package proposal

import (
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// SessionOptions configure a Session.
type SessionOptions struct {
	Self proto.NodeID
	// Leader accepts the commands while this node leads. Otherwise they are forwarded over Mesh.
	Leader *Leader
	Mesh   *peer.Mesh
	// Release releases the messages leased by a receive whose caller has gone.
	Release func(receive []byte, deliveries []proto.Delivery)
	// BytesMax limits the total size of the outstanding commands.
	BytesMax int64
	// ParkSlice, if not zero, overrides how long a long poll waits before it is resent under a new sequence number.
	ParkSlice time.Duration
}

// NewSession returns a client session that queues its commands until it is open and knows the leader.
func NewSession(o SessionOptions) *Session {
	out := &outbox{self: o.Self, mesh: o.Mesh, now: time.Now, local: o.Leader.accept, dropLocal: o.Leader.dropOp}
	s := newSession(o.Self, out, time.Now, o.BytesMax)
	s.release, s.slice = o.Release, cmp.Or(o.ParkSlice, s.slice)
	return s
}

// Submit takes a call without waiting, and calls notify with it when it has ended. Submitted calls are applied in the
// order of submission (R12), except receives that wait.
func (s *Session) Submit(c *Call, notify func(*Call)) {
	c.ordered, c.notify = c.waitUntil.IsZero(), notify
	s.submit(c)
}

// KeepAlive sends an empty command if the session has been idle for this long. The cluster closes a session after limits.SessionSilenceMax.
func (s *Session) KeepAlive(every time.Duration) {
	if s.idle(every) {
		s.Tick()
	}
}

// Tick sends an empty command, which advances the state's time on every node. It does not wait for the result.
func (s *Session) Tick() {
	s.submit(&Call{first: command.Op{Request: command.OwnRequest(&proto.Tick{})}, notify: func(*Call) {}})
}

// ID returns the session's ID in the replicated state, or 0 while it is not open.
func (s *Session) ID() proto.SessionID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.id
}

// Open asks the leader to open the session, unless it is open. That is needed at start, and after the cluster has closed it. One
// goroutine calls Open periodically.
func (s *Session) Open(r Route) {
	if s.ID() != 0 {
		s.opening.number = 0
		return
	}
	now := s.now()
	if s.opening.route == r && now.Before(s.opening.next) {
		return
	}
	if s.opening.number == 0 {
		// Keep one nonce across retries, so that they all open the same session.
		var b [8]byte
		_, _ = rand.Read(b[:]) // crypto/rand.Read never fails
		s.opening.number = binary.LittleEndian.Uint64(b[:]) | 1
	}
	s.opening.route, s.opening.next = r, now.Add(250*time.Millisecond)
	cmd := &proto.OpenSession{Node: s.name, Nonce: s.opening.number}
	o := &command.Op{Request: command.OwnRequest(cmd), Repeat: true}
	o.From = command.OriginFunc(func(o *command.Op, out command.Outcome) {
		if out.Kind == command.Replied && o.Reply.Code == errs.OK && o.Reply.Session != 0 {
			s.opened(o.Reply.Session)
		}
	})
	s.sender.send(r.Node, []*command.Op{o})
}
