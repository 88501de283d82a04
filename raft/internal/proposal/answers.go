package proposal

import (
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// The engine records no answer to a pipelined read of a stream, so a retry cannot get it. Reading again
// would show the pipeline's later writes. The client's node applies the read's entry too: if the leader
// has not replied by then, it keeps an answer of its own.

// keptAnswer has whichever came first: this node's answer, or the reply that the leader's is lost.
type keptAnswer struct {
	result *proto.Result
	lost   *Reply
}

// KeepAnswer returns the function that takes this node's answer to a command, or nil unless the command
// is an outstanding one of this node.
func (s *Sessions) KeepAnswer(cmd origin.Command) func(proto.Result) { return s.keys.keepAnswer(cmd) }

func (s *Session) keepAnswer(cmd origin.Command) func(proto.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c := s.findLocked(cmd.Number)
	if c == nil || c.sent == 0 || uint64(c.session) != cmd.Session {
		return nil
	}
	return func(result proto.Result) {
		s.mu.Lock()
		defer s.mu.Unlock()
		c.kept.result = &result
		if c.kept.lost != nil { // the caller holds the engine's lock
			go s.complete(c.number, c.attempt, c.kept.lost, command.Outcome{Kind: command.Replied})
		}
	}
}

// restoreLocked replaces the code OutcomeUnknown in a reply with the kept answer. It returns false if the
// call must wait for that answer. The deadline ends the wait of a node that gets a snapshot instead.
func (c *Call) restoreLocked(reply *Reply) bool {
	if c.kept.result != nil {
		reply.Result = *c.kept.result
		return true
	}
	if c.deadline.IsZero() || !c.first.Is(trait.Multi) || c.first.Tag != nil {
		return true
	}
	cmd, _ := proto.DecodeCommand(c.first.Bytes) // NewCall has validated it
	if exec, ok := cmd.(*proto.Exec); !ok || slices.ContainsFunc(exec.Ops, func(op proto.ExecOp) bool { return op.Query == nil }) {
		return true
	}
	c.kept.lost = reply
	return false
}
