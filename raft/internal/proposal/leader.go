package proposal

import (
	"context"
	"fmt"
	"sync"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/clock"
	"tercet.dev/tercet/raft/internal/proposal/command"
	"tercet.dev/tercet/raft/internal/proposal/longpoll"
	"tercet.dev/tercet/raft/internal/proposal/scripting"
	"tercet.dev/tercet/raft/internal/tasks"
)

// Env is what a Leader needs of its Raft group.
type Env struct {
	Engine *engine.Engine
	Clock  *clock.Clock
	// Propose appends an entry to the log. When the entry is applied, the same byte slice must be passed to Leader.Claim.
	Propose func(entry []byte)
	// Pressed reports whether the log has too much unsynced data.
	Pressed func() bool
	// SyncTime, if set, returns the log's sync time, with which entries grow up to half of limits.EntryBytesMax.
	SyncTime func() time.Duration
	// Refuse returns why a command must not be proposed now, or nil.
	Refuse func(kind proto.Kind, w Workload, stores bool, require Require) *errs.Error
	// RefuseWait, if set, returns why a command must not wait for that many keys or groups now, or nil.
	RefuseWait func(names int) *errs.Error
	// Watermark returns two indexes: the last that is on disk on every in-sync node, and the last that is on disk on every voter.
	Watermark func() (inSync, all uint64)
	// Holding returns how many zones have a log index on disk. Intended returns the minimum number of zones that the durability AllZones
	// requires.
	Holding  func(index uint64) int
	Intended func() int
	// Confirm calls done once a majority has confirmed that this node was still the leader after the call (R7).
	Confirm func(done func(error))
	// WhenCurrent, if set, calls f(o) once the entries that are committed now have been applied.
	WhenCurrent func(f func(*command.Op), o *command.Op)
	// Spawn runs f on a goroutine, or reports false because the node is stopping.
	Spawn func(f func()) bool
	// Fatal stops the node.
	Fatal func(error)
	// Warn logs a message with pairs of keys and values.
	Warn func(message string, args ...any)
	// BytesMax limits the total size of the commands queued for an entry.
	BytesMax int64
}

// Leader is the leader's side of proposals: it batches commands into log entries and returns their results. Its mode is Closed while its
// node is not the leader.
type Leader struct {
	env     Env
	batcher *batcher
	acks    *acks
	inbox   inbox
	// searching keeps two searches from leasing for the same run of unreadable messages.
	searching sync.Mutex

	liveness longpoll.Liveness
	scripts  *scripting.Runner
	// routeFunc is the method value of route, which is allocated once.
	routeFunc func(*command.Op)
}

// NewLeader returns a Leader in the mode Closed, which proposes nothing until SetMode opens it.
func NewLeader(env Env) *Leader {
	l := &Leader{env: env, inbox: inbox{ops: make(map[forwardKey]*command.Op)}}
	l.routeFunc = l.route
	l.acks = &acks{watermark: env.Watermark, zones: env.Holding, intended: env.Intended, closed: true}
	l.batcher = newBatcher(batcherEnv{stamp: env.Clock.Stamp, level: env.Engine.Level, propose: env.Propose,
		pressed: env.Pressed, syncTime: env.SyncTime, refuse: env.Refuse, eng: env.Engine, fatal: env.Fatal}, env.BytesMax)
	l.acks.replied = l.batcher.callersReplied
	l.batcher.env.guard = env.Engine.ReadGuard()
	l.batcher.preparer = preparer{indexes: env.Engine, now: env.Clock.Cluster, enqueue: l.batcher.enqueue, wait: l.waitForIndex}
	l.scripts = scripting.NewRunner(scripting.Env{Engine: env.Engine, Clock: env.Clock, Fence: l.batcher.fence,
		Pops: &l.batcher.pops, Refuse: env.Refuse, Confirm: env.Confirm, BytesMax: env.BytesMax, Urge: l.Urge, Wait: l.wait,
		Local: func(o *command.Op) bool {
			_, local := o.From.(*Session)
			return local
		}})
	l.liveness = longpoll.Liveness{Spawn: env.Spawn, Changed: func() {
		l.batcher.polls.Resume()
		l.batcher.pops.Resume()
	}}
	l.batcher.polls.Liveness, l.batcher.pops.Liveness = &l.liveness, &l.liveness
	l.batcher.polls.Expired = l.foundNothing
	l.batcher.pops.Empty = l.foundNothing
	l.batcher.pops.Length = func(key proto.PopKey) (int, error) { return env.Engine.Poppable(key, env.Clock.Now().Cluster) }
	l.batcher.polls.Sealed = func(topic string) bool {
		s, _ := query.With(env.Engine.Query, query.Seal{Topic: topic})
		return s.Epoch > 0
	}
	l.batcher.polls.Deleted = func(ops []*command.Op) {
		for _, o := range ops {
			o.Reply = Reply{}
		}
		repliedTo(ops)
	}
	return l
}

