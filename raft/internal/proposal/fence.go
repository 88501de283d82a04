package proposal

import (
	"maps"
	"slices"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/feature"
)

// fence is a write barrier for Lua scripts, guarded by the batcher's mutex. While it is up, the leader holds back commands that may change
// keys, so that the state a script read is unchanged when its writes are applied. It only ensures progress; for safety, the engine rejects
// the writes of a script whose reads are out of date.
type fence struct {
	// up is set while commands that may change keys are held back for a script. all extends that to every command.
	up, all bool
	// streams holds the topics whose publishes are also held back while a script runs; the value is true if their consumers are held too.
	// groups is set if that is so for any topic.
	streams map[string]bool
	groups  bool
	// held lists the commands held back while a script runs. blocked lists the client sessions that have a pipelined command among those,
	// which their later commands must not overtake (R12).
	held    []*op
	blocked []engine.IntakeID
	// released counts the commands at the head of the queue that were held back while the last batch of scripts ran. The next batch of
	// scripts may not hold back writes until these have been proposed, so that they do not starve.
	released int
	// pops is set while blocking pops are being added to a log entry, or are waiting because a script held them back. The next batch of
	// scripts may not hold back writes until it is clear.
	pops bool
	// halted lists, in order, the commands that the engine did not apply because they, or earlier commands of their client sessions,
	// exceeded the work budget of one log entry. Those sessions are blocked until the goroutine that runs scripts takes the commands over.
	halted []*op
	// haltIndex is the index of the last log entry in which the engine left a command unapplied for exceeding its work budget. resume, if
	// not 0, is a log index that the next entry carries (engine.Fence.Resume), to unblock the client sessions that were blocked that way up
	// to that index.
	haltIndex, resume uint64
	// effects holds the commands that carry scripts' writes, which go first in the next entry.
	effects []*op

	// gathered counts the log entries that the batcher began to build, and settled those of them that were applied or dropped. Before
	// scripts run, their goroutine waits until settled reaches awaited, so that no earlier write is still in flight.
	gathered, settled, awaited uint64
	// epoch counts how often the leader stopped or paused proposing, so that a script can tell whether that happened while it ran.
	epoch uint64
	// progress wakes the goroutine that runs scripts when the state that it waits for may have changed.
	progress chan struct{}
}

// hold keeps a command out of the next log entry if it could change what a running script reads, or must not overtake a held or unapplied
// command of its session.
func (f *fence) hold(o *op) bool {
	if !f.up {
		f.released = max(f.released-1, 0)
	}
	behind := (o.ordered || len(f.halted) > 0) && slices.Contains(f.blocked, o.session)
	if !behind && !(f.up && f.covers(o)) {
		return false
	}
	if o.ordered {
		f.block(o.session)
	}
	f.held = append(f.held, o)
	return true
}

func (f *fence) block(session engine.IntakeID) {
	if !slices.Contains(f.blocked, session) {
		f.blocked = append(f.blocked, session)
	}
}

// mark prepends an engine.Fence command to a log entry's commands while writes are held back for a script, or if client sessions that the
// engine blocked for exceeding its work budget must be unblocked. It does nothing below feature level 4.
func (f *fence) mark(ops []*op, level uint32) []*op {
	if level < feature.Level4 || !f.up && f.resume == 0 {
		return ops
	}
	mark := ownOp((&engine.Fence{Resume: f.resume}).AppendTo(nil))
	f.resume = 0
	return slices.Insert(ops, 0, mark)
}

// due reports whether a log entry should be built at once: scripts' writes are pending, or commands that were held back for scripts can now
// be proposed.
func (f *fence) due() bool { return len(f.effects) > 0 || !f.up && (f.released > 0 || f.pops) }

// beginPops reports whether blocking pops may be proposed, which they may not while writes are held back for a script. If it returns true,
// the caller must call endPops.
func (f *fence) beginPops() bool {
	f.pops = true
	return !f.up
}

func (f *fence) endPops() {
	f.pops = false
	f.signal()
}

func (f *fence) covers(o *op) bool {
	switch o.kind {
	case engine.CmdPublish, engine.CmdConditionalPublish, engine.CmdStreamAdd:
		_, used := f.streams[string(o.topic)]
		return f.all || used
	case engine.CmdReceive, engine.CmdReceiveID, engine.CmdSettle, engine.CmdHold, engine.CmdParked:
		return f.all || f.streams[string(o.topic)]
	case engine.CmdStreamGroup, engine.CmdStreamReadGroup, engine.CmdStreamAck, engine.CmdStreamClaim, engine.CmdStreamAutoClaim, engine.CmdStreamNack:
		// The topics of these commands are not known here, so hold them back if the running script uses any consumer group.
		return f.all || f.groups
	case engine.CmdStreamTrim, engine.CmdStreamDelete, engine.CmdExec:
		// Hold back even a read-only Valkey command (engine.Exec) while a script runs, because it may find that a key has expired, which
		// changes the state.
		return true
	default:
		return f.all || o.writesKeys
	}
}

// holdsConsumers reports whether a topic's long polls are held back while a script runs.
func (c *batcher) holdsConsumers(topic string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.fence.up && c.fence.streams[topic]
}

// takeEffects appends the scripts' pending writes to the commands of the next log entry, and returns their size.
func (f *fence) takeEffects(ops []*op) (_ []*op, size int) {
	if len(f.effects) == 0 {
		return ops, 0
	}
	for _, o := range f.effects {
		size += len(o.cmd) + engine.EntryOverhead
	}
	ops, f.effects, f.awaited = append(ops, f.effects...), nil, f.gathered+1
	return ops, size
}

