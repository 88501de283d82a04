package proposal

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine"
)

// pops holds the leader's blocking pops (engine.BlockingCall), in one line per key, ordered by arrival. A pop joins its lines even
// if a key has elements, and is proposed only from there. While it waits, nothing is written to the log.
//
// Order (R13). A proposed pop keeps its place until its entry is applied, and nothing behind it is proposed in a later entry before
// then. If it finds nothing after all, it is therefore still the first.
//
// No wake-up is lost. A line is marked ready when a pop joins it, when an applied entry has changed its key, and when a proposed pop
// of it is settled. The mark is cleared before the engine is asked for the key's length.
//
// Only the coalescer's goroutine calls take, behind and endEntry.
type pops struct {
	// signal wakes the coalescer.
	signal func()
	// length is engine.Engine.Poppable at the current time.
	length func(engine.PopKey) (int, error)
	// empty ends a pop that has taken nothing.
	empty func(*op)

	// size counts the pops in lines. pending is how many of them have arrived since the last take, and at least 1 if take has work.
	size, pending atomic.Int64

	mu     sync.Mutex
	opened bool
	lines  map[engine.PopKey]*popLine
	ready  []*popLine
	// arrived have not had the types of their keys checked. overdue have timed out.
	arrived, overdue []*op
	// entry numbers the entry that is being built, and used is how many bytes of pops it has.
	entry uint64
	used  int
}

// popLine is the pops that wait for one key, by request.since.
type popLine struct {
	key engine.PopKey
	ops []*op
	// wrongType is set if the key held another type when its length was last read.
	ready, wrongType bool
}

// popState is an op's part of pops, and guarded by its lock.
type popState struct {
	park     parkState
	canceled bool
	// blocked is set once the pop is past the check of its keys' types.
	blocked bool
	// entry is the entry that it was last taken into.
	entry uint64
	timer *time.Timer
}

// popBytesMax bounds one pop, and the pops of one entry.
const popBytesMax = 64 << 10

// newPopAge tells a new pop from a renewed one. Only a new one fails on a key of another type: one that is already waiting
// continues to, as in Valkey.
const newPopAge = parkSliceMax / 4

// add puts a pop in its lines, or makes a proposed one that found nothing wait again. The caller wakes the coalescer.
func (p *pops) add(o *op) parking {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.opened:
		return lotClosed
	case o.pop.canceled:
		p.removeLocked(o)
		return timeOver
	case o.pop.park == notParked:
		for _, key := range o.popKeys {
			line := p.lines[key]
			if line == nil {
				line = &popLine{key: key}
				p.lines[key] = line
			}
			i := sort.Search(len(line.ops), func(i int) bool { return line.ops[i].since.After(o.since) })
			line.ops = slices.Insert(line.ops, i, o)
		}
		o.pop.timer = time.AfterFunc(time.Until(o.parkUntil), func() { p.timeOut(o) })
		p.arrived = append(p.arrived, o)
		p.size.Add(1)
		p.pending.Add(1)
	}
	o.pop.park = waiting
	for _, key := range o.popKeys {
		p.readyLocked(p.lines[key])
	}
	return parked
}

func (p *pops) readyLocked(line *popLine) {
	if !line.ready {
		line.ready = true
		p.ready = append(p.ready, line)
	}
	p.pending.CompareAndSwap(0, 1)
}

// removeLocked takes a pop out of its lines.
func (p *pops) removeLocked(o *op) {
	if o.pop.park == notParked {
		return
	}
	for _, key := range o.popKeys {
		line := p.lines[key]
		i := slices.Index(line.ops, o)
		if line.ops = slices.Delete(line.ops, i, i+1); len(line.ops) == 0 {
			delete(p.lines, key)
		} else if o.pop.park == riding {
			p.readyLocked(line)
			p.signal()
		}
	}
	o.pop.park = notParked
	o.pop.timer.Stop()
	p.size.Add(-1)
}

// settle is called with the result of a pop's entry. A WRONGTYPE error that the engine has marked as Parked ends a new pop, and one
// that was already waiting continues to.
func (p *pops) settle(o *op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if o.reply.Parked && o.reply.Stream != nil && !o.pop.blocked && time.Since(o.since) <= newPopAge {
		o.reply.Parked = false
	}
	if o.reply.Parked {
		o.pop.blocked = true
	} else {
		p.removeLocked(o)
	}
}

// remove is called for a pop that was taken and has its outcome.
func (p *pops) remove(o *op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.removeLocked(o)
}

// timeOut leaves the decision to take, because a pop must not time out while one of its keys has elements.
func (p *pops) timeOut(o *op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.overdue = append(p.overdue, o)
	p.pending.CompareAndSwap(0, 1)
	p.signal()
}

// cancel ends a pop's wait. If it has been proposed, its entry decides.
func (p *pops) cancel(o *op) {
	p.mu.Lock()
	o.pop.canceled = true
	waits := o.pop.park == waiting
	if waits {
		p.removeLocked(o)
	}
	p.mu.Unlock()
	if waits {
		p.empty(o)
	}
}