// Run builds and proposes entries until stop is closed.
func (l *Leader) Run(stop <-chan struct{}) { l.batcher.run(stop) }

// Loop returns the progress of Run.
func (l *Leader) Loop() *tasks.Loop { return &l.batcher.loop }

// OnScript sets the function that runs scripts.
func (l *Leader) OnScript(fn scripting.Func) { l.scripts.OnScript(fn) }

// RunScripts runs scripts until stop is closed.
func (l *Leader) RunScripts(stop <-chan struct{}) { l.scripts.Run(stop) }

// SetMode opens, pauses or closes the proposal of commands. Closing returns every unfinished command to its client session, which resends
// it to the next leader. That covers commands that are queued, in flight, waiting for other zones' disks, or waiting as a long poll or
// blocking pop.
func (l *Leader) SetMode(m Mode) {
	if m == Gathering {
		l.acks.setClosed(false)
	}
	l.batcher.setMode(m)
	if m == Closed {
		l.acks.setClosed(true)
	}
}

// IsOpen reports whether commands are being proposed.
func (l *Leader) IsOpen() bool { return l.batcher.isOpen() }

// Urge queues one of the leader's own commands ahead of all others. done, if set, is told whether the command is known to have been
// applied, and must not block.
func (l *Leader) Urge(cmd proto.Command, done func(applied bool)) {
	l.batcher.enqueue(&command.Op{Request: command.OwnRequest(cmd), Urgent: true, From: command.OriginFunc(func(_ *command.Op, out command.Outcome) {
		if done != nil {
			done(out.Kind == command.Replied)
		}
	})})
}

// AwaitStamped waits until every entry that has a timestamp by now is applied, and reports whether
// they are.
func (l *Leader) AwaitStamped(ctx context.Context) bool {
	if l.batcher.fence.Idle() {
		return true
	}
	applied := make(chan bool, 1)
	l.Urge(&proto.Tick{}, func(ok bool) { applied <- ok })
	select {
	case ok := <-applied:
		return ok
	case <-ctx.Done():
		return false
	}
}

// Claim returns the batch of commands in a log entry that is about to be applied, or nil if no caller on this node waits for that entry.
func (l *Leader) Claim(entry []byte) *Batch { return l.batcher.take(entry) }

// Waits reports whether a group has waiting long polls.
func (l *Leader) Waits(ref proto.GroupRef) bool { return l.batcher.polls.Waits(ref) }

// Advance acknowledges the publishes that are now on disk in the zones they require. Call it when replication advances or the in-sync set
// changes.
func (l *Leader) Advance() { l.acks.advance() }

// ReleasePops acknowledges the pops that have waited long enough for the in-sync zones. Call it every 25 ms.
func (l *Leader) ReleasePops() { l.acks.releasePops(time.Now()) }

// GiveUpAll ends the publishes that wait for every voter with an unknown outcome.
func (l *Leader) GiveUpAll() { l.acks.giveUp() }

