package proposal

import (
	"maps"
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/node/handle"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// preparationMax bounds the wait of one attempt, in ms, because it pins its session's window of sequence numbers.
const preparationMax = 2000

// A preparer keeps a command out of the log while its group or index has much work to do, which would hold up all topics. The entry gets
// one step of that work instead, after which the command is queued again. Only the batcher's goroutine calls it.
type preparer struct {
	indexes handle.Indexes // nil holds nothing back
	now     func() int64   // the cluster time
	enqueue func(*command.Op)
	// wait returns a long poll to its wait queues, and has them checked again.
	wait func(*command.Op)

	// reorders counts the proposed commands that may change a delivery order, and applied those that are known to be applied.
	reorders uint64
	applied  atomic.Uint64

	// These belong to the entry that is being built. steps has the wanted steps by their encoding.
	busy  []string // topics
	held  []*command.Op
	steps map[string]engine.Command
	// last is the encoding of the previous step. Groups take turns in that order, however many receives each has.
	last string
}

// beginEntry precedes the calls of hold for an entry.
func (p *preparer) beginEntry() {
	if p.indexes != nil {
		p.busy = p.indexes.BusyTopics(p.now())
	}
}

// stepBefore returns the step for which a command must wait, or nil.
func (p *preparer) stepBefore(o *command.Op) engine.Command {
	indexed := (o.Is(command.Leases) || o.Kind == engine.CmdHold) && p.indexes.HasLargeIndex(o.Topic)
	if !indexed && len(p.busy) == 0 {
		return nil
	}
	// A command would starve if it waited for every slow entry, every change, or what expires meanwhile.
	arrived, first := p.now(), o.PreparedUntil == 0
	if !first {
		if o.Repeat && arrived > o.PreparedUntil {
			return nil // only its entry can tell what an earlier attempt did
		}
		arrived = o.PreparedUntil - preparationMax
	}
	for _, topic := range p.busy {
		uses := string(o.Topic) == topic || slices.ContainsFunc(o.Groups, func(g engine.GroupRef) bool { return g.Topic == topic })
		if uses && p.indexes.MustWait(o.Bytes, topic, arrived) {
			return &engine.Tick{}
		}
	}
	switch {
	case !indexed:
		return nil
	case first:
		return p.indexes.Preparation(o.Bytes, arrived, p.applied.Load() != p.reorders)
	}
	return p.indexes.Preparation(o.Bytes, 0, false)
}

// hold sees each command of an entry in order, and reports whether it has taken it.
func (p *preparer) hold(o *command.Op) bool {
	if p.indexes == nil {
		return false
	}
	if o.Is(command.Reorders) || o.Is(command.MayTrim) && p.indexes.MentionsLargeIndex(o.Bytes) {
		p.reorders++
	}
	if o.Ordered || o.Urgent || o.PopKeys != nil || o.Is(command.Commits) || o.Dropped.Load() {
		return false
	}
	step := p.stepBefore(o)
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

// endEntry returns the command that ends the entry, or nil if none was held back.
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

// release queues a command again after a step, or returns it to its session.
func (p *preparer) release(o *command.Op) {
	now := p.now()
	switch {
	case o.PreparedUntil == 0: // one step is usually enough
		o.PreparedUntil = now + preparationMax
		p.enqueue(o)
	case !o.Repeat && o.Receive != nil && !o.WaitUntil.IsZero(): // the queues check that its topic exists and its node is alive
		p.wait(o)
	case !o.Repeat && o.Session != 0 && now > o.PreparedUntil:
		o.End(command.Outcome{Kind: command.Deferred})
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
