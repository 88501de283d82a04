package compat

import (
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/conn/delivery"
	"tercet.dev/tercet/compat/internal/conn/pipeline"
	"tercet.dev/tercet/compat/internal/conn/staging"
	"tercet.dev/tercet/compat/internal/link"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/limits"
)

// loggedPendingMax is the COUNT up to which the reply to XPENDING fits the log, with consumer names of any length.
const loggedPendingMax = 200

// blocks reports whether an operation may wait for another client's write.
func blocks(op *operation.Op) bool { return takes(op) || op.Query != nil && op.Block >= 0 }

// takes reports whether an operation blocks, and then removes elements or delivers entries.
func takes(op *operation.Op) bool {
	return op.Group != nil || op.Call != nil && op.Call.Awaits != kv.KindNone
}

// refine adds to the effects of a command what its arguments say.
func refine(e pipeline.Effects, op *operation.Op) pipeline.Effects {
	add, _ := op.Command.(*proto.StreamAdd)
	switch q := op.Query; {
	case blocks(op):
		e |= pipeline.Exclusive
	case q != nil && e.Has(pipeline.Writes): // it only decides between two errors
		e = pipeline.Reads
	case q != nil && q.Kind == proto.QueryPendingRange && q.Stream.Count > loggedPendingMax:
		e |= pipeline.Unbounded
	case op.Polls:
		e |= pipeline.Polls
	case op.Paged && add != nil && op.Runs:
		e = e&^pipeline.Scriptable | pipeline.Heavy
	case op.Paged:
		e |= pipeline.Exclusive
	case add != nil && add.Trim.By == proto.TrimNone:
		e &^= pipeline.RemovesEntries
	}
	if op.Size > pipeline.SmallBytes || add != nil && add.Delay > 0 {
		e &^= pipeline.Scriptable
	}
	return e
}

// plan asks the planner for the current command's step, and passes its barrier. conflict is
// pipeline.State.Conflict. It returns false if the connection was closed meanwhile, or the command has been refused.
func (c *conn) plan(e pipeline.Effects, conflict bool) (pipeline.Step, bool) {
	// A subscriber's own messages must follow the reply, and an upstream's replies arrive only on demand.
	if c.subs != nil && e.Has(pipeline.Publishes|pipeline.Script) || c.upstream != nil && e.Has(pipeline.Publishes) {
		e |= pipeline.Exclusive
	}
	if c.link != nil && e.Has(pipeline.Reads|pipeline.Writes) {
		if c.link.Overtaken() {
			c.planLocal(0)
			c.replies.Fail(link.ErrOvertaken)
			return pipeline.Step{}, false
		}
		c.link.UsesData()
	}
	step := c.order.Plan(e, pipeline.State{
		InFlight: c.replies.InFlight(), More: c.r.Buffered() > 0, Open: c.scripts.Continues(c.user), Conflict: conflict, Runner: c.mayUseRunner,
	})
	if !c.pass(step.Before) {
		return step, false
	}
	if e.Has(pipeline.Writes) {
		c.repeats.Write()
	}
	return step, true
}

// planLocal is plan for work that needs only the connection, such as a local command or an error reply.
func (c *conn) planLocal(e pipeline.Effects) bool { return c.pass(pipeline.PlanLocal(e).Before) }

// beforeSlowWork keeps the earlier commands from waiting for the current one.
func (c *conn) beforeSlowWork() { c.planLocal(pipeline.Slow) }

// pass is the one place where a command ends the open batches or waits for earlier commands. It
// returns false if the connection is closed during the wait.
func (c *conn) pass(b pipeline.Barrier) bool {
	if b >= pipeline.Answer {
		c.reads.answer()
	}
	if b >= pipeline.Send {
		c.reads.check.Reset()
		c.scripts.Run() // only one of these two batches is open
		if kind, n := c.runs.Open(); n > 0 {
			cmd, complete := c.runs.End()
			c.s.backend.Submit(c.proposal(cmd, c.link.TagMerged(n, link.Merged(kind))), c.afterInvalidations(complete))
		}
		if c.upstream != nil {
			c.upstream.Flush()
		}
	}
	return b < pipeline.Wait || c.replies.Settle()
}

// endInput ends the batches, which refer to the input, and sends the finished replies.
func (c *conn) endInput() {
	c.reads.answerLast()
	c.replies.EndPipeline()
	c.pass(pipeline.Send)
	c.order.EndInput()
}

