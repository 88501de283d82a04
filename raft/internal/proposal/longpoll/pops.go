package longpoll

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// Pops holds the leader's blocking pops (proto.BlockingCall), in one queue per key, ordered by arrival. A pop joins its queues even
// if a key has elements, and is proposed only from there. While it waits, nothing is written to the log.
//
// Order (R13). A proposed pop keeps its place until its entry is applied, and until then no pop behind it is proposed in a later
// entry. If it finds nothing after all, it is therefore still first.
//
// No wake-up is lost. A queue is marked ready when a pop joins it, when an applied entry changes its key, and when one of its proposed
// pops gets its result. The mark is cleared before the engine is asked for the key's length.
//
// Only the batcher's goroutine calls Take, TakeForPushes and EndEntry.
type Pops struct {
	// Signal wakes the batcher.
	Signal func()
	// Length returns how many elements a key has now, or -1 if it holds another type.
	Length func(proto.PopKey) (int, error)
	// Empty ends a blocking pop with an empty result.
	Empty func(*command.Op)
	// Liveness decides whether a pop from another node may be served.
	Liveness *Liveness

	// size counts the queued blocking pops. pending counts those that arrived since the batcher last collected the pops that can be served,
	// and is at least 1 whenever there may be any to collect.
	size, pending atomic.Int64

	mu     sync.Mutex
	opened bool
	queues map[proto.PopKey]*popQueue
	ready  []*popQueue
	// paused lists the queues that wait for the end of a ping.
	paused []*popQueue
	// arrived lists the new blocking pops whose keys have not been checked for the right type yet. overdue lists the pops that have timed
	// out.
	arrived, overdue []*command.Op
	// entry is a local counter that identifies the log entry being built, and used is the total size of the blocking pops in it.
	entry uint64
	used  int
}

// popQueue is the queue of pops that wait for one key, in the order in which they began to wait.
type popQueue struct {
	key proto.PopKey
	ops []*command.Op
	// ready is set if the queue must be checked for pops that can be served. wrongType is set if the key held another type at the last
	// check.
	ready, wrongType bool
	paused           bool
	// The key has at least old elements that were there at the time seen. Under steady pushes no answer would be later than the last
	// one, so seen advances only when those elements are gone.
	old  int
	seen time.Time
}

// SliceMax is how long a command waits under one sequence number, before its session renews it.
const SliceMax = 10 * time.Second

// newPopAge is the age up to which a blocking pop counts as new, rather than as a long wait that was resent. As in Valkey, only a new pop
// fails on a key of another type; one that is already blocked keeps waiting.
const newPopAge = SliceMax / 4

// Len returns the number of queued pops.
func (p *Pops) Len() int { return int(p.size.Load()) }

// Pending returns the number of pops that arrived since Take, and at least 1 if Take has work.
func (p *Pops) Pending() int { return int(p.pending.Load()) }

// Add puts a blocking pop in the wait queues of its keys. For a pop that was proposed and found nothing, it resumes the wait. The caller
// wakes the batcher.
func (p *Pops) Add(o *command.Op) Placement {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case !p.opened:
		return Closed
	case o.Wait.Canceled:
		p.removeLocked(o)
		return TimeOver
	case o.Wait.Position == command.Idle:
		for _, key := range o.PopKeys {
			queue := p.queues[key]
			if queue == nil {
				queue = &popQueue{key: key}
				p.queues[key] = queue
			}
			i := sort.Search(len(queue.ops), func(i int) bool { return queue.ops[i].Since.After(o.Since) })
			queue.ops = slices.Insert(queue.ops, i, o)
		}
		o.Wait.Timer = time.AfterFunc(time.Until(o.WaitUntil), func() { p.timeOut(o) })
		p.arrived = append(p.arrived, o)
		p.size.Add(1)
		p.pending.Add(1)
	}
	o.Wait.Position = command.InQueue
	for _, key := range o.PopKeys {
		p.readyLocked(p.queues[key])
	}
	return Waiting
}

func (p *Pops) readyLocked(queue *popQueue) {
	if !queue.ready {
		queue.ready = true
		p.ready = append(p.ready, queue)
	}
	p.pending.CompareAndSwap(0, 1)
}

