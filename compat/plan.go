package compat

import (
	"strings"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/pipeline"
	"tercet.dev/tercet/compat/internal/scripting"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// effectsOf derives a command's effects from its rows.
func effectsOf(spec *command.Spec, h *handler) (e pipeline.Effects) {
	switch row := h.call; {
	case isEval(spec):
		return pipeline.Script | pipeline.Writes
	case spec.Name == "publish" || spec.Name == "spublish":
		return pipeline.Publishes | pipeline.Scriptable
	case h.build == nil: // in a transaction, it runs on the connection once the others have their results
		return pipeline.Exclusive
	case spec.Is(command.Write):
		if e = pipeline.Writes | pipeline.RemovesEntries; row != nil && (row.Deletes() || isFlush(row.Name)) {
			e |= pipeline.RemovesValues
		}
	case row != nil && row.LargeReply:
		if e = pipeline.Reads | pipeline.ReadsValues; strings.Contains(row.Categories, "slow") {
			e |= pipeline.Unbounded
		}
	case spec.Name == "xrange" || spec.Name == "xrevrange" || spec.Name == "xread":
		e = pipeline.Reads | pipeline.ReadsEntries
	default:
		e = pipeline.Reads
	}
	switch spec.Name {
	case "sort", "sort_ro": // a script gets another order
	case "keys", "scan", "randomkey", "dbsize": // they would conflict with every write
	case "copy", "move", "rename", "renamenx": // a script has limits of its own for streams
	case "xadd", "xack", "xackdel", "xnack", "xdel", "xdelex", "xtrim", "xlen", "xrange", "xrevrange":
		e |= pipeline.Scriptable
	default:
		if h.call != nil && scripting.CanCall(spec) {
			e |= pipeline.Scriptable
		}
	}
	return e
}

// blocks reports whether an operation may wait for another client's write.
func blocks(op *operation.Op) bool { return takes(op) || op.Query != nil && op.Block >= 0 }

// takes reports whether an operation blocks, and then removes elements or delivers entries.
func takes(op *operation.Op) bool {
	return op.Group != nil || op.Call != nil && op.Call.Awaits != kv.KindNone
}

// refine adds to the effects of a command what its arguments say.
func refine(e pipeline.Effects, op *operation.Op) pipeline.Effects {
	add, _ := op.Command.(*engine.StreamAdd)
	switch q := op.Query; {
	case blocks(op):
		e |= pipeline.Exclusive
	case q != nil && e.Has(pipeline.Writes): // it only decides between two errors
		e = pipeline.Reads
	case q != nil && q.Kind == engine.QueryPendingRange && q.Stream.Count > limits.PendingPerReadMax:
		e |= pipeline.ReadsEntries
	case op.Polls:
		e |= pipeline.Polls
	case op.Paged && add != nil && op.Runs:
		e = e&^pipeline.Scriptable | pipeline.Heavy
	case op.Paged:
		e |= pipeline.Exclusive
	case add != nil && op.Runs && add.Trim.By == engine.TrimNone:
		e &^= pipeline.RemovesEntries
	}
	if op.Size > pipeline.SmallBytes || add != nil && add.Delay > 0 {
		e &^= pipeline.Scriptable
	}
	return e
}

// plan asks the planner for the current command's step, and waits if the step says so. conflict is
// pipeline.State.Conflict. It returns false if the connection was closed meanwhile.
func (c *conn) plan(e pipeline.Effects, conflict bool) (pipeline.Step, bool) {
	// A subscriber's own messages must follow the reply, and an upstream's replies arrive only on demand.
	if c.subs != nil && e.Has(pipeline.Publishes|pipeline.Script) || c.upstream != nil && e.Has(pipeline.Publishes) {
		e |= pipeline.Exclusive
	}
	step := c.order.Plan(e, pipeline.State{
		InFlight: c.replies.InFlight(), More: c.r.Buffered() > 0, Open: c.scripts.Continues(c.user), Conflict: conflict, Runner: c.mayUseRunner,
	})
	if step.Wait && !c.settle() {
		return step, false
	}
	if e.Has(pipeline.Writes) {
		c.writes.Add(1)
	}
	return step, true
}

// mayUseRunner implements pipeline.State.Runner. NOLOOP cannot tell whose writes a commit has.
func (c *conn) mayUseRunner() bool {
	return c.tracking.noLoop == nil && c.upstream == nil && c.s.cluster.Reached(feature.Level4) &&
		(c.scripts.Continues(c.user) || c.s.leaderRunsScripts())
}

// execute takes a command on keys or streams along its route.
func (c *conn) execute(spec *command.Spec, args [][]byte, op *operation.Op, stale bool) {
	e, conflict := refine(handlers[spec.ID].effects, op), c.polls.Delay(spec, args)
	if !blocks(op) {
		c.track(queued{spec, args})
	}
	if op.Runs && !conflict && e.Has(pipeline.Writes) && c.extendRun(op, args) {
		return
	}
	if stale {
		e |= pipeline.Stale
	}
	step, ok := c.plan(e, conflict)
	if ok && step.Route == pipeline.Read && op.Runs && !c.replies.Muted() && !(stale && c.marksStale()) {
		c.reads.add(spec, args, stale)
		return
	}
	switch c.reads.answer(); {
	case !ok:
	case step.Route == pipeline.Transact:
		c.joinScripts(args, e)
	case op.Runs && e.Has(pipeline.Writes) && op.Size <= limits.FieldsBytesMax:
		c.beginRun(op, args)
	default:
		c.bind(op, spec, args)
		c.executeSingle(spec, args, op, step, stale)
	}
}

// executeSingle runs an operation that is in no batch. Blocking commands get a copy of op, so that the
// others can leave it on the stack.
func (c *conn) executeSingle(spec *command.Spec, args [][]byte, op *operation.Op, step pipeline.Step, stale bool) {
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
	case op.Size > limits.FieldsBytesMax && op.Command.Kind() == engine.CmdStreamAdd:
		c.submitLarge(op)
	case op.Size > inlineBytesMax && uploadable(op.Command):
		c.submitBulk(op)
	case step.Sync && op.Polls:
		c.poll(op)
	case step.Sync:
		reply, err := c.propose(op.Encode(), nil)
		c.formatDelivery(op, &reply.Result, err)
		c.replies.Emit()
	case op.Paged:
		c.submitPoll(op)
	default:
		c.submit(op.Encode(), op.Format, nil, c.replyRoom(op))
	}
}
