package proposal

import (
	"fmt"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/integrity"
	"tercet.dev/tercet/internal/seal"
	"tercet.dev/tercet/raft/internal/clock"
)

// Env is what a Leader needs of its Raft group.
type Env struct {
	Engine *engine.Engine
	Clock  *clock.Clock
	// Propose appends an entry to the log. When the entry is applied, the same byte slice must be passed to Leader.Claim.
	Propose func(entry []byte)
	// Pressed reports whether the log has too much unsynced data.
	Pressed func() bool
	// Refuse returns why a command must not be proposed now, or nil.
	Refuse func(kind engine.Kind, w Workload, stores bool, require Require) *errs.Error
	// Watermark returns two indexes: the last that is on disk on every in-sync node, and the last that is on disk on every voter.
	Watermark func() (inSync, all uint64)
	// Holding returns how many zones have a log index on disk. Intended returns the minimum number of zones that the durability AllZones
	// requires.
	Holding  func(index uint64) int
	Intended func() int
	// Confirm calls done once a majority has confirmed that this node was still the leader after the call (R7).
	Confirm func(done func(error))
	// Spawn runs f on a goroutine, or reports false because the node is stopping.
	Spawn func(f func()) bool
	// Fatal stops the node.
	Fatal func(error)
	// Publishes is the durability of a publish that specifies none and is forwarded by a node of an earlier release.
	Publishes Require
	// BytesMax limits the total size of the commands queued for an entry.
	BytesMax int64
}

// Workload is a command or transaction that reports whether it consumes data, and so may proceed on a nearly full disk (see
// engine.Consumes). A nil Workload counts as one that only adds data.
type Workload interface {
	Consumes() (consumes, grows bool)
}

// Leader is the leader's side of proposals: it batches commands into log entries and returns their results. Its mode is Closed while its
// node is not the leader.
type Leader struct {
	env     Env
	batcher *batcher
	acks    *acks
	inbox   inbox

	scripts scripts
}

// NewLeader returns a Leader in the mode Closed, which proposes nothing until SetMode opens it.
func NewLeader(env Env) *Leader {
	l := &Leader{env: env, inbox: inbox{ops: make(map[forwardKey]*op)}}
	l.acks = &acks{watermark: env.Watermark, zones: env.Holding, intended: env.Intended, closed: true}
	l.batcher = newBatcher(batcherEnv{stamp: env.Clock.Stamp, level: env.Engine.Level, propose: env.Propose,
		pressed: env.Pressed, refuse: env.Refuse, eng: env.Engine, fatal: env.Fatal}, env.BytesMax)
	l.batcher.env.guard = env.Engine.Integrity().(integrity.ReadGuard)
	l.scripts.l, l.scripts.wake = l, make(chan struct{}, 1)
	l.batcher.waiters.expired = l.foundNothing
	l.batcher.pops.empty = l.foundNothing
	l.batcher.pops.length = func(key engine.PopKey) (int, error) { return env.Engine.Poppable(key, env.Clock.Now().Cluster) }
	l.batcher.waiters.sealed = func(topic string) bool {
		a, _ := env.Engine.Query(engine.Query{Kind: seal.QueryKind, Topic: topic}) // it fails below feature level 4, which has no seals
		state, err := seal.DecodeState(a.Last)
		return err == nil && state.Epoch > 0
	}
	l.batcher.waiters.deleted = func(ops []*op) {
		for _, o := range ops {
			o.reply = Reply{}
		}
		repliedTo(ops)
	}
	return l
}

// Run builds and proposes entries until stop is closed.
func (l *Leader) Run(stop <-chan struct{}) { l.batcher.run(stop) }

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
func (l *Leader) Urge(cmd engine.Command, done func(applied bool)) {
	l.batcher.enqueue(&op{request: ownRequest(cmd), urgent: true, from: originFunc(func(_ *op, out outcome) {
		if done != nil {
			done(out.kind == replied)
		}
	})})
}

// Claim returns the batch of commands in a log entry that is about to be applied, or nil if no caller on this node waits for that entry.
func (l *Leader) Claim(entry []byte) *Batch { return l.batcher.take(entry) }

// Waits reports whether a group has waiting long polls.
func (l *Leader) Waits(ref engine.GroupRef) bool { return l.batcher.waiters.waits(ref) }

// Advance acknowledges the publishes that are now on disk in the zones they require. Call it when replication advances or the in-sync set
// changes.
func (l *Leader) Advance() { l.acks.advance() }

// GiveUpAll ends the publishes that wait for every voter with an unknown outcome.
func (l *Leader) GiveUpAll() { l.acks.giveUp() }

// InFlight counts the entries that are proposed and not yet applied.
func (l *Leader) InFlight() int { return l.batcher.entriesPending() }

// Parked counts the receives that wait for messages, and the blocking pops.
func (l *Leader) Parked() int { return l.batcher.waiters.len() + int(l.batcher.pops.size.Load()) }

