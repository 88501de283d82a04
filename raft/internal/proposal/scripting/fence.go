package scripting

import (
	"maps"
	"slices"
	"sync"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// Fence is a write barrier for Lua scripts, guarded by the batcher's mutex. While it is up, the leader holds back commands that may change
// keys, so that the state a script read is unchanged when its writes are applied. It only ensures progress; for safety, the engine rejects
// the writes of a script whose reads are out of date.
//
// The batcher calls Hold, Mark, Due, BeginPops, EndPops, TakeEffects and Close with its mutex held. The
// other methods take it.
type Fence struct {
	mu    *sync.Mutex
	queue Queue

	// up is set while commands that may change keys are held back for a script. all extends that to every command.
	up, all bool
	// streams holds the topics whose publishes are also held back while a script runs; the value is true if their consumers are held too.
	// groups is set if that is so for any topic.
	streams map[string]bool
	groups  bool
	// held lists the commands held back while a script runs. blocked lists the client sessions that have a pipelined command among those,
	// which their later commands must not overtake (R12).
	held    []*command.Op
	blocked []proto.SessionID
	// released counts the commands at the head of the queue that were held back while the last batch of scripts ran. The next batch of
	// scripts may not hold back writes until these have been proposed, so that they do not starve.
	released int
	// pops is set while blocking pops are being added to a log entry, or are waiting because a script held them back. The next batch of
	// scripts may not hold back writes until it is clear.
	pops bool
	// halted lists, in order, the commands that the engine did not apply because they, or earlier commands of their client sessions,
	// exceeded the work budget of one log entry. Those sessions are blocked until the goroutine that runs scripts takes the commands over.
	halted []*command.Op
	// haltIndex is the index of the last log entry in which the engine left a command unapplied for exceeding its work budget. resume, if
	// not 0, is a log index that the next entry carries (proto.Fence.Resume), to unblock the client sessions that were blocked that way up
	// to that index.
	haltIndex, resume uint64
	// effects holds the commands that carry scripts' writes, which go first in the next entry.
	effects []*command.Op

	// gathered counts the log entries that the batcher began to build, and settled those of them that were applied or dropped. Before
	// scripts run, their goroutine waits until settled reaches awaited, so that no earlier write is still in flight.
	gathered, settled, awaited uint64
	// epoch counts how often the leader stopped or paused proposing, so that a script can tell whether that happened while it ran.
	epoch uint64
	// progress wakes the goroutine that runs scripts when the state that it waits for may have changed.
	progress chan struct{}
}

// Queue is the batcher as a Fence sees it. All methods but Wake are called with its mutex held.
type Queue interface {
	// Proposing reports whether the leader proposes commands.
	Proposing() bool
	// Requeue puts held commands, which still count as queued, back at the head.
	Requeue(ops []*command.Op)
	// Charge counts the bytes of a command that was proposed as queued again.
	Charge(bytes int)
	Wake()
}

// NewFence returns the lowered fence of a queue that mu guards.
func NewFence(mu *sync.Mutex, queue Queue) *Fence {
	return &Fence{mu: mu, queue: queue, progress: make(chan struct{}, 1)}
}

// Hold keeps a command out of the next log entry if it could change what a running script reads, or must not overtake a held or unapplied
// command of its session.
func (f *Fence) Hold(o *command.Op) bool {
	if !f.up && f.released > 0 {
		f.released--
		if f.released == 0 {
			syncutil.Signal(f.progress) // no entry follows if they are all held again
		}
	}
	behind := (o.Ordered || len(f.halted) > 0) && slices.Contains(f.blocked, o.Session)
	if !behind && !(f.up && f.covers(o)) {
		return false
	}
	if o.Ordered {
		f.block(o.Session)
	}
	f.held = append(f.held, o)
	return true
}

func (f *Fence) block(session proto.SessionID) {
	if !slices.Contains(f.blocked, session) {
		f.blocked = append(f.blocked, session)
	}
}

// Mark counts a new entry, and prepends a proto.Fence command to its commands while writes are held back for a script, or if client sessions that the
// engine blocked for exceeding its work budget must be unblocked.
func (f *Fence) Mark(ops []*command.Op) []*command.Op {
	f.gathered++
	if !f.up && f.resume == 0 {
		return ops
	}
	mark := command.OwnOp((&proto.Fence{Resume: f.resume}).AppendTo(nil))
	f.resume = 0
	return slices.Insert(ops, 0, mark)
}

// Due reports whether a log entry should be built at once: scripts' writes are pending, or commands that were held back for scripts can now
// be proposed.
func (f *Fence) Due() bool { return len(f.effects) > 0 || !f.up && (f.released > 0 || f.pops) }

// BeginPops reports whether blocking pops may be proposed, which they may not while writes are held back for a script. If it returns true,
// the caller must call endPops.
func (f *Fence) BeginPops() bool {
	f.pops = true
	return !f.up
}

// EndPops ends what BeginPops has allowed.
func (f *Fence) EndPops() {
	f.pops = false
	syncutil.Signal(f.progress)
}

func (f *Fence) covers(o *command.Op) bool {
	switch {
	case f.all || o.Is(trait.ChangesAnything):
		return true
	case o.Is(trait.ChangesTopic):
		_, used := f.streams[string(o.Topic)]
		return used
	case o.Is(trait.ChangesGroups):
		return f.streams[string(o.Topic)]
	case o.Is(trait.ChangesAnyGroup):
		return f.groups
	}
	return o.WritesKeys
}

// HoldsConsumers reports whether a topic's long polls are held back while a script runs.
func (f *Fence) HoldsConsumers(topic string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.up && f.streams[topic]
}

// TakeEffects appends the scripts' pending writes to the commands of the next log entry, and returns their size.
func (f *Fence) TakeEffects(ops []*command.Op) (_ []*command.Op, size int) {
	if len(f.effects) == 0 {
		return ops, 0
	}
	for _, o := range f.effects {
		size += len(o.Bytes) + o.Tag.Size() + proto.EntryOverhead
	}
	ops, f.effects, f.awaited = append(ops, f.effects...), nil, f.gathered+1
	return ops, size
}

// Close stops holding back writes for scripts. It returns the commands that were held back, those that the engine left unapplied, and those
// that carry scripts' writes and are not proposed yet.
func (f *Fence) Close(inFlightToo bool) []*command.Op {
	ops := slices.Concat(f.halted, f.held, f.effects)
	f.all, f.halted = false, nil
	f.up, f.held, f.blocked, f.released, f.pops, f.effects = false, nil, nil, 0, false, nil
	f.epoch++
	if inFlightToo {
		f.settled = f.gathered
	}
	syncutil.Signal(f.progress)
	return ops
}

// EntryDone records that a log entry that the batcher began to build was applied, or was not proposed after all.
func (f *Fence) EntryDone() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.settled = min(f.settled+1, f.gathered)
	syncutil.Signal(f.progress)
}