func (p *Pops) removeLocked(o *command.Op) {
	if o.Wait.Position == command.Idle {
		return
	}
	for _, key := range o.PopKeys {
		queue := p.queues[key]
		i := slices.Index(queue.ops, o)
		queue.ops = slices.Delete(queue.ops, i, i+1)
		if len(queue.ops) == 0 {
			delete(p.queues, key)
		} else if o.Wait.Position == command.InEntry {
			p.readyLocked(queue)
			p.Signal()
		}
	}
	o.Wait.Position = command.Idle
	o.Wait.Timer.Stop()
	p.size.Add(-1)
}

// Settle handles the result of a proposed blocking pop. If its keys had no elements and one had the wrong type, a new pop gets the
// WRONGTYPE error, while one that was already blocked keeps waiting.
func (p *Pops) Settle(o *command.Op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if o.Disposition() == command.FoundNothing && o.Reply.Stream != nil && !o.Wait.Blocked && time.Since(o.Since) <= newPopAge {
		o.Reply.Parked = false
	}
	if o.Disposition() == command.FoundNothing {
		o.Wait.Blocked = true
	} else {
		p.removeLocked(o)
	}
}

// Remove removes from the wait queues a blocking pop that was proposed and has its outcome.
func (p *Pops) Remove(o *command.Op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.removeLocked(o)
}

// timeOut marks a blocking pop as timed out. The batcher later decides whether to end it, because a pop must not time out while one of its
// keys has elements.
func (p *Pops) timeOut(o *command.Op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.overdue = append(p.overdue, o)
	p.pending.CompareAndSwap(0, 1)
	p.Signal()
}

// Cancel ends a blocking pop's wait. If it has been proposed, its log entry decides the outcome.
func (p *Pops) Cancel(o *command.Op) {
	p.mu.Lock()
	o.Wait.Canceled = true
	waits := o.Wait.Position == command.InQueue
	if waits {
		p.removeLocked(o)
	}
	p.mu.Unlock()
	if waits {
		p.Empty(o)
	}
}

// Wake marks the blocking pops on the keys that a log entry has changed, so that the batcher checks whether they can be served.
func (p *Pops) Wake(names []string) {
	if p.size.Load() == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, name := range names {
		for _, sorted := range [...]bool{false, true} {
			if queue := p.queues[proto.PopKey{Name: name, Sorted: sorted}]; queue != nil {
				p.readyLocked(queue)
				p.Signal()
			}
		}
	}
}

// WakeAll is Wake for all keys.
func (p *Pops) WakeAll() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, queue := range p.queues {
		p.readyLocked(queue)
		p.Signal()
	}
}

// Resume is Wake for the keys whose pops have waited for a ping.
func (p *Pops) Resume() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, queue := range p.paused {
		queue.paused = false
		p.readyLocked(queue)
		p.Signal()
	}
	p.paused = nil
}