// InFlight counts the entries that are proposed and not yet applied.
func (l *Leader) InFlight() int { return l.batcher.entriesPending() }

// Parked counts the receives that wait for messages, and the blocking pops.
func (l *Leader) Parked() int { return l.batcher.polls.Len() + l.batcher.pops.Len() }

// AwaitingZones counts the applied publishes that wait for the disks of other zones.
func (l *Leader) AwaitingZones() int { return l.acks.waiting() }

// accept handles a command on the leader, from a local or a remote client session.
func (l *Leader) accept(o *command.Op) {
	// These may be answered from the applied state, without an entry.
	reads := o.Is(trait.Script) || !o.Ordered && (o.PopKeys != nil || o.Receive != nil)
	if reads && l.env.WhenCurrent != nil {
		l.env.WhenCurrent(l.routeFunc, o)
		return
	}
	l.route(o)
}

// route passes a command to the script queue, a wait queue or the batcher.
func (l *Leader) route(o *command.Op) {
	pause.Point("leader: route")
	if o.Is(trait.Script) && !o.Tag.Recalls() {
		l.scripts.Enqueue(o)
		return
	}
	if l.refuseWait(o) != nil { // its entry shows whether it can be served at once
		l.batcher.enqueue(o)
		return
	}
	// A first attempt of a blocking pop goes straight to the wait queues. A retry is always proposed, because an earlier leader's log entry
	// may have leased or popped something under its sequence number.
	if o.PopKeys != nil && !o.Repeat && !o.Ordered && l.env.Refuse(o.Kind, o, o.Stores, o.Require) == nil {
		l.placed(o, l.batcher.addPop(o))
		return
	}
	// Only the first attempt of a receive that is not pipelined may be answered without a log entry. A pipelined receive must see the
	// commands submitted before it, which may not be applied yet.
	if o.Receive != nil && !o.Repeat && !o.Ordered && l.batcher.isOpen() && !l.needsTick(o) {
		// A receive that finds no message needs no log entry: it is answered from the applied state, or queued as a long poll. engine.Park
		// returns false if the receive must be proposed anyway, because it creates the group or must report a limit.
		place := longpoll.Waiting
		park := func() { place = l.batcher.polls.Add(o) }
		if o.WaitUntil.IsZero() {
			park = func() { place = longpoll.TimeOver }
		}
		empty, err := l.env.Engine.Park(o.Receive, l.env.Clock.Now(), park)
		if err != nil {
			l.env.Fatal(err)
			o.EndAgain(false)
			return
		}
		if empty {
			l.placed(o, place)
			return
		}
	}
	l.batcher.enqueue(o)
}

// needsTick reports whether a receive that does not wait must go through the log because timed work is overdue: a message whose delay has
// passed becomes deliverable only with the next entry.
func (l *Leader) needsTick(o *command.Op) bool {
	if !o.WaitUntil.IsZero() {
		return false
	}
	at, ok := l.env.Engine.NextTick()
	return ok && at <= l.env.Clock.Now().Cluster
}

// wait puts a receive or blocking pop in a wait queue after its log entry found nothing. The command then counts as never proposed: no
// result is recorded under its sequence number, and no entry of an earlier term can still commit.
func (l *Leader) wait(o *command.Op) {
	pause.Point("leader: wait")
	o.Repeat = false
	o.Phase.Store(command.Queued)
	if err := l.refuseWait(o); err != nil {
		if o.PopKeys != nil {
			l.batcher.pops.Remove(o)
		} else {
			l.batcher.polls.Done(o)
		}
		o.End(command.Outcome{Kind: command.Refused, Err: err})
		return
	}
	if o.PopKeys != nil {
		l.placed(o, l.batcher.addPop(o))
	} else {
		l.noteBusyGroup(o)
		l.placed(o, l.batcher.polls.Add(o))
	}
}

