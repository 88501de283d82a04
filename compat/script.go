package compat

import (
	"context"
	"slices"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/compat/internal/access/permit"
	"tercet.dev/tercet/compat/internal/cluster/clusterstate"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/internal/conn/memory"
	"tercet.dev/tercet/compat/internal/conn/pipeline"
	"tercet.dev/tercet/compat/internal/conn/staging"
	"tercet.dev/tercet/compat/internal/link"
	"tercet.dev/tercet/compat/internal/lua/scripting"
	"tercet.dev/tercet/compat/internal/pubsub"
	"tercet.dev/tercet/compat/internal/tracking"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/budget"
	"tercet.dev/tercet/raft"
)

// RunScripts installs a script runner on a node that has no Valkey port, so that it can run the scripts of other nodes' clients when it is
// the leader. New installs one itself. reserveOutboxes has the meaning of Options.ReserveOutboxes.
func RunScripts(node *raft.Node, log hclog.Logger, reserveOutboxes bool) {
	r := scripting.NewRunner(scripting.Config{
		Cluster: clusterstate.New(node), Policy: permit.Policy{ReserveOutboxes: reserveOutboxes},
		Relay: pubsub.NewRelay(pubsub.NewBus(), node, budget.New(0)), Log: scriptLog(log),
	})
	node.OnScript(r.Run)
	node.OnBroadcast(r.Received)
}

// Eval runs a Lua script for another part of the node, also if it has no Valkey port. See scripting.Eval.
func Eval(ctx context.Context, node *raft.Node, db uint8, source string, keys, args []string) (kv.Value, error) {
	return scripting.Eval(ctx, node, db, source, keys, args)
}

func (s *Server) newScriptRunner() *scripting.Runner {
	r := scripting.NewRunner(scripting.Config{Cluster: s.cluster, Policy: s.policy, Relay: s.relay, Refusals: &s.refusals, Log: scriptLog(s.log),
		Others: s.replica})
	if s.replica != nil {
		s.replica.OnScript(r.Run)
	}
	return r
}

// copyScripts fetches the other nodes' scripts once this node knows a leader, and so reaches a majority.
func (s *Server) copyScripts() {
	changed, stop := s.backend.Watch(raft.WatchLeader, "")
	defer stop()
	for s.backend.Status().Leader == "" {
		select {
		case <-changed:
		case <-s.ctx.Done():
			return
		}
	}
	s.scripts.CopyFromOthers()
}

// scriptLog returns the implementation of redis.log.
func scriptLog(log hclog.Logger) func(level int, message string) {
	levels := [...]hclog.Level{hclog.Trace, hclog.Debug, hclog.Info, hclog.Warn}
	return func(level int, message string) {
		log.Log(levels[level], "script", "message", argv.Clip([]byte(message), 1024))
	}
}

// addUnit adds a script or a transaction to the client's request for the script runner.
func (c *conn) addUnit(p *scripting.Pending, u *scripting.Unit, step pipeline.Step) {
	if o := c.link.Result().Outcome; o != nil {
		c.replayUnit(p, u, o)
		return
	}
	p.Number = c.link.Number()
	if t := &c.tracking; t.tracker != nil && t.tracked() {
		u.Tracked = true
		keys, number, format := t.tracker.keys, t.commands, p.Format
		p.Format = func(w *resp.Buffer, o *scripting.Outcome) {
			for _, note := range o.Notes {
				if note.Kind == scripting.NoteUntracked {
					keys.Use(number, string(note.Args[1]), tracking.Volatile)
				}
			}
			format(w, o)
		}
	}
	if u.Logged {
		c.postponeOwnMessages()
	}
	c.scripts.Add(c.user, p, u, step.Sync)
}

// joinScripts adds a command that is no script to that request.
func (c *conn) joinScripts(args [][]byte, e pipeline.Effects) {
	p := &scripting.Pending{Number: c.link.Number(), Format: formatScript}
	if e.Has(pipeline.Reads) {
		p.Format = func(w *resp.Buffer, o *scripting.Outcome) {
			formatScript(w, o)
			c.order.Replied(len(w.B))
		}
	}
	c.scripts.Add(c.user, p, &scripting.Unit{V3: c.w.V3, Steps: []scripting.Step{scripting.CommandStep(c.db, args)}}, false)
}

// proposeScripts sends a request to the leader, as an upload if it is large.
func (c *conn) proposeScripts(request []byte, first uint64, n int) (raft.Reply, error) {
	tag := func() *proto.Tag { return c.link.TagBatch(first, n, link.Scripts) }
	c.replies.AwaitClient()
	if len(request) <= staging.InlineBytesMax {
		reply, err := c.proposeTagged(request, nil, tag())
		// The leader hands its own clients a reply of any size if the scripts wrote nothing. If it does
		// not fit the budget, drop it, wait, and run them again.
		size := int64(render.ContentBytes(reply.Stream))
		if err != nil || reply.Index != 0 || size <= memory.LargeBytes {
			return reply, err
		}
		if c.memory.TryReserve(c.replies.Held(), size) {
			return reply, nil
		}
		if err := c.memory.Await(c.replies.Held(), size); err != nil {
			return raft.Reply{}, err
		}
		return c.proposeTagged(request, nil, tag())
	}
	uploaded, staged, err := c.s.stager.Command(request)
	if err != nil {
		return raft.Reply{}, err
	}
	return c.proposeTagged(uploaded, staged, tag())
}

func (c *conn) performNote(user string, note scripting.Note) {
	a := note.Args
	switch note.Kind {
	case scripting.NotePublish, scripting.NoteShardPublish:
		shard := note.Kind == scripting.NoteShardPublish
		c.awaitSubscribers(shard, a[0], a[1]) // the script has committed, so publish in any case
		c.publish(shard, a[0], a[1])
	case scripting.NoteLoggedLarge: // its subscribers get time to read it before the client can send another
		c.awaitRoom(is(a[0], "spublish"), a[1])
	case scripting.NoteDenied:
		c.s.metrics.refused.WithLabelValues("permission").Inc()
		c.s.aclLog.add(string(a[0]), "lua", string(a[1]), user, c)
	case scripting.NoteAudit:
		if name := string(a[0]); c.s.audits.due(user, name, a[1]) {
			c.logAudit(name, quoteArguments(a[1:]))
		}
	}
}

// leaderRunsScripts reports whether the leader is known to have a script runner. A program that embeds
// nodes need not give each of them one.
func (s *Server) leaderRunsScripts() bool {
	hosts := s.replica != nil
	if _, leads := s.backend.Leading(); leads || !hosts {
		return hosts
	}
	status := s.backend.Status()
	return slices.ContainsFunc(status.Nodes, func(n raft.NodeStatus) bool { return n.ID == status.Leader && n.Valkey != "" })
}
