package compat

import (
	"bytes"
	"strings"
	"time"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/raft"
)

// operation is what a command asks of the engine: a command or a query.
type operation struct {
	command engine.Command
	query   *engine.Query
	format  formatFunc
	// call is the command's table entry if package internal/kv implements it.
	call *kv.Command
	// block is how long a read that finds no entries waits for some: negative for not at all, 0 for no limit.
	block time.Duration
	// group is set for a blocking XREADGROUP that asks only for new entries (ID ">").
	group *engine.StreamReadGroup
	// runs is set for an XADD or XACK that may be merged with adjacent ones into one command.
	runs bool
	// polls is set for XREADGROUP and XAUTOCLAIM, which often find no entries. Outside a pipeline they are proposed synchronously, so that
	// the leader can answer an empty result without writing a log entry.
	polls bool
	// paged is set for an XREADGROUP or XCLAIM that may take several commands. The client's later
	// commands wait for it.
	paged bool
	// size is an estimate of the encoded command's size in bytes.
	size int
}

// noBlock is the blocking timeout of an operation that does not wait.
const noBlock = time.Duration(-1)

func (c *conn) dispatch(args [][]byte) {
	s := c.s
	s.counts.commands.Add(1)
	proxied := s.opts.Upstream != nil && !c.sentinelOnly
	if proxied && c.sharePlain(args) {
		return
	}
	spec, badSub := command.Find(args)
	c.desc.lastCommand.Store(spec)
	if proxied && !isCrossProtocol(args[0]) {
		if rev := s.usersRev.Load(); rev != c.usersRev && !c.refreshUser(rev) {
			return
		}
		if c.authenticated && c.passThrough(spec, args) {
			return
		}
	}
	switch {
	case spec == nil:
		if isCrossProtocol(args[0]) {
			s.log.Warn("a client speaks HTTP to the Valkey port: closing the connection, this may be a cross-protocol attack", "client", c.nc.RemoteAddr().String())
			c.kill("http")
			return
		}
		s.metrics.unknown(string(args[0]))
		c.reject(spec, unknownCommand(args))
		return
	case c.sentinelOnly && !onSentinelPort(spec):
		c.reject(nil, unknownCommand(args))
		return
	case badSub:
		s.metrics.unknown(spec.Name + "|" + string(args[1]))
		c.reject(spec, "ERR unknown subcommand '"+clip(args[1], 128)+"'. Try "+strings.ToUpper(spec.Name)+" HELP.")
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
		c.reject(spec, subscribedOnly(spec.Name))
		return
	}
	if call := handlers[spec.ID].call; call != nil {
		if text := c.needLevel(call.Name, call.MinLevel()); text != "" {
			c.reject(spec, text)
			return
		}
	}
	if isScripting(spec) {
		if text := c.needLevel(spec.Name, kv.FirstLevel); text != "" {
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
	c.run(spec, args)
	if c.answering {
		c.answered()
	}
}

// run runs a command that has passed all checks.
func (c *conn) run(spec *command.Spec, args [][]byte) {
	h := &handlers[spec.ID]
	c.stats = c.s.ran(spec)
	began, blocks := time.Since(c.since), false
	defer func() {
		if !blocks {
			c.stats.Nanoseconds.Add(uint64(time.Since(c.since) - began))
		}
		c.stats = nil
	}()
	if h.local != nil {
		h.local(c, args)
		c.emit()
		return
	}
	op, ok := c.build(spec, args)
	if !ok {
		c.emit()
		return
	}
	if h.audit != notAudited && op.command != nil { // a nil command means invalid arguments, so there is no change to audit
		c.audit(spec, args, h.audit)
	}
	blocks = op.group != nil || op.query != nil && op.block >= 0 || op.call != nil && op.call.Awaits != kv.KindNone
	c.s.countLookups(&op)
	c.execute(spec, args, &op)
}

// execute submits a write or runs a query, blocking if the operation asks for that.
func (c *conn) execute(spec *command.Spec, args [][]byte, op *operation) {
	switch {
	case op.group != nil:
		c.runBlocking(spec, args, op, c.readGroup)
	case op.call != nil && op.call.Awaits != kv.KindNone:
		c.runBlocking(spec, args, op, c.pop)
	case op.command == &c.add && op.size > limits.FieldsBytesMax:
		c.submitLarge(op)
	case op.runs:
		if ack, ok := op.command.(*engine.StreamAck); ok {
			c.submitAck(ack, op.size)
		} else {
			c.submitAdd(&c.add, op.size)
		}
	case op.polls && c.r.Buffered() == 0 && !c.hasInFlight():
		c.poll(op)
	case op.paged:
		if c.settle() {
			reply, err := c.propose(encode(op), nil)
			c.formatDelivery(op, &reply.Result, err)
			c.emit()
		}
	case op.command != nil:
		c.beforeRemoval(op.command)
		c.writes.Add(1)
		if op.size > inlineBytesMax && uploadable(op.command) {
			c.submitBulk(op)
			return
		}
		c.submit(encode(op), op.format, nil, c.replyRoom(op))
	case op.block >= 0:
		c.runBlocking(spec, args, op, c.readBlocking)
	case !c.tracking.on && !c.readsStale() && !unbounded(op) && c.hasInFlight():
		c.submitRead(op)
	default:
		c.trackReads(queued{spec, args})
		a, err := c.readWith(op.query, c.readRun.add())
		c.formatAnswer(&a, err, op)
		c.emit()
	}
}

// unbounded reports whether a read may return a whole collection. Such a read in a pipeline waits for the earlier commands instead of going
// through the Raft log, whose replies are limited to a few MiB.
func unbounded(op *operation) bool {
	return op.call != nil && op.call.LargeReply && strings.Contains(op.call.Categories, "slow")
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
func (c *conn) poll(op *operation) {
	ctx, cancel := c.requestContext()
	defer cancel()
	reply, err := c.s.backend.Propose(ctx, raft.Proposal{Command: encode(op)})
	c.noteWrite(&reply, err)
	c.formatDelivery(op, &reply.Result, err)
	c.emit()
}

// formatDelivery is formatResult for a command that delivers stream entries.
func (c *conn) formatDelivery(op *operation, r *engine.Result, err error) {
	if err == nil {
		err = c.deliver(op.command, r)
	}
	c.formatResult(op.format, r, err)
}

// largeRepliesInFlight limits how many of a client's in-flight commands may return stream entries. Each such reply can be 4 MiB, and stays
// in memory until the earlier replies are sent.
const largeRepliesInFlight = 16

// replyRoom returns how many bytes of the client's pipeline limit (Limits.PipelineBytes) to reserve for an operation's reply: 0 unless the
// reply can be large.
func (c *conn) replyRoom(op *operation) int {
	gives := op.call != nil && op.call.LargeReply
	switch cmd := op.command.(type) {
	case nil:
		switch op.query.Kind {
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

func encode(op *operation) []byte {
	return op.command.AppendTo(make([]byte, 0, op.size+64))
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
	c.replyError(text)
}

func wrongArguments(spec *command.Spec) string {
	return "ERR wrong number of arguments for '" + spec.Name + "' command"
}

// unknownCommand formats the error exactly as Valkey does, because client libraries match parts of it.
func unknownCommand(args [][]byte) string {
	var b strings.Builder
	for _, a := range args[1:] {
		if b.Len() >= 128 {
			break
		}
		b.WriteString("'" + clip(a, 128-b.Len()) + "' ")
	}
	return "ERR unknown command '" + clip(args[0], 128) + "', with args beginning with: " + b.String()
}

// clip returns at most n bytes of b, stopping at a NUL byte.
func clip(b []byte, n int) string {
	b, _, _ = bytes.Cut(b, []byte{0})
	return string(b[:min(n, len(b))])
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

// subscribedOnly returns the error for a command that a subscribed RESP2 client may not send.
func subscribedOnly(name string) string {
	return "ERR Can't execute '" + strings.ReplaceAll(name, "|", " ") + "': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
}
