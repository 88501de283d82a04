package proposal

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine"
)

// pops holds the leader's blocking pops (engine.BlockingCall), in one queue per key, ordered by arrival. A pop joins its queues even
// if a key has elements, and is proposed only from there. While it waits, nothing is written to the log.
//
// Order (R13). A proposed pop keeps its place until its entry is applied, and until then no pop behind it is proposed in a later
// entry. If it finds nothing after all, it is therefore still first.
//
// No wake-up is lost. A queue is marked ready when a pop joins it, when an applied entry changes its key, and when one of its proposed
// pops gets its result. The mark is cleared before the engine is asked for the key's length.
//
// Only the batcher's goroutine calls take, takeForPushes and endEntry.
type pops struct {
	// signal wakes the batcher.
	signal func()
	// length returns how many elements a key has now, or -1 if it holds another type.
	length func(engine.PopKey) (int, error)
	// empty ends a blocking pop with an empty result.
	empty func(*op)

	// size counts the queued blocking pops. pending counts those that arrived since the batcher last collected the pops that can be served,
	// and is at least 1 whenever there may be any to collect.
	size, pending atomic.Int64

	mu     sync.Mutex
	opened bool
	queues map[engine.PopKey]*popQueue
	ready  []*popQueue
	// arrived lists the new blocking pops whose keys have not been checked for the right type yet. overdue lists the pops that have timed
	// out.
	arrived, overdue []*op
	// entry is a local counter that identifies the log entry being built, and used is the total size of the blocking pops in it.
	entry uint64
	used  int
}

// popQueue is the queue of pops that wait for one key, in the order in which they began to wait.
type popQueue struct {
	key engine.PopKey
	ops []*op
	// ready is set if the queue must be checked for pops that can be served. wrongType is set if the key held another type at the last
	// check.
	ready, wrongType bool
}

// popState is a blocking pop's state in the wait queues. It is guarded by pops.mu.
type popState struct {
	park     parkState
	canceled bool
	// blocked is set once the blocking pop has begun to wait. From then on, a key of the wrong type no longer makes it fail.
	blocked bool
	// entry is the local number of the log entry to which the blocking pop was last added.
	entry uint64
	timer *time.Timer
}

// popBytesMax limits the size of one pop, and the total size of the pops in one entry.
const popBytesMax = 64 << 10

// newPopAge is the age up to which a blocking pop counts as new, rather than as a long wait that was resent. As in Valkey, only a new pop
// fails on a key of another type; one that is already blocked keeps waiting.
const newPopAge = parkSliceMax / 4

// add puts a blocking pop in the wait queues of its keys. For a pop that was proposed and found nothing, it resumes the wait. The caller
// wakes the batcher.
func (p *pops) add(o *op) parking {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.opened:
		return waitersClosed
	case o.pop.canceled:
		p.removeLocked(o)
		return timeOver
	case o.pop.park == notParked:
		for _, key := range o.popKeys {
			queue := p.queues[key]
			if queue == nil {
				queue = &popQueue{key: key}
				p.queues[key] = queue
			}
			i := sort.Search(len(queue.ops), func(i int) bool { return queue.ops[i].since.After(o.since) })
			queue.ops = slices.Insert(queue.ops, i, o)
		}
		o.pop.timer = time.AfterFunc(time.Until(o.parkUntil), func() { p.timeOut(o) })
		p.arrived = append(p.arrived, o)
		p.size.Add(1)
		p.pending.Add(1)
	}
	o.pop.park = waiting
	for _, key := range o.popKeys {
		p.readyLocked(p.queues[key])
	}
	return parked
}

func (p *pops) readyLocked(queue *popQueue) {
	if !queue.ready {
		queue.ready = true
		p.ready = append(p.ready, queue)
	}
	p.pending.CompareAndSwap(0, 1)
}

func (p *pops) removeLocked(o *op) {
	if o.pop.park == notParked {
		return
	}
	for _, key := range o.popKeys {
		queue := p.queues[key]
		i := slices.Index(queue.ops, o)
		if queue.ops = slices.Delete(queue.ops, i, i+1); len(queue.ops) == 0 {
			delete(p.queues, key)
		} else if o.pop.park == attached {
			p.readyLocked(queue)
			p.signal()
		}
	}
	o.pop.park = notParked
	o.pop.timer.Stop()
	p.size.Add(-1)
}

// settle handles the result of a proposed blocking pop. If its keys had no elements and one had the wrong type, a new pop gets the
// WRONGTYPE error, while one that was already blocked keeps waiting.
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

// remove removes from the wait queues a blocking pop that was proposed and has its outcome.
func (p *pops) remove(o *op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.removeLocked(o)
}

// timeOut marks a blocking pop as timed out. The batcher later decides whether to end it, because a pop must not time out while one of its
// keys has elements.
func (p *pops) timeOut(o *op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.overdue = append(p.overdue, o)
	p.pending.CompareAndSwap(0, 1)
	p.signal()
}

