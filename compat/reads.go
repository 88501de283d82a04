package compat

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/conn/replies"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/keyread"
)

const (
	// runReadsMax and runArgumentsMax bound a readRun, whose memory an idle connection keeps.
	runReadsMax, runArgumentsMax = 128, 256
	// runReplyBytes is the output after which a run gives up the engine's lock. A transaction cannot,
	// and goes through the log after atomicReplyBytes.
	runReplyBytes, atomicReplyBytes = 32 << 10, 256 << 10
)

// readRun collects consecutive reads of keys. They have no place in the reply queue yet, so they must
// be answered before any other reply is written, and before the input buffer moves.
type readRun struct {
	c        *conn
	commands []keyread.Command
	// described has an element for each command, and args has their arguments.
	described []replies.Command
	args      [][]byte
	// run is the part that the node is answering. next counts the replies, up to an output of limit bytes.
	run         keyread.Run
	next, limit int

	// check is the read index that reads share if they have arrived together, with no write between them.
	check keyread.Check
	// ctx carries check and the timeout, and is reused until renewAt.
	ctx     context.Context
	cancel  context.CancelFunc
	renewAt time.Time
}

// add adds the current command to the run.
func (r *readRun) add(spec *command.Spec, args [][]byte, stale bool) {
	if len(r.commands) == runReadsMax || len(r.args)+len(args) > runArgumentsMax || stale != r.run.Stale {
		r.answer()
	}
	r.run.Stale = stale
	r.append(spec, args, *r.c.replies.Command())
	if r.c.upstream != nil { // the next command may bypass the planner
		r.answer()
	}
}

func (r *readRun) empty() bool { return len(r.commands) == 0 }

func (r *readRun) append(spec *command.Spec, args [][]byte, described replies.Command) {
	h, from := &handlers[spec.ID], len(r.args)
	r.args = append(append(r.args, h.name), args[1:]...)
	r.commands = append(r.commands, keyread.Command{Row: h.call, DB: r.c.db, Args: slices.Clip(r.args[from:])})
	r.described = append(r.described, described)
}

// answer replies to the collected reads, before a command that may wait.
func (r *readRun) answer() {
	if len(r.commands) > 0 {
		r.answerLast()
		r.c.replies.FlushSoon()
	}
}

// answerLast is answer for a caller that sends the replies next.
func (r *readRun) answerLast() {
	if len(r.commands) == 0 {
		return
	}
	c := r.c
	current, began := c.replies.Command(), time.Since(c.since)
	interrupted := *current
	for r.next < len(r.commands) && !closed(c.replies.Done()) {
		from := r.next
		c.replies.AwaitClient()
		r.readLocally(runReplyBytes)
		*current = replies.Command{}
		for _, d := range r.described[from:r.next] {
			if d.After != nil {
				current.After = d.After
			}
		}
		stuck := r.next < len(r.commands) && len(c.w.B) < runReplyBytes
		c.replies.Emit()
		if stuck {
			c.replies.FlushSoon()
			r.query()
		}
	}
	each := uint64(time.Since(c.since)-began) / uint64(len(r.described))
	for _, d := range r.described {
		d.Stats.Nanoseconds.Add(each)
	}
	*current = interrupted
	r.reset()
}

// answerAtomically writes the reply to a transaction of reads, and reports whether it could.
func (r *readRun) answerAtomically(commands []queued) bool {
	c := r.c
	defer r.reset()
	c.replies.AwaitClient()
	for _, q := range commands {
		r.append(q.spec, q.args, replies.Command{Stats: c.s.stats.Of(q.spec)})
	}
	r.run.Stale = false
	c.w.Array(len(commands))
	r.readLocally(atomicReplyBytes)
	if r.next < len(commands) {
		c.w.B = c.w.B[:0]
		return false
	}
	for _, q := range commands {
		c.s.ran(q.spec)
	}
	return true
}

// readLocally has the node write as many of the missing replies as it can under one lock.
func (r *readRun) readLocally(limit int) {
	s := r.c.s
	if !s.readsDirectly {
		return
	}
	r.run.Commands, r.run.Hits, r.run.Misses, r.limit = r.commands[r.next:], 0, 0, limit
	s.keys.ReadKeys(r.context(), &r.run)
	s.stats.Hits.Add(r.run.Hits)
	s.stats.Misses.Add(r.run.Misses)
}

// reply implements keyread.Run.Reply.
func (r *readRun) reply(v kv.Value) bool {
	w := &r.c.w
	before := len(w.B)
	writeValue(w, &v)
	r.described[r.next].Stats.Replied(w.B[before:], 1)
	r.c.order.Replied(len(w.B) - before)
	r.next++
	return len(w.B) < r.limit
}

// query answers the next read with a query.
func (r *readRun) query() {
	c, cmd := r.c, &r.commands[r.next]
	if now := time.Now(); c.s.readsDirectly && now.After(r.renewAt) { // readLocally has used up a part of the timeout
		r.renewAt = now.Add(c.s.limits.RequestTimeout / 100)
		defer func() { r.renewAt = now }()
	}
	op := operation.Op{Query: callQuery(cmd.DB, cmd.Args), Format: formatCall}
	c.s.countLookups(&op)
	*c.replies.Command() = r.described[r.next]
	c.answerQuery(&op, r.run.Stale)
	c.replies.FlushSoon()
	r.next++
}

func (r *readRun) reset() {
	clear(r.args)
	clear(r.commands)
	clear(r.described)
	r.commands, r.described, r.args, r.next = r.commands[:0], r.described[:0], r.args[:0], 0
}

// context returns the context for a read. Reads share one for a hundredth of the timeout, which spares
// each a timer.
func (r *readRun) context() context.Context {
	if now, timeout := time.Now(), r.c.s.limits.RequestTimeout; !now.Before(r.renewAt) {
		r.release()
		r.renewAt = now.Add(timeout / 100)
		r.ctx, r.cancel = context.WithDeadline(keyread.WithCheck(context.Background(), &r.check), now.Add(timeout))
	}
	return r.ctx
}

func (r *readRun) release() {
	if r.cancel != nil {
		r.cancel()
	}
}