// Idle reports whether the leader is open, and all entries that it began to build are done.
func (f *Fence) Idle() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.queue.Proposing() && f.settled == f.gathered
}

// await waits until done, called with f.mu held, returns true. It returns false if stop is closed first.
func (f *Fence) await(stop <-chan struct{}, done func() bool) bool {
	for {
		f.mu.Lock()
		ok := done()
		f.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-f.progress:
		case <-stop:
			return false
		}
	}
}

// AwaitEffects waits until the log entry with the last batch of scripts' writes is applied or dropped.
func (f *Fence) AwaitEffects(stop <-chan struct{}) bool {
	return f.await(stop, func() bool { return len(f.effects) == 0 && f.settled >= f.awaited })
}

// Raise starts holding back commands that may change keys or streams, unless it does already, and waits until those already proposed
// are applied.
func (f *Fence) Raise(stop <-chan struct{}, streams map[string]bool) bool {
	groups := slices.Contains(slices.Collect(maps.Values(streams)), true)
	return f.await(stop, func() bool {
		if f.up || f.released == 0 && !f.pops {
			f.up, f.streams, f.groups, f.awaited = true, streams, groups, f.gathered
		}
		return f.up
	}) && f.AwaitEffects(stop)
}

// holdAll sets whether a running script holds back every command or only those that may change keys.
func (f *Fence) holdAll(all bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.all = all
}

// Lower releases the commands that were held back while scripts ran.
func (f *Fence) Lower() { f.ProposeEffects(nil, 0, false) }

// ProposeEffects puts scripts' writes first in the next log entry, provided that this leader has not stopped or paused proposing since the
// call of OpenEpoch that returned epoch. Unless keepFence is set, it also releases the commands that were held back while the scripts ran;
// they follow those writes.
func (f *Fence) ProposeEffects(effects []*command.Op, epoch uint64, keepFence bool) {
	f.mu.Lock()
	f.up = f.up && keepFence
	if !f.up && len(f.halted) == 0 {
		if len(f.held) > 0 {
			f.released = len(f.held)
			f.queue.Requeue(f.held)
		}
		f.held, f.blocked = nil, f.blocked[:0]
	}
	if f.queue.Proposing() && epoch == f.epoch+1 {
		f.effects, effects = append(f.effects, effects...), nil
	}
	f.mu.Unlock()
	for _, o := range effects {
		o.EndAgain(false)
	}
	f.queue.Wake()
}

// Halt hands a command to the goroutine that runs scripts. The engine did not apply the command because it, or an earlier one of its client
// session, exceeded the work budget of one log entry.
func (f *Fence) Halt(o *command.Op) {
	f.mu.Lock()
	open := f.queue.Proposing()
	if open {
		f.halted, f.haltIndex = append(f.halted, o), o.Reply.Index
		f.block(o.Session)
	}
	f.mu.Unlock()
	if !open {
		o.EndAgain(false)
	}
}

func (f *Fence) hasHalted() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return len(f.halted) > 0
}

// TakeHalted dequeues the commands that the engine left unapplied for exceeding a log entry's work budget. It returns the leading ones that
// should run in a transaction; the rest are proposed again later. The caller must have called Raise, which holds back other writes and
// waits for earlier entries. epoch is the value of OpenEpoch, or 0 if stop was closed.
func (f *Fence) TakeHalted(stop <-chan struct{}) (taken []*command.Op, epoch uint64) {
	// Wait for the log entries in flight. They may hold later commands of the same client sessions, which the engine returns unapplied too.
	if !f.Raise(stop, nil) {
		return nil, 0
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	n := slices.IndexFunc(f.halted, func(o *command.Op) bool {
		// Take ordinary writes of Valkey keys too, even those that fit a log entry's work budget by themselves. One transaction can run
		// them all, which is faster than proposing them again in entries that together keep exceeding the budget.
		return o.Disposition() != command.Oversized && (!o.WritesKeys || o.Is(trait.Multi) || o.PopKeys != nil)
	})
	if n < 0 {
		n = len(f.halted)
	}
	for _, o := range f.halted[n:] {
		f.queue.Charge(len(o.Bytes))
	}
	taken, f.held, f.halted, f.resume = f.halted[:n], slices.Concat(f.halted[n:], f.held), nil, f.haltIndex
	return taken, f.epoch + 1
}

// OpenEpoch returns a number that is constant while this leader keeps accepting proposals, or 0 if it accepts none.
func (f *Fence) OpenEpoch() uint64 {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.queue.Proposing() {
		return 0
	}
	return f.epoch + 1
}