// Take appends the blocking pops that the applied state can serve to woken, and ends those that have timed out.
func (p *Pops) Take(woken []*command.Op) ([]*command.Op, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	ready, arrived, overdue := p.ready, p.arrived, p.overdue
	p.ready, p.arrived, p.overdue = nil, nil, nil
	p.pending.Store(0)
	for _, queue := range ready {
		queue.ready = false
		if len(queue.ops) == 0 {
			continue
		}
		n, err := p.lengthUnlocking(queue.key)
		if err != nil {
			return woken, err
		}
		queue.wrongType, queue.old = n < 0, min(queue.old, n)
		woken = p.takeLocked(queue, n, true, woken)
	}
	for _, o := range arrived {
		wrongType := func(key proto.PopKey) bool { return p.queues[key].wrongType }
		if o.Wait.Position != command.InQueue {
			continue
		}
		if !slices.ContainsFunc(o.PopKeys, wrongType) || time.Since(o.Since) > newPopAge {
			o.Wait.Blocked = true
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
func (p *Pops) lengthUnlocking(key proto.PopKey) (int, error) {
	p.mu.Unlock()
	defer p.mu.Lock()
	return p.Length(key)
}

// expireLocked ends a timed-out blocking pop if its keys are empty or its node is silent. Otherwise the pop is about to be served or its keys are about to
// change, so it is checked again when the batcher next collects pops.
func (p *Pops) expireLocked(o *command.Op) error {
	empty := true
	for i := 0; empty && i < len(o.PopKeys) && o.Wait.Position == command.InQueue; i++ {
		n, err := p.lengthUnlocking(o.PopKeys[i])
		if err != nil {
			return err
		}
		empty = n <= 0
	}
	switch {
	case o.Wait.Position == command.Idle:
	case o.Wait.Position == command.InQueue && (empty || p.Liveness.check(o.Node, time.Time{}) == skip):
		p.removeLocked(o)
		p.mu.Unlock()
		p.Empty(o)
		p.mu.Lock()
	default:
		p.overdue = append(p.overdue, o)
	}
	return nil
}

// TakeForPushes appends to woken the blocking pops that can be served, in the same log entry, by the commands in ops that add elements to
// their keys.
func (p *Pops) TakeForPushes(ops, woken []*command.Op) []*command.Op {
	if p.size.Load() == 0 {
		return woken
	}
	for _, o := range ops {
		proto.Pushes(o.Bytes, func(key proto.PopKey, elements int) {
			p.mu.Lock()
			defer p.mu.Unlock()
			if queue := p.queues[key]; queue != nil {
				woken = p.takeLocked(queue, elements, false, woken)
			}
		})
	}
	return woken
}

// takeLocked appends the first n waiting pops of a queue to woken. To keep their order, it stops at a pop that was proposed in an earlier
// log entry and has no result yet, or whose node has yet to answer. applied is false for elements of the entry that is being built.
func (p *Pops) takeLocked(queue *popQueue, n int, applied bool, woken []*command.Op) []*command.Op {
	for _, o := range queue.ops {
		if n <= 0 || o.Wait.Position == command.InEntry && o.Wait.Entry != p.entry {
			break
		}
		if o.Wait.Position == command.InEntry {
			continue
		}
		var since time.Time
		if applied {
			if queue.old <= 0 {
				queue.old, queue.seen = n, time.Now()
			}
			since = queue.seen
		}
		switch v := p.verdictLocked(queue, o, since); {
		case v == skip:
		case v == await:
			return woken
		case p.attachLocked(o):
			woken = append(woken, o)
			n--
			queue.old--
		default:
			p.readyLocked(queue)
			return woken
		}
	}
	return woken
}

// verdictLocked is Liveness.check for a pop. One that has only just arrived is its node's answer.
func (p *Pops) verdictLocked(queue *popQueue, o *command.Op, since time.Time) verdict {
	if !o.Wait.Blocked {
		return serve
	}
	v := p.Liveness.check(o.Node, since)
	if v != serve && !since.IsZero() && !queue.paused {
		queue.paused, p.paused = true, append(p.paused, queue)
	}
	return v
}

// attachLocked adds a blocking pop to the log entry that is being built, if it fits.
func (p *Pops) attachLocked(o *command.Op) bool {
	if p.used+len(o.Bytes) > command.PopBytesMax {
		p.pending.CompareAndSwap(0, 1)
		return false
	}
	p.used += len(o.Bytes)
	o.Wait.Position, o.Wait.Entry = command.InEntry, p.entry
	return true
}

// EndEntry is called when the log entry being built takes no more blocking pops.
func (p *Pops) EndEntry() {
	p.entry++
	p.used = 0
}

// Open lets pops wait.
func (p *Pops) Open() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.opened {
		p.opened, p.queues = true, map[proto.PopKey]*popQueue{}
	}
}

// Close empties the wait queues and returns the blocking pops that were waiting. Pops that are already in a log entry get their outcome
// from that entry.
func (p *Pops) Close() (out []*command.Op) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, queue := range p.queues {
		for _, o := range queue.ops {
			if o.Wait.Position == command.InQueue {
				out = append(out, o)
			}
			o.Wait.Position = command.Idle
			o.Wait.Timer.Stop()
		}
		queue.ops = nil
	}
	p.opened, p.queues, p.ready, p.paused, p.arrived, p.overdue = false, nil, nil, nil, nil, nil
	p.size.Store(0)
	p.pending.Store(0)
	return out
}