// wake marks the lines of keys that an entry has changed.
func (p *pops) wake(names []string) {
	if p.size.Load() == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, name := range names {
		for _, sorted := range [...]bool{false, true} {
			if line := p.lines[engine.PopKey{Name: name, Sorted: sorted}]; line != nil {
				p.readyLocked(line)
				p.signal()
			}
		}
	}
}

// wakeAll marks every line.
func (p *pops) wakeAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, line := range p.lines {
		p.readyLocked(line)
		p.signal()
	}
}

// take appends the pops that the applied state can serve to ride, and ends those that have timed out.
func (p *pops) take(ride []*op) ([]*op, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	ready, arrived, overdue := p.ready, p.arrived, p.overdue
	p.ready, p.arrived, p.overdue = nil, nil, nil
	p.pending.Store(0)
	for _, line := range ready {
		if line.ready = false; len(line.ops) == 0 {
			continue
		}
		n, err := p.lengthUnlocking(line.key)
		if err != nil {
			return ride, err
		}
		line.wrongType = n < 0
		ride = p.takeLocked(line, n, ride)
	}
	for _, o := range arrived {
		wrongType := func(key engine.PopKey) bool { return p.lines[key].wrongType }
		if o.pop.park != waiting {
			continue
		}
		if !slices.ContainsFunc(o.popKeys, wrongType) || time.Since(o.since) > newPopAge {
			o.pop.blocked = true
			continue
		}
		if p.rideLocked(o) {
			ride = append(ride, o)
		} else {
			p.arrived = append(p.arrived, o)
		}
	}
	for _, o := range overdue {
		if err := p.expireLocked(o); err != nil {
			return ride, err
		}
	}
	return ride, nil
}

// lengthUnlocking asks the engine, which may have to wait for an apply, without the lock.
func (p *pops) lengthUnlocking(key engine.PopKey) (int, error) {
	p.mu.Unlock()
	defer p.mu.Lock()
	return p.length(key)
}

// expireLocked ends a pop that has timed out if all its keys are empty. Otherwise it stays overdue: it is about to be served, or
// its keys are about to change, and both lead to another take.
func (p *pops) expireLocked(o *op) error {
	empty := true
	for i := 0; empty && i < len(o.popKeys) && o.pop.park == waiting; i++ {
		n, err := p.lengthUnlocking(o.popKeys[i])
		if err != nil {
			return err
		}
		empty = n <= 0
	}
	switch {
	case o.pop.park == notParked:
	case o.pop.park == waiting && empty:
		p.removeLocked(o)
		p.mu.Unlock()
		p.empty(o)
		p.mu.Lock()
	default:
		p.overdue = append(p.overdue, o)
	}
	return nil
}

// behind appends the pops that the pushes among ops can serve in the same entry to ride.
func (p *pops) behind(ops, ride []*op) []*op {
	if p.size.Load() == 0 {
		return ride
	}
	for _, o := range ops {
		engine.Pushes(o.cmd, func(key engine.PopKey, elements int) {
			p.mu.Lock()
			defer p.mu.Unlock()
			if line := p.lines[key]; line != nil {
				ride = p.takeLocked(line, elements, ride)
			}
		})
	}
	return ride
}

// takeLocked appends the first n waiting pops of a line to ride. It stops at one that is in an earlier entry.
func (p *pops) takeLocked(line *popLine, n int, ride []*op) []*op {
	for _, o := range line.ops {
		switch {
		case n <= 0, o.pop.park == riding && o.pop.entry != p.entry:
			return ride
		case o.pop.park == riding:
		case p.rideLocked(o):
			ride = append(ride, o)
			n--
		default:
			p.readyLocked(line)
			return ride
		}
	}
	return ride
}

// rideLocked takes a pop into the entry that is being built, if it fits.
func (p *pops) rideLocked(o *op) bool {
	if p.used+len(o.cmd) > popBytesMax {
		p.pending.CompareAndSwap(0, 1)
		return false
	}
	p.used += len(o.cmd)
	o.pop.park, o.pop.entry = riding, p.entry
	return true
}

// endEntry is called when an entry takes no more pops.
func (p *pops) endEntry() {
	p.entry++
	p.used = 0
}

// open lets pops in.
func (p *pops) open() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.opened {
		p.opened, p.lines = true, map[engine.PopKey]*popLine{}
	}
}

// close empties the lines and returns the pops that were waiting. Those that were taken end with their entry.
func (p *pops) close() (out []*op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, line := range p.lines {
		for _, o := range line.ops {
			if o.pop.park == waiting {
				out = append(out, o)
			}
			o.pop.park = notParked
			o.pop.timer.Stop()
		}
		line.ops = nil
	}
	p.opened, p.lines, p.ready, p.arrived, p.overdue = false, nil, nil, nil, nil
	p.size.Store(0)
	p.pending.Store(0)
	return out
}