// cancel ends a blocking pop's wait. If it has been proposed, its log entry decides the outcome.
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

// wake marks the blocking pops on the keys that a log entry has changed, so that the batcher checks whether they can be served.
func (p *pops) wake(names []string) {
	if p.size.Load() == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, name := range names {
		for _, sorted := range [...]bool{false, true} {
			if queue := p.queues[engine.PopKey{Name: name, Sorted: sorted}]; queue != nil {
				p.readyLocked(queue)
				p.signal()
			}
		}
	}
}

func (p *pops) wakeAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, queue := range p.queues {
		p.readyLocked(queue)
		p.signal()
	}
}

// take appends the blocking pops that the applied state can serve to woken, and ends those that have timed out.
func (p *pops) take(woken []*op) ([]*op, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	ready, arrived, overdue := p.ready, p.arrived, p.overdue
	p.ready, p.arrived, p.overdue = nil, nil, nil
	p.pending.Store(0)
	for _, queue := range ready {
		if queue.ready = false; len(queue.ops) == 0 {
			continue
		}
		n, err := p.lengthUnlocking(queue.key)
		if err != nil {
			return woken, err
		}
		queue.wrongType = n < 0
		woken = p.takeLocked(queue, n, woken)
	}
	for _, o := range arrived {
		wrongType := func(key engine.PopKey) bool { return p.queues[key].wrongType }
		if o.pop.park != waiting {
			continue
		}
		if !slices.ContainsFunc(o.popKeys, wrongType) || time.Since(o.since) > newPopAge {
			o.pop.blocked = true
			continue
		}
		if p.attachLocked(o) {
			woken = append(woken, o)
		} else {
			p.arrived = append(p.arrived, o)
		}
	}
	for _, o := range overdue {
		if err := p.expireLocked(o); err != nil {
			return woken, err
		}
	}
	return woken, nil
}

// lengthUnlocking asks the engine for a key's length. It releases p.mu meanwhile, because the engine may be blocked by an apply.
func (p *pops) lengthUnlocking(key engine.PopKey) (int, error) {
	p.mu.Unlock()
	defer p.mu.Lock()
	return p.length(key)
}

// expireLocked ends a timed-out blocking pop if all its keys are empty. Otherwise the pop is about to be served or its keys are about to
// change, so it is checked again when the batcher next collects pops.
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

// takeForPushes appends to woken the blocking pops that can be served, in the same log entry, by the commands in ops that add elements to
// their keys.
func (p *pops) takeForPushes(ops, woken []*op) []*op {
	if p.size.Load() == 0 {
		return woken
	}
	for _, o := range ops {
		engine.Pushes(o.cmd, func(key engine.PopKey, elements int) {
			p.mu.Lock()
			defer p.mu.Unlock()
			if queue := p.queues[key]; queue != nil {
				woken = p.takeLocked(queue, elements, woken)
			}
		})
	}
	return woken
}

// takeLocked appends the first n waiting pops of a queue to woken. To keep their order, it stops at a pop that was proposed in an earlier
// log entry and has no result yet.
func (p *pops) takeLocked(queue *popQueue, n int, woken []*op) []*op {
	for _, o := range queue.ops {
		switch {
		case n <= 0, o.pop.park == attached && o.pop.entry != p.entry:
			return woken
		case o.pop.park == attached:
		case p.attachLocked(o):
			woken = append(woken, o)
			n--
		default:
			p.readyLocked(queue)
			return woken
		}
	}
	return woken
}

// attachLocked adds a blocking pop to the log entry that is being built, if it fits.
func (p *pops) attachLocked(o *op) bool {
	if p.used+len(o.cmd) > popBytesMax {
		p.pending.CompareAndSwap(0, 1)
		return false
	}
	p.used += len(o.cmd)
	o.pop.park, o.pop.entry = attached, p.entry
	return true
}

// endEntry is called when the log entry being built takes no more blocking pops.
func (p *pops) endEntry() {
	p.entry++
	p.used = 0
}

func (p *pops) open() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.opened {
		p.opened, p.queues = true, map[engine.PopKey]*popQueue{}
	}
}

// close empties the wait queues and returns the blocking pops that were waiting. Pops that are already in a log entry get their outcome
// from that entry.
func (p *pops) close() (out []*op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, queue := range p.queues {
		for _, o := range queue.ops {
			if o.pop.park == waiting {
				out = append(out, o)
			}
			o.pop.park = notParked
			o.pop.timer.Stop()
		}
		queue.ops = nil
	}
	p.opened, p.queues, p.ready, p.arrived, p.overdue = false, nil, nil, nil, nil
	p.size.Store(0)
	p.pending.Store(0)
	return out
}
