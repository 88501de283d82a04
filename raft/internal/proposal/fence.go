package proposal

import (
	"slices"

	"tercet.dev/tercet/engine"
)

// fence is the coalescer's side of scripts, guarded by its lock. While the fence is up, commands that may change keys stay in the
// leader, so that the state that the scripts read is still the same when their effects are applied. The fence only provides
// progress: the engine rejects effects whose reads are out of date.
type fence struct {
	up bool
	// streams are the topics whose publishes are held as well.
	streams map[string]bool
	// held are the ops that the fence has taken out of the queue. blocked are the intakes of the ordered ones, whose later
	// ordered ops must not overtake them (R12).
	held    []*op
	blocked []engine.IntakeID
	// released counts the ops at the head of the queue that the last fence held. The next fence waits for them.
	released int
	// pops is set while blocking pops are being taken into an entry, or have been passed over. The next fence waits for that too.
	pops bool
	// effects open the next entry.
	effects []*op

	// gathered and settled count entries. The script runner waits for the entry number awaited.
	gathered, settled, awaited uint64
	// epoch counts the changes of the mode.
	epoch uint64
	// progress wakes the script runner.
	progress chan struct{}
}

// hold keeps an op out of the next entry if the fence applies to it.
func (f *fence) hold(o *op) bool {
	if !f.up {
		f.released = max(f.released-1, 0)
		return false
	}
	behind := o.ordered && slices.Contains(f.blocked, o.intake)
	if !behind && !f.covers(o) {
		return false
	}
	if o.ordered && !behind {
		f.blocked = append(f.blocked, o.intake)
	}
	f.held = append(f.held, o)
	return true
}

// due reports whether the script runner needs the next entry.
func (f *fence) due() bool { return len(f.effects) > 0 || !f.up && (f.released > 0 || f.pops) }

// beginPops reports whether blocking pops may be proposed. If so, endPops follows.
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
		return f.streams[string(o.topic)]
	case engine.CmdStreamTrim, engine.CmdStreamDelete:
		return true
	default:
		return o.writesKeys
	}
}

// takeEffects appends the waiting effects to the ops of the next entry, and returns their size.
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

// close returns the ops that wait here.
func (f *fence) close(inFlightToo bool) []*op {
	ops := append(f.held, f.effects...)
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
func (c *coalescer) entryDone() {
	c.mu.Lock()
	defer c.mu.Unlock()
	f := &c.fence
	f.settled = min(f.settled+1, f.gathered)
	f.signal()
}

// await waits until done, which runs under the lock, reports true. It reports false when stop is closed first.
func (c *coalescer) await(stop <-chan struct{}, done func(f *fence) bool) bool {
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

// awaitEffects waits until the effects that were last passed to lowerFence are applied or lost.
func (c *coalescer) awaitEffects(stop <-chan struct{}) bool {
	return c.await(stop, func(f *fence) bool { return len(f.effects) == 0 && f.settled >= f.awaited })
}

// raiseFence returns once the commands that have passed the fence are applied.
func (c *coalescer) raiseFence(stop <-chan struct{}, streams map[string]bool) bool {
	return c.await(stop, func(f *fence) bool {
		if f.released == 0 && !f.pops {
			f.up, f.streams, f.awaited = true, streams, f.gathered
		}
		return f.up
	}) && c.awaitEffects(stop)
}

// lowerFence proposes effects, and behind them whatever the fence has held.
func (c *coalescer) lowerFence(effects []*op) {
	c.mu.Lock()
	f := &c.fence
	if len(f.held) > 0 {
		f.released = len(f.held)
		c.queue, c.head = append(f.held, c.queue[c.head:]...), 0
	}
	f.up, f.held, f.blocked = false, nil, f.blocked[:0]
	if c.mode == Open {
		f.effects, effects = append(f.effects, effects...), nil
	}
	c.mu.Unlock()
	for _, o := range effects {
		o.endAgain(false)
	}
	c.signal()
}

// openEpoch returns a number that stays the same for as long as the coalescer stays open, and 0 if it is not open.
func (c *coalescer) openEpoch() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mode != Open {
		return 0
	}
	return c.fence.epoch + 1
}