// refuseWait returns an error if a command would wait when it finds nothing, and must not. The leader holds the waits of all nodes.
func (l *Leader) refuseWait(o *command.Op) *errs.Error {
	if l.env.RefuseWait == nil || o.WaitUntil.IsZero() {
		return nil
	}
	return l.env.RefuseWait(len(o.PopKeys) + len(o.Groups))
}

// placed handles the result of adding a long poll or blocking pop to a wait queue, and ends it if it cannot wait.
func (l *Leader) placed(o *command.Op, place longpoll.Placement) {
	switch place {
	case longpoll.TimeOver:
		l.foundNothing(o)
	case longpoll.Closed:
		o.EndAgain(false)
	}
}

// foundNothing gives a receive an empty result, once a majority has confirmed that this node was the leader when it checked (decision 13).
// A long poll that has waited for the steps of its group may have messages behind them, so its session sends it again.
func (l *Leader) foundNothing(o *command.Op) {
	pause.Point("leader: found nothing")
	if o.Dropped.Load() {
		o.End(command.Outcome{Kind: command.StillWaiting})
		return
	}
	l.noteBusyGroup(o)
	l.env.Confirm(func(err error) {
		switch {
		case err != nil:
			o.EndAgain(false)
		case o.PreparedUntil != 0:
			o.End(command.Outcome{Kind: command.Deferred})
		default:
			o.End(command.Outcome{Kind: command.StillWaiting})
		}
	})
}

// Settle passes the results of an applied entry to their commands. It runs on the apply goroutine before the next apply, so a long poll or
// blocking pop that it queues cannot miss a wake-up (R8).
func (l *Leader) Settle(b *Batch, index, term uint64, results []proto.Result) error {
	if len(results) != len(b.ops) {
		return fmt.Errorf("%d results for %d commands", len(results), len(b.ops))
	}
	zones := 0
	ended := b.ops[:0]
	for i, o := range b.ops {
		o.Reply.Result, o.Reply.Index, o.Reply.Term = results[i], index, term
		if d := o.Disposition(); d == command.Halted || d == command.Oversized {
			l.scripts.TakeOver(o)
			continue
		}
		if o.PopKeys != nil {
			l.batcher.pops.Settle(o)
		}
		switch {
		case o.Disposition() == command.FoundNothing:
			l.wait(o)
			continue
		case o.Reply.Code == errs.OK && (o.Require == AllZones || o.Require == InSyncZones):
			l.acks.add(o)
			continue
		}
		if !o.WaitUntil.IsZero() {
			l.batcher.polls.Done(o)
			for _, ref := range o.Groups {
				l.batcher.polls.Wake(ref) // wake the group's other long polls: they may also get messages, or the same error
			}
		}
		if zones == 0 {
			zones = l.env.Holding(index)
		}
		o.Reply.Zones = zones
		ended = append(ended, o)
	}
	repliedTo(ended)
	l.acks.advance()
	l.batcher.fence.EntryDone()
	return nil
}

// Wake tells the long polls and blocking pops what an apply made deliverable, now or at a later time.
func (l *Leader) Wake(fx *proto.Effects) {
	l.batcher.pops.Wake(fx.Keys)
	if fx.Flushed != 0 {
		l.batcher.pops.WakeAll()
	}
	for _, ref := range fx.Deliverable {
		l.batcher.polls.Wake(ref)
	}
	for _, ref := range fx.Due {
		l.batcher.polls.Touch(ref)
	}
}

// repliedTo passes the commands' replies to their senders. Consecutive commands of one local session are finished under one lock. The
// caller has set reply.Zones.
func repliedTo(ops []*command.Op) {
	for i := 0; i < len(ops); {
		s, many := ops[i].From.(*Session)
		if !many {
			ops[i].End(command.Outcome{Kind: command.Replied, Zones: ops[i].Reply.Zones})
			i++
			continue
		}
		n := i
		for ; n < len(ops) && ops[n].From == command.Origin(s); n++ {
		}
		s.finishAll(ops[i:n])
		i = n
	}
}
