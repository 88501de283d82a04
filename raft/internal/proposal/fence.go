package proposal

import (
	"maps"
	"slices"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/feature"
)

// fence is the batcher's support for scripts, guarded by the batcher's lock. While the fence is up, the leader holds back commands
// that may change keys, so that the state a script read is unchanged when its effects are applied. The fence only ensures progress;
// for safety, the engine rejects effects whose reads are out of date.
type fence struct {
	// all makes the fence hold back every command, not only those that may change keys.
	up, all bool
	// streams holds the topics whose publishes are also held back while a script runs; the value is true if their consumers are held too.
	// groups is set if any value is.
	streams map[string]bool
	groups  bool
	// held lists the commands held back while a script runs. blocked lists the sessions with a held pipelined command, whose later ones
	// must not overtake it (R12).
	held    []*op
	blocked []engine.IntakeID
	// released counts the commands at the head of the queue that were held back for the last script batch. The next fence waits for them.
	released int
	// pops is set while blocking pops are being added to an entry, or were skipped because of the fence. The next fence waits for them too.
	pops bool
	// halted lists, in order, the commands that the engine returned unapplied because they, or earlier ones of their sessions, did not fit
	// in its work budget. Their sessions are blocked until the script runner takes them.
	halted []*op
	// haltIndex is the index of the last log entry that returned a command unapplied. resume is the engine.Fence.Resume that the next entry
	// must carry.
	haltIndex, resume uint64
	// effects holds the commands that carry scripts' writes, which go first in the next entry.
	effects []*op

	// gathered and settled count the entries started and finished. The script runner waits until settled reaches awaited.
	gathered, settled, awaited uint64
	// epoch counts how often the batcher was closed or paused.
	epoch uint64
	// progress wakes the script runner.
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

// mark puts an engine.Fence command first in a log entry that needs one.
func (f *fence) mark(ops []*op, level uint32) []*op {
	if level < feature.Level4 || !f.up && f.resume == 0 {
		return ops
	}
	mark := ownOp((&engine.Fence{Resume: f.resume}).AppendTo(nil))
	f.resume = 0
	return slices.Insert(ops, 0, mark)
}

// due reports whether the script runner needs the next entry.
func (f *fence) due() bool { return len(f.effects) > 0 || !f.up && (f.released > 0 || f.pops) }

// beginPops reports whether blocking pops may be proposed. If so, the caller must call endPops.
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
	case engine.CmdPublish, engine.CmdStreamAdd:
		_, used := f.streams[string(o.topic)]
		return f.all || used
	case engine.CmdReceive, engine.CmdReceiveID, engine.CmdSettle, engine.CmdHold, engine.CmdParked:
		return f.all || f.streams[string(o.topic)]
	case engine.CmdStreamGroup, engine.CmdStreamReadGroup, engine.CmdStreamAck, engine.CmdStreamClaim, engine.CmdStreamAutoClaim, engine.CmdStreamNack:
		return f.all || f.groups // these commands do not record which topics they use
	case engine.CmdStreamTrim, engine.CmdStreamDelete, engine.CmdExec: // an Exec may find that a key has expired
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

// close resets the fence and returns the commands that it held back for scripts.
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

// entryDone records that a gathered entry was applied, or was not proposed after all.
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

// awaitEffects waits until the script writes that were last passed to proposeEffects are applied or lost.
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

// proposeEffects puts scripts' writes first in the next entry, if the batcher has stayed open since epoch. Unless keepFence is set, it
// lowers the fence, and the held commands follow the effects.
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

// halt queues for the script runner a command that was not applied because it, or an earlier one of its session, did not fit in the
// engine's work budget.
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

// takeHalted returns the first commands that the engine returned unapplied and that should run in a transaction, and the openEpoch; the
// fence holds the rest. The fence must be up, and all earlier entries applied. epoch is 0 if stop was closed.
func (c *batcher) takeHalted(stop <-chan struct{}) (taken []*op, epoch uint64) {
	// The entries just applied may have halted a client session whose next commands were already proposed. Wait for those to be halted too.
	if !c.raiseFence(stop, nil) {
		return nil, 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	f := &c.fence
	n := slices.IndexFunc(f.halted, func(o *op) bool {
		// A transaction can run every key command, and does so faster than entries that are halted again and again.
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

// openEpoch returns a number that is constant while the batcher stays open, or 0 if it is not open.
func (c *batcher) openEpoch() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mode != Open {
		return 0
	}
	return c.fence.epoch + 1
}
