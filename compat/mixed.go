package compat

import (
	"slices"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/pubsub"
	"tercet.dev/tercet/compat/internal/scripting"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/raft"
)

// Scripts, reads of whole collections and PUBLISH each wait for the writes before them. This file
// keeps a pipeline that alternates them with writes from taking a commit per turn.

// joinedBytes bounds a command that travels with scripts, and the expected size of its reply.
const joinedBytes = 16 << 10

// joinable says, by command.ID, which commands give the same reply when the script runner runs them.
var joinable = func() []bool {
	table := make([]bool, command.Count())
	for _, cmd := range kv.Commands() {
		switch spec := command.Lookup(cmd.Name); cmd.Name {
		case "sort", "sort_ro": // a script gets another order
		case "keys", "scan", "randomkey", "dbsize": // they would conflict with every write
		case "copy", "move", "rename", "renamenx": // a script has limits of its own for streams
		default:
			table[spec.ID] = cmd.Awaits == kv.KindNone && scripting.CanCall(spec)
		}
	}
	return table
}()

// returnsValues reports whether a read of keys can have a large reply.
func returnsValues(op *operation.Op) bool {
	return op.Query.Kind == engine.QueryString || op.Call != nil && op.Call.LargeReply
}

// waits reports whether a read behind writes has to wait for a commit, because its reply may not fit
// in the log or in the pipeline.
func (r *readRun) waits(op *operation.Op) bool {
	return unbounded(op) || r.logged >= largeRepliesInFlight && returnsValues(op)
}

// leaderRunsScripts reports whether the leader is known to have a script runner. A program that embeds
// nodes need not give each of them one.
func (s *Server) leaderRunsScripts() bool {
	_, hosts := s.backend.(scriptHost)
	if _, leads := s.backend.Leading(); leads || !hosts {
		return hosts
	}
	status := s.backend.Status()
	return slices.ContainsFunc(status.Nodes, func(n raft.NodeStatus) bool { return n.ID == status.Leader && n.Valkey != "" })
}

// joinScripts adds a command to the client's request to the script runner, if that spares a commit.
func joinScripts(c *conn, spec *command.Spec, args [][]byte, op *operation.Op) bool {
	joins := c.scripts.Continues(c.user)
	if op.Query != nil && (unbounded(op) || !joins && returnsValues(op)) {
		// The reply travels through the log, so the pipeline's last such reply must have been small.
		joins = c.readRun.small && (joins || c.r.Buffered() > 0 && c.replies.InFlight() && c.s.leaderRunsScripts())
	}
	_, adds := op.Command.(*engine.StreamAdd)
	if !joins || op.Size > joinedBytes || !joinable[spec.ID] && !(adds && op.Runs) {
		return false
	}
	if c.tracking.on || c.readOnly || c.upstream != nil || !c.s.cluster.Reached(feature.Level4) {
		return false
	}
	p := &scripting.Pending{Format: formatScript}
	if op.Query != nil {
		p.Format = func(w *resp.Buffer, o *scripting.Outcome) {
			if formatScript(w, o); len(w.B) > joinedBytes {
				c.readRun.small = false
			}
		}
	}
	c.addUnit(p, &scripting.Unit{V3: c.w.V3, Steps: []scripting.Step{scripting.CommandStep(c.db, args)}}, false)
	return true
}

// publishLater queues the message of a pipelined PUBLISH. A subscribed client is left out, because
// its own messages must keep their place among its replies.
func publishLater(c *conn, m pubsub.Message) bool {
	pipelined := c.r.Buffered() > 0 || c.replies.InFlight()
	return pipelined && !c.inExec && c.subs == nil && c.upstream == nil && c.publishes.Add(m)
}

func (s *Server) publishAll(messages []pubsub.Message) []int {
	return s.relay.PublishAll(messages, len(messages) > 1 && s.cluster.Reached(feature.Level5))
}