// close stops holding back writes for scripts. It returns the commands that were held back, those that the engine left unapplied, and those
// that carry scripts' writes and are not proposed yet.
func (f *fence) close(inFlightToo bool) []*op {
	ops := slices.Concat(f.halted, f.held, f.effects)
	f.all, f.halted = false, nil
	f.up, f.held, f.blocked, f.released, f.pops, f.effects = false, nil, nil, 0, false, nil
	f.epoch++
	if inFlightToo {
		f.settled = f.gathered
	}
	f.signal()
	return ops
}

func (f *fence) signal() {
	select {
	case f.progress <- struct{}{}:
	default:
	}
}

// entryDone records that a log entry that the batcher began to build was applied, or was not proposed after all.
func (c *batcher) entryDone() {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := &c.fence
	f.settled = min(f.settled+1, f.gathered)
	f.signal()
}

// await waits until done, called with c.mu held, returns true. It returns false if stop is closed first.
func (c *batcher) await(stop <-chan struct{}, done func(f *fence) bool) bool {
	for {
		c.mu.Lock()
		ok := done(&c.fence)
		c.mu.Unlock()
		if ok {
			return true
		}
		select {
		case <-c.fence.progress:
		case <-stop:
			return false
		}
	}
}

// awaitEffects waits until the log entry with the last batch of scripts' writes is applied or dropped.
func (c *batcher) awaitEffects(stop <-chan struct{}) bool {
	return c.await(stop, func(f *fence) bool { return len(f.effects) == 0 && f.settled >= f.awaited })
}

// raiseFence starts holding back commands that may change keys or streams, unless it does already, and waits until those already proposed
// are applied.
func (c *batcher) raiseFence(stop <-chan struct{}, streams map[string]bool) bool {
	groups := slices.Contains(slices.Collect(maps.Values(streams)), true)
	return c.await(stop, func(f *fence) bool {
		if f.up || f.released == 0 && !f.pops {
			f.up, f.streams, f.groups, f.awaited = true, streams, groups, f.gathered
		}
		return f.up
	}) && c.awaitEffects(stop)
}

// holdAll sets whether a running script holds back every command or only those that may change keys.
func (c *batcher) holdAll(all bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.fence.all = all
}

// lowerFence releases the commands that were held back while scripts ran.
func (c *batcher) lowerFence() { c.proposeEffects(nil, 0, false) }

// proposeEffects puts scripts' writes first in the next log entry, provided that this leader has not stopped or paused proposing since the
// call of openEpoch that returned epoch. Unless keepFence is set, it also releases the commands that were held back while the scripts ran;
// they follow those writes.
func (c *batcher) proposeEffects(effects []*op, epoch uint64, keepFence bool) {
	c.mu.Lock()
	f := &c.fence
	if f.up = f.up && keepFence; !f.up && len(f.halted) == 0 {
		if len(f.held) > 0 {
			f.released = len(f.held)
			c.queue, c.head = append(f.held, c.queue[c.head:]...), 0
		}
		f.held, f.blocked = nil, f.blocked[:0]
	}
	if c.mode == Open && epoch == f.epoch+1 {
		f.effects, effects = append(f.effects, effects...), nil
	}
	c.mu.Unlock()
	for _, o := range effects {
		o.endAgain(false)
	}
	c.signal()
}

// halt hands a command to the goroutine that runs scripts. The engine did not apply the command because it, or an earlier one of its client
// session, exceeded the work budget of one log entry.
func (c *batcher) halt(o *op) {
	c.mu.Lock()
	f, open := &c.fence, c.mode == Open
	if open {
		f.halted, f.haltIndex = append(f.halted, o), o.reply.Index
		f.block(o.session)
	}
	c.mu.Unlock()
	if !open {
		o.endAgain(false)
	}
}

func (c *batcher) hasHalted() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.fence.halted) > 0
}

// takeHalted dequeues the commands that the engine left unapplied for exceeding a log entry's work budget. It returns the leading ones that
// should run in a transaction; the rest are proposed again later. The caller must have called raiseFence, which holds back other writes and
// waits for earlier entries. epoch is the value of openEpoch, or 0 if stop was closed.
func (c *batcher) takeHalted(stop <-chan struct{}) (taken []*op, epoch uint64) {
	// Wait for the log entries in flight. They may hold later commands of the same client sessions, which the engine returns unapplied too.
	if !c.raiseFence(stop, nil) {
		return nil, 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	f := &c.fence
	n := slices.IndexFunc(f.halted, func(o *op) bool {
		// Take ordinary writes of Valkey keys too, even those that fit a log entry's work budget by themselves. One transaction can run
		// them all, which is faster than proposing them again in entries that together keep exceeding the budget.
		_, oversized := o.reply.Halted()
		return !oversized && (!o.writesKeys || o.kind == engine.CmdExec || o.popKeys != nil)
	})
	if n < 0 {
		n = len(f.halted)
	}
	for _, o := range f.halted[n:] {
		c.bytes += int64(len(o.cmd))
	}
	taken, f.held, f.halted, f.resume = f.halted[:n], slices.Concat(f.halted[n:], f.held), nil, f.haltIndex
	return taken, f.epoch + 1
}

// openEpoch returns a number that is constant while this leader keeps accepting proposals, or 0 if it accepts none.
func (c *batcher) openEpoch() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mode != Open {
		return 0
	}
	return c.fence.epoch + 1
}