// mayUseRunner implements pipeline.State.Runner. NOLOOP cannot tell whose writes a commit has.
func (c *conn) mayUseRunner() bool {
	return c.tracking.noLoop == nil && c.upstream == nil && !c.link.Replaying() && (c.scripts.Continues(c.user) || c.s.leaderRunsScripts())
}

// execute takes a command on keys or streams along its route.
func (c *conn) execute(spec *command.Spec, args [][]byte, op *operation.Op, stale bool) {
	_, c.replies.Command().Adds = op.Command.(*proto.StreamAdd)
	op.Runs = op.Runs && !c.link.Replaying()
	e := refine(handlers[spec.ID].effects, op)
	switch {
	case c.link.Recalls(): // also a read gets its result from the log
		e, stale = e|pipeline.Writes, false
	case c.link != nil && op.Query != nil && !op.Query.Kind.Recorded(): // so that a later write can take the reply along
		e |= pipeline.Unbounded
	}
	if c.waitsAlone(op.Command) {
		e |= pipeline.Exclusive
	}
	conflict := c.deliveries.Polls.Delay(spec, args, e)
	if !blocks(op) {
		c.track(queued{spec, args})
	}
	if op.Runs && !conflict && e.Has(pipeline.Writes) && c.reads.empty() && c.runs.Extend(op, args, c.db, c.r.Buffered()) {
		return
	}
	if stale {
		e |= pipeline.Stale
	}
	if op.Runs && e.Has(pipeline.Reads) && !c.replies.Muted() && !(stale && c.marksStale()) {
		e |= pipeline.Collects
	}
	var heldKeys []byte
	if !blocks(op) { // conn.pop selects them itself, again whenever the setting changes
		heldKeys = c.heldKeys(c.s.holder.Setting.Current(), op.Call, args)
		if heldKeys != nil {
			e &^= pipeline.Scriptable
		}
	}
	switch step, ok := c.plan(e, conflict); {
	case !ok:
	case step.Route == pipeline.Read && e.Has(pipeline.Collects):
		c.reads.add(spec, args, stale)
		c.link.CollectRead()
	case step.Route == pipeline.Transact:
		c.joinScripts(args, e)
	case op.Runs && e.Has(pipeline.Writes) && op.Size <= limits.FieldsBytesMax:
		c.runs.Begin(op, args, c.db)
		c.link.BeginMerge()
	default:
		c.bind(op, spec, args)
		if heldKeys != nil {
			_, ok = c.hold(op.Command.(*proto.Call), heldKeys)
		}
		if ok {
			c.executeSingle(spec, args, op, step, stale)
		}
	}
}

// executeSingle runs an operation that is in no batch. Blocking commands get a copy of op, so that the
// others can leave it on the stack.
func (c *conn) executeSingle(spec *command.Spec, args [][]byte, op *operation.Op, step pipeline.Step, stale bool) {
	room := c.replyRoom(op)
	if room > 0 || blocks(op) {
		c.replies.AwaitClient()
	}
	if op.Paged {
		delivery.AllowRest(op.Command)
	}
	if takes(op) && c.link.Recalls() && c.replayBlocking(op) {
		return
	}
	group, _ := op.Command.(*proto.StreamGroup)
	switch {
	case step.Route == pipeline.Read:
		c.answerQuery(op, stale)
	case op.Group != nil:
		c.runBlocking(spec, args, new(*op), c.readGroup)
	case takes(op):
		c.runBlocking(spec, args, new(*op), c.pop)
	case blocks(op):
		c.runBlocking(spec, args, new(*op), c.readBlocking)
	case op.Query != nil:
		c.submitRead(op)
	case op.Size > limits.FieldsBytesMax && op.Command.Kind() == proto.CmdStreamAdd:
		c.submitLarge(op)
	case op.Size > staging.InlineBytesMax && staging.Uploadable(op.Command):
		c.submitBulk(op)
	case step.Sync && op.Polls:
		c.poll(op)
	case step.Sync && group != nil && group.Op == proto.GroupDelConsumer:
		result, err := deleteConsumerInSteps(*group, c.proposeSteps())
		c.formatResult(op.Format, &result, err)
		c.replies.Emit()
	case step.Sync:
		reply, err := c.propose(op.Encode(), nil)
		c.formatDelivery(op, &reply.Result, err)
		c.replies.Emit()
	case op.Command.Kind().Is(trait.Delivers):
		c.deliveries.Submit(op, room, c.link.Tag())
	default:
		c.submit(op.Encode(), op.Format, nil, room, nil)
	}
}
