package proposal

import (
	"maps"
	"slices"
	"sync/atomic"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// preparationMax bounds the wait of one attempt, in ms, because it pins its session's window of sequence numbers.
const preparationMax = 2000

// cleanupWaitMax is how much longer, in ms, a repeated attempt waits if it would finish a cleanup in one step.
const cleanupWaitMax = 8000

// indexes is the part of the engine that a preparer asks. Package engine documents the methods.
type indexes interface {
	LargeTopics() proto.LargeTopics
	BusyTopics(now int64) []string
	MayCleanUp(topic []byte) bool
	MustWait(use trait.Use, at int64) bool
	Restoration(proto.GroupRef) proto.Command
	Preparation(receive []byte, now int64, reordered bool) proto.Command
}

// A preparer keeps a lone command out of the log while its group or index has much work to do, which would hold up all topics. The entry gets
// one step of that work instead, after which the command is queued again. Only the batcher's goroutine calls it.
type preparer struct {
	indexes indexes      // nil holds nothing back
	now     func() int64 // the cluster time
	enqueue func(*command.Op)
	// wait returns a long poll to its wait queues, and has them checked again.
	wait func(*command.Op)

	// reorders counts the proposed commands that may change a delivery order, and applied those that are known to be applied.
	reorders uint64
	applied  atomic.Uint64
	// changed has the topics in which a command that may be unapplied could begin a cleanup, with its place in that count.
	changed map[string]uint64

	// These belong to the entry that is being built. steps has the wanted steps by their encoding.
	large proto.LargeTopics
	busy  []string // topics
	held  []*command.Op
	steps map[string]proto.Command
	// last is the encoding of the previous step. Groups take turns in that order, however many receives each has.
	last string
}

// beginEntry precedes the calls of hold for an entry.
func (p *preparer) beginEntry() {
	// An applied change leaves changed before busy is read, so that one of the two has it.
	maps.DeleteFunc(p.changed, func(_ string, n uint64) bool { return n <= p.applied.Load() })
	if p.indexes != nil {
		p.large, p.busy = p.indexes.LargeTopics(), p.indexes.BusyTopics(p.now())
	}
}

// stopsEarly reports whether a command that meets a cleanup in the log leaves it unfinished, and is repeated.
func stopsEarly(o *command.Op) bool { return o.Is(trait.Leases) || !o.WaitUntil.IsZero() }

// useOf decodes a command, so it is only for the times when some group is busy.
func useOf(o *command.Op) trait.Use {
	c, _ := proto.DecodeCommand(o.Bytes) // Request.Inspect has validated it
	use, _ := proto.UseOf(c)
	return use
}

// mayReorder reports whether a command may change the delivery order of many keys.
func (p *preparer) mayReorder(o *command.Op) bool {
	return o.Is(trait.Reorders) && (!o.Is(trait.Appends) || p.large.Has(o.Topic, proto.LargeKeyed))
}

// noteChange records a command that is being proposed, if it could begin a cleanup.
func (p *preparer) noteChange(o *command.Op) {
	if !o.Is(trait.BeginsCleanup) || !p.indexes.MayCleanUp(o.Topic) {
		return
	}
	if p.changed == nil {
		p.changed = map[string]uint64{}
	}
	p.reorders++
	p.changed[string(o.Topic)] = p.reorders
	p.want(&proto.Tick{}) // its result tells that the command is applied
}

// stepBefore returns the step for which a command must wait, or nil.
func (p *preparer) stepBefore(o *command.Op) proto.Command {
	var use trait.Use
	if len(p.changed)+len(p.busy) > 0 && (!o.Is(trait.Appends) || slices.Contains(p.busy, string(o.Topic))) {
		use = useOf(o)
	}
	changed := func(topic string) bool { return p.changed[topic] != 0 }
	if use.Traits.Has(trait.WaitsForCleanup) && !stopsEarly(o) && use.AnyTopic(changed) {
		return &proto.Tick{}
	}
	if step := p.restorationBefore(o); step != nil {
		return step
	}
	indexed := (o.Is(trait.Leases) || o.Kind == proto.CmdHold) && p.large.Has(o.Topic, proto.LargeKeyed)
	if !indexed && len(p.busy) == 0 {
		return nil
	}
	// A command would starve if it waited for every slow entry, every change, or what expires meanwhile.
	arrived, first := p.now(), o.PreparedUntil == 0
	// A repeated attempt cannot be deferred: only its entry can tell what an earlier one did.
	late := !first && o.Repeat && arrived > o.PreparedUntil
	if late && (stopsEarly(o) || arrived > o.PreparedUntil+cleanupWaitMax) {
		return nil
	}
	if !first {
		arrived = o.PreparedUntil - preparationMax
	}
	switch {
	case slices.ContainsFunc(p.busy, use.Names) && p.indexes.MustWait(use, arrived):
		return &proto.Tick{}
	case !indexed, late:
		return nil
	case first:
		return p.indexes.Preparation(o.Bytes, arrived, p.applied.Load() != p.reorders)
	}
	return p.indexes.Preparation(o.Bytes, 0, false)
}

// restorationBefore returns the step that begins to restore the set-aside messages for an XREADGROUP, or nil.
func (p *preparer) restorationBefore(o *command.Op) proto.Command {
	if o.Kind != proto.CmdStreamReadGroup {
		return nil
	}
	for _, ref := range o.Groups {
		if p.large[ref.Topic]&proto.LargeAside == 0 {
			continue
		}
		if step := p.indexes.Restoration(ref); step != nil {
			return step
		}
	}
	return nil
}

// hold sees each command of an entry in order, and reports whether it has taken it.
func (p *preparer) hold(o *command.Op) bool {
	if p.indexes == nil {
		return false
	}
	if p.mayReorder(o) {
		p.reorders++
	}
	if !o.Is(trait.Waits) {
		return false
	}
	var step proto.Command
	if !o.Ordered && !o.Urgent && !o.Dropped.Load() {
		step = p.stepBefore(o)
	}
	if step == nil {
		o.PreparedUntil = 0
		p.noteChange(o)
		return false
	}
	p.want(step)
	p.held = append(p.held, o)
	return true
}

func (p *preparer) want(step proto.Command) {
	if p.steps == nil {
		p.steps = map[string]proto.Command{}
	}
	p.steps[string(step.AppendTo(nil))] = step
}

// endEntry returns the command that ends the entry, or nil if it needs no step.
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

// noteBusyGroup sets PreparedUntil for a long poll that finds nothing while one of its groups has steps left.
func (l *Leader) noteBusyGroup(o *command.Op) {
	if o.Receive == nil || o.WaitUntil.IsZero() || o.Ordered {
		return
	}
	indexes, now := l.env.Engine, l.env.Clock.Cluster()
	if len(indexes.BusyTopics(now)) > 0 && indexes.MustWait(useOf(o), now) {
		o.PreparedUntil = now + preparationMax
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
