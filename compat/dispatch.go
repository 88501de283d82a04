package compat

import (
	"strings"
	"time"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

func (c *conn) dispatch(args [][]byte) {
	s := c.s
	s.counts.commands.Add(1)
	proxied := s.opts.Upstream != nil && !c.sentinelOnly
	if proxied && c.authenticated && c.usersRev == s.usersRev.Load() {
		if spec, shared := c.upstream.Share(c.upstreamRequest(args)); shared {
			c.desc.lastCommand.Store(spec)
			return
		}
	}
	spec, badSub := command.Find(args)
	c.desc.lastCommand.Store(spec)
	if proxied && !isCrossProtocol(args[0]) {
		if rev := s.usersRev.Load(); rev != c.usersRev && !c.refreshUser(rev) {
			return
		}
		if c.authenticated && c.upstream.Route(spec, c.upstreamRequest(args)) {
			return
		}
	}
	switch {
	case spec == nil:
		if isCrossProtocol(args[0]) {
			s.log.Warn("a client speaks HTTP to the Valkey port: closing the connection, this may be a cross-protocol attack", "client", c.nc.RemoteAddr().String())
			c.replies.Kill("http")
			return
		}
		s.metrics.unknown(string(args[0]))
		c.reject(spec, render.UnknownCommand(args))
		return
	case c.sentinelOnly && !onSentinelPort(spec):
		c.reject(nil, render.UnknownCommand(args))
		return
	case badSub:
		s.metrics.unknown(spec.Name + "|" + string(args[1]))
		c.reject(spec, render.UnknownSubcommand(spec.Name, args[1]))
		return
	case !spec.Arguments(len(args)):
		c.reject(spec, wrongArguments(spec))
		return
	}
	if rev := s.usersRev.Load(); rev != c.usersRev && !c.refreshUser(rev) {
		return
	}
	if !c.authenticated && !spec.Is(command.NoAuth) {
		s.metrics.refused.WithLabelValues("authentication").Inc()
		c.reject(spec, "NOAUTH Authentication required.")
		return
	}
	if c.multi != nil && spec.Is(command.NoMulti) {
		c.reject(spec, "ERR Command not allowed inside a transaction")
		return
	}
	if !spec.Is(command.NoAuth) {
		if text := c.permission(spec, args); text != "" {
			c.reject(spec, text)
			return
		}
	}
	if s.cell != nil {
		if err := s.cell.RefuseValkey(); err != nil && usesData(spec) {
			c.reject(spec, "ERR "+err.Error())
			return
		}
	}
	if s.opts.Cluster && c.redirect(spec, args) {
		return
	}
	if c.subs != nil && !c.w.V3 && c.subs.count() > 0 && !allowedWhileSubscribed(spec) {
		c.reject(spec, render.SubscribedOnly(spec.Name))
		return
	}
	if call := handlers[spec.ID].call; call != nil {
		if text := c.s.cluster.NeedLevel(call.Name, call.MinLevel()); text != "" {
			c.reject(spec, text)
			return
		}
	}
	if isScripting(spec) {
		if text := c.s.scripts.NeedLevel(spec, args); text != "" {
			c.reject(spec, text)
			return
		}
	}
	c.showMonitors(spec, args)
	if c.multi != nil {
		switch spec.Name {
		case "exec", "discard", "quit", "reset", "multi", "watch":
		default:
			c.queueCommand(spec, args)
			return
		}
	}
	if c.polls.Delay(spec, args) && !c.settle() {
		return
	}
	c.run(spec, args)
	if c.answering {
		c.answered()
	}
}

// run runs a command that has passed all checks.
func (c *conn) run(spec *command.Spec, args [][]byte) {
	h := &handlers[spec.ID]
	stats := c.s.ran(spec)
	c.replies.CountAs(stats)
	began, blocks := time.Since(c.since), false
	defer func() {
		if !blocks {
			stats.Nanoseconds.Add(uint64(time.Since(c.since) - began))
		}
		c.replies.CountAs(nil)
	}()
	if h.local != nil {
		if !h.admitsItself && !c.admission.admit(spec, args) {
			return
		}
		h.local(c, args)
		c.replies.Emit()
		return
	}
	op, ok := c.build(spec, args)
	// A blocking command that takes entries is confirmed while it waits.
	takes := op.Group != nil || op.Call != nil && op.Call.Awaits != kv.KindNone
	if ok && !takes {
		if user := c.user; !c.admission.admit(spec, args) {
			return
		} else if c.user != user {
			op, ok = c.build(spec, args) // SCAN filters by the user
		}
	}
	if !ok {
		c.replies.Emit()
		return
	}
	if h.audit != operation.NotAudited && op.Command != nil { // a nil command means invalid arguments, so there is no change to audit
		c.audit(spec, args, op.Command)
	}
	if joinScripts(c, spec, args, &op) {
		return
	}
	blocks = takes || op.Query != nil && op.Block >= 0
	c.s.countLookups(&op)
	c.execute(spec, args, &op)
}

// execute submits a write or runs a query, blocking if the operation asks for that. Blocking commands get a copy of op, so that
// the others can leave it on the stack.
func (c *conn) execute(spec *command.Spec, args [][]byte, op *operation.Op) {
	switch add, _ := op.Command.(*engine.StreamAdd); {
	case op.Group != nil:
		c.runBlocking(spec, args, new(*op), c.readGroup)
	case op.Call != nil && op.Call.Awaits != kv.KindNone:
		c.runBlocking(spec, args, new(*op), c.pop)
	case add != nil && op.Size > limits.FieldsBytesMax:
		c.submitLarge(op)
	case op.Runs:
		if ack, ok := op.Command.(*engine.StreamAck); ok {
			c.submitAck(ack, op.Size)
		} else {
			c.submitAdd(add, op.Size)
		}
	case op.Polls && c.r.Buffered() == 0 && !c.replies.InFlight():
		c.poll(op)
	case op.Paged && op.Polls:
		c.submitPoll(op)
	case op.Paged:
		if c.settle() {
			reply, err := c.propose(op.Encode(), nil)
			c.formatDelivery(op, &reply.Result, err)
			c.replies.Emit()
		}
	case op.Command != nil:
		c.beforeRemoval(op.Command)
		c.writes.Add(1)
		if _, ok := op.Command.(*engine.StringSet); ok && mergeSet(c, args, op.Size) {
			return
		}
		if op.Size > inlineBytesMax && uploadable(op.Command) {
			c.submitBulk(op)
			return
		}
		c.submit(op.Encode(), op.Format, nil, c.replyRoom(op))
	case op.Block >= 0:
		c.runBlocking(spec, args, new(*op), c.readBlocking)
	case !c.tracking.on && !c.readsStale() && !c.readRun.waits(op) && c.replies.InFlight():
		c.submitRead(op)
	default:
		c.trackReads(queued{spec, args})
		c.answerRead(op)
	}
}

// unbounded reports whether a read may return a whole collection. Such a read in a pipeline waits for the earlier commands instead of going
// through the Raft log, whose replies are limited to a few MiB.
func unbounded(op *operation.Op) bool {
	return op.Call != nil && op.Call.LargeReply && strings.Contains(op.Call.Categories, "slow")
}

// beforeRemoval must be called before submitting a write. If the write deletes values, it waits for any GET in flight, because the GET may
// have to be retried and must not see the deletion.
func (c *conn) beforeRemoval(cmd engine.Command) {
	if !c.getting {
		return
	}
	switch cmd := cmd.(type) {
	case *engine.KeyDelete, *engine.KeyRename, *engine.StringGetDel, *engine.Flush:
		c.getting = !c.settle()
	case *engine.Call:
		if kv.Lookup(cmd.Args[0]).Deletes() {
			c.getting = !c.settle()
		}
	}
}

// poll runs an XREADGROUP or XAUTOCLAIM synchronously, which needs no log entry if the command finds no entries. The client must have no
// other command in flight.
func (c *conn) poll(op *operation.Op) {
	ctx, cancel := c.requestContext()
	defer cancel()
	reply, err := c.s.backend.Propose(ctx, raft.Proposal{Command: op.Encode()})
	c.replies.NoteWrite(&reply, err)
	c.formatDelivery(op, &reply.Result, err)
	c.replies.Emit()
}

// formatDelivery is formatResult for a command that delivers stream entries.
func (c *conn) formatDelivery(op *operation.Op, r *engine.Result, err error) {
	if err == nil {
		err = c.deliver(op.Command, r, c.replies.Held())
	}
	c.formatResult(op.Format, r, err)
}

// largeRepliesInFlight limits how many of a client's in-flight commands may return stream entries. Each such reply can be 4 MiB, and stays
// in memory until the earlier replies are sent.
const largeRepliesInFlight = 16

// replyRoom returns how many bytes of the client's pipeline limit (Limits.PipelineBytes) to reserve for an operation's reply: 0 unless the
// reply can be large.
func (c *conn) replyRoom(op *operation.Op) int {
	gives := op.Call != nil && op.Call.LargeReply
	switch cmd := op.Command.(type) {
	case nil:
		switch op.Query.Kind {
		case engine.QueryStreamRange, engine.QueryStreamRead, engine.QueryStreamInfo, engine.QueryStreamParked, engine.QueryPendingRange, engine.QueryScan, engine.QueryString:
			gives = true
		}
	case *engine.StreamReadGroup, *engine.StreamClaim, *engine.StreamAutoClaim, *engine.StringGetDel:
		gives = true
	case *engine.StringSet:
		gives = cmd.Get
	}
	if !gives {
		return 0
	}
	return c.s.limits.PipelineBytes / (largeRepliesInFlight + 1)
}

// reject replies with an error to a command that has not run. An open transaction will then fail at EXEC.
func (c *conn) reject(spec *command.Spec, text string) {
	c.failTransaction()
	if spec != nil {
		c.s.stats.Of(spec).Rejected.Add(1)
	}
	if spec != nil && spec.Name == "exec" {
		c.endTransaction()
		text = execAbort(text)
	}
	c.replies.Fail(text)
}

func wrongArguments(spec *command.Spec) string {
	return "ERR wrong number of arguments for '" + spec.Name + "' command"
}

// isCrossProtocol recognises the first words of HTTP requests.
func isCrossProtocol(name []byte) bool {
	return is(name, "post") || is(name, "host:")
}

func allowedWhileSubscribed(spec *command.Spec) bool {
	switch spec.Name {
	case "subscribe", "unsubscribe", "psubscribe", "punsubscribe", "ssubscribe", "sunsubscribe", "ping", "quit", "reset":
		return true
	}
	return false
}
