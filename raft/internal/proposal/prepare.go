package proposal

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/node/handle"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// preparationMax bounds the wait of one attempt, in ms, because it pins its session's window of sequence numbers.
const preparationMax = 2000

// A preparer keeps a receive out of the log while its group's index has much work to do, which would hold up all topics. The entry gets
// one step of that work instead, after which the receive is queued again. Only the batcher's goroutine calls it.
type preparer struct {
	indexes handle.Indexes // nil holds nothing back
	now     func() engine.Stamp
	enqueue func(*command.Op)
	// wait returns a long poll to its wait queues, and has them checked again.
	wait func(*command.Op)

	// reorders counts the proposed commands that may change a delivery order, and applied those that are known to be applied.
	reorders uint64
	applied  atomic.Uint64

	// These belong to the entry that is being built. steps has the wanted steps by their encoding.
	held  []*command.Op
	steps map[string]engine.Command
	// last is the encoding of the previous step. Groups take turns in that order, however many receives each has.
	last string
}

// hold sees each command of an entry in order, and reports whether it has taken it.
func (p *preparer) hold(o *command.Op) bool {
	if o.Is(command.Reorders) {
		p.reorders++
	}
	receives := o.Is(command.Leases) || o.Kind == engine.CmdHold
	if !receives || o.Ordered || o.Dropped.Load() || p.indexes == nil || !p.indexes.HasLargeIndex(o.Topic) {
		return false
	}
	var step engine.Command
	now := p.now().Cluster
	switch {
	case o.PreparedUntil == 0:
		step = p.indexes.Preparation(o.Bytes, now, p.applied.Load() != p.reorders)
	case o.Repeat && now > o.PreparedUntil: // only its entry can tell what an earlier attempt did
	default: // it would starve if it waited for every slow entry, or every change
		step = p.indexes.Preparation(o.Bytes, 0, false)
	}
	if step == nil {
		o.PreparedUntil = 0
		return false
	}
	if p.steps == nil {
		p.steps = map[string]engine.Command{}
	}
	p.steps[string(step.AppendTo(nil))] = step
	p.held = append(p.held, o)
	return true
}

// endEntry returns the command that ends the entry, or nil if no receive was held back.
func (p *preparer) endEntry() *command.Op {
	if p.steps == nil {
		return nil
	}
	wanted := slices.Sorted(maps.Keys(p.steps))
	p.last = wanted[max(slices.IndexFunc(wanted, func(step string) bool { return step > p.last }), 0)]
	request, held, reorders := command.OwnRequest(p.steps[p.last]), p.held, p.reorders
	p.steps, p.held = nil, nil
	return &command.Op{Request: request, From: command.OriginFunc(func(*command.Op, command.Outcome) {
		p.applied.Store(reorders)
		for _, o := range held {
			p.release(o)
		}
	})}
}

// release queues a receive again after a step, or ends it.
func (p *preparer) release(o *command.Op) {
	now := p.now().Cluster
	switch {
	case o.PreparedUntil == 0: // one step is usually enough
		o.PreparedUntil = now + preparationMax
		p.enqueue(o)
	case !o.Repeat && o.Receive != nil && !o.WaitUntil.IsZero(): // the queues check that its topic exists and its node is alive
		p.wait(o)
	case !o.Repeat && now > o.PreparedUntil:
		err := &errs.Error{Code: errs.Overloaded, Message: "the group's index of message keys is catching up", RetryAfter: time.Second}
		o.End(command.Outcome{Kind: command.Refused, Err: err})
	default:
		p.enqueue(o)
	}
}

// waitForIndex implements preparer.wait.
func (l *Leader) waitForIndex(o *command.Op) {
	groups := o.Groups // o may end at once
	l.placed(o, l.batcher.polls.Add(o))
	for _, group := range groups {
		l.batcher.polls.Wake(group)
	}
}
