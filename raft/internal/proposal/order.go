package proposal

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// sessionOrder keeps one client session's pipelined commands in sequence. Its state starts over when the leader stops or pauses proposing.
// Each command is checked on arrival, so that an out-of-order one is returned to its sender early. It is checked again when its log entry
// is built, because its predecessor may meanwhile have been rejected and queued again behind it.
type sessionOrder struct{ queued, proposed order }

// orderLocked returns a session's ordering state, creating it if needed.
func (c *batcher) orderLocked(id proto.SessionID) *sessionOrder {
	l := c.orders[id]
	if l == nil {
		if c.orders == nil {
			c.orders = make(map[proto.SessionID]*sessionOrder)
		}
		l = &sessionOrder{queued: order{holes: make(map[uint64]struct{})}, proposed: order{holes: make(map[uint64]struct{})}}
		c.orders[id] = l
	}
	return l
}

// order checks that a client session's pipelined commands pass in sequence, either on arrival or when they are proposed.
type order struct {
	// last is the highest sequence number of a pipelined command that arrived after its predecessor.
	last uint64
	// floor is the lowest sequence number of a pipelined command that the client session is known to be waiting for.
	floor uint64
	// holes holds the sequence numbers, between floor and last, of the pipelined commands that were rejected or returned to their sender.
	holes map[uint64]struct{}
}

// accept reports whether a pipelined command may proceed (R12). Each command names its outstanding predecessor, which must have been
// accepted here; by induction, so have all earlier ones. If the predecessor has not arrived, or was rejected or returned, the client
// session may still resend it. This command is then returned too, to be resent after it.
func (s *order) accept(o *command.Op) bool {
	for ; s.floor < o.Floor && len(s.holes) > 0; s.floor++ {
		delete(s.holes, s.floor) // the client session already has this command's outcome
	}
	s.floor = max(s.floor, o.Floor)
	if o.Number < s.floor || o.After > s.last {
		return false // either nobody waits for this command any more, or its predecessor has not arrived
	}
	s.last = max(s.last, o.Number)
	if _, hole := s.holes[o.After]; hole {
		s.holes[o.Number] = struct{}{}
		return false
	}
	delete(s.holes, o.Number)
	return true
}

// leaveOut records that a pipelined command was rejected, so that later commands of its client session are returned to be resent after it.
func (s *order) leaveOut(o *command.Op) {
	if s.accept(o) {
		s.holes[o.Number] = struct{}{}
	}
}

// leaveOut records that a command is rejected instead of proposed, so that later pipelined commands of its client session do not overtake a
// retry of it.
func (c *batcher) leaveOut(o *command.Op) {
	if !o.Ordered {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.orderLocked(o.Session).proposed.leaveOut(o)
}

// stillInOrder repeats the check of pipeline order just before a command is proposed.
func (c *batcher) stillInOrder(o *command.Op) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.orderLocked(o.Session).proposed.accept(o)
}