// AwaitingZones counts the applied publishes that wait for the disks of other zones.
func (l *Leader) AwaitingZones() int { return l.acks.waiting() }

// accept handles a command on the leader, from a local or a remote client session.
func (l *Leader) accept(o *op) {
	if o.kind == engine.CmdScript {
		l.scripts.enqueue(o)
		return
	}
	// A first attempt of a blocking pop goes straight to the wait queues. A retry is always proposed, because an earlier leader's log entry
	// may have leased or popped something under its sequence number.
	if o.popKeys != nil && !o.repeat && !o.ordered && l.env.Refuse(o.kind, o, o.stores, o.require) == nil {
		l.placed(o, l.batcher.addPop(o))
		return
	}
	// Only the first attempt of a receive that is not pipelined may be answered without a log entry. A pipelined receive must see the
	// commands submitted before it, which may not be applied yet.
	if o.receive != nil && !o.repeat && !o.ordered && l.batcher.isOpen() && !l.needsTick(o) {
		// A receive that finds no message needs no log entry: it is answered from the applied state, or queued as a long poll. engine.Park
		// returns false if the receive must be proposed anyway, because it creates the group or must report a limit.
		place := parked
		park := func() { place = l.batcher.waiters.add(o) }
		if o.parkUntil.IsZero() {
			park = func() { place = timeOver }
		}
		empty, err := l.env.Engine.Park(o.receive, l.env.Clock.Now(), park)
		if err != nil {
			l.env.Fatal(err)
			o.endAgain(false)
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
func (l *Leader) needsTick(o *op) bool {
	if !o.parkUntil.IsZero() {
		return false
	}
	at, ok := l.env.Engine.NextTick()
	return ok && at <= l.env.Clock.Now().Cluster
}

// wait puts a receive or blocking pop in a wait queue after its log entry found nothing. The command then counts as never proposed: no
// result is recorded under its sequence number, and no entry of an earlier term can still commit.
func (l *Leader) wait(o *op) {
	o.repeat = false
	o.phase.Store(phaseQueued)
	if o.popKeys != nil {
		l.placed(o, l.batcher.addPop(o))
	} else {
		l.placed(o, l.batcher.waiters.add(o))
	}
}

// placed handles the result of adding a long poll or blocking pop to a wait queue, and ends it if it cannot wait.
func (l *Leader) placed(o *op, place parking) {
	switch place {
	case timeOver:
		l.foundNothing(o)
	case waitersClosed:
		o.endAgain(false)
	}
}

// foundNothing gives a receive an empty result, once a majority has confirmed that this node was the leader when it checked (decision 13).
func (l *Leader) foundNothing(o *op) {
	if o.dropped.Load() {
		o.end(outcome{kind: stillWaiting})
		return
	}
	l.env.Confirm(func(err error) {
		if err != nil {
			o.endAgain(false)
			return
		}
		o.end(outcome{kind: stillWaiting})
	})
}

// Settle passes the results of an applied entry to their commands. It runs on the apply goroutine before the next apply, so a long poll or
// blocking pop that it queues cannot miss a wake-up (R8).
func (l *Leader) Settle(b *Batch, index, term uint64, results []engine.Result) error {
	if len(results) != len(b.ops) {
		return fmt.Errorf("%d results for %d commands", len(results), len(b.ops))
	}
	zones := 0
	ended := b.ops[:0]
	for i, o := range b.ops {
		o.reply.Result, o.reply.Index, o.reply.Term = results[i], index, term
		if halted, _ := o.reply.Halted(); halted {
			l.batcher.halt(o)
			l.scripts.signal()
			continue
		}
		if o.popKeys != nil {
			l.batcher.pops.settle(o)
		}
		switch {
		case o.reply.Parked && o.kind != engine.CmdScriptEffects && o.kind != engine.CmdTransaction:
			l.wait(o)
			continue
		case o.reply.Code == errs.OK && (o.require == AllZones || o.require == InSyncZones):
			l.acks.add(o)
			continue
		}
		if !o.parkUntil.IsZero() {
			l.batcher.waiters.done(o)
			for _, ref := range o.refs {
				l.batcher.waiters.wake(ref) // wake the group's other long polls: they may also get messages, or the same error
			}
		}
		if zones == 0 {
			zones = l.env.Holding(index)
		}
		o.reply.Zones = zones
		ended = append(ended, o)
	}
	repliedTo(ended)
	l.acks.advance()
	l.batcher.entryDone()
	return nil
}

// Wake tells the long polls and blocking pops what an apply made deliverable, now or at a later time.
func (l *Leader) Wake(fx *engine.Effects) {
	l.batcher.pops.wake(fx.Keys)
	if fx.Flushed != 0 {
		l.batcher.pops.wakeAll()
	}
	for _, ref := range fx.Deliverable {
		l.batcher.waiters.wake(ref)
	}
	for _, ref := range fx.Due {
		l.batcher.waiters.touch(ref)
	}
}
