package compat

import (
	"strings"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
)

// noQuorum is a reason for closing a connection, in the metrics.
const noQuorum = "no quorum"

// lostQuorum returns an error that names the unreachable voters, or nil if the node has a quorum. It has one during an election.
func lostQuorum(b Backend) error {
	if b.HasQuorum() {
		return nil
	}
	status := b.Status()
	if status.Health != raft.NoQuorum {
		return nil
	}
	cause, _, _ := strings.Cut(status.Hint, "; ")
	return errs.New(errs.NoLeader, "%s", cause)
}

// dismissStranded implements sentinel.Sentinel.Dismiss.
func (s *Server) dismissStranded() {
	for _, c := range s.clients.list() {
		if !c.admission.neededLeader.Load() {
			continue
		}
		c.replies.Finish(noQuorum)
		c.mu.Lock()
		select {
		case c.blocked <- isolated:
		default:
		}
		c.mu.Unlock()
	}
}
