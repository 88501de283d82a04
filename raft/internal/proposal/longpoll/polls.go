package longpoll

import (
	"container/heap"
	"slices"
	"sort"
	"sync"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// Polls holds the long polls: receives that found nothing and wait in the leader's memory. No wake-up is lost (R8), because:
//
//  1. A receive is parked only in the step that found nothing for it: inside engine.Park, under the lock that Apply takes, or on the
//     apply goroutine before the next apply.
//  2. Every apply reports the groups that it made deliverable. The apply goroutine marks them ready before the next apply, and after
//     parking this entry's receives, because a publish may follow a receive in the same entry.
//  3. For messages that become deliverable by time alone, each group's earliest due time is kept here, and refreshed whenever a command
//     touches the group.
//  4. A group's ready mark is cleared before the engine is asked whether it has a message, so that an apply in between sets it again.
//
// A woken receive is attached to an entry, after the publish or acknowledgement that woke it, or by itself. If it finds nothing after all, it returns to
// its place in the queue, which is ordered by the start of the wait. A receive for several groups is in each group's queue, and leaves
// them all together.
//
// The engine is asked only about the head of a queue. Receives with different concurrency limits therefore have separate queues, so
// that one that is blocked by its limit does not hold back the others.
type Polls struct {
	// signal wakes the batcher, the only goroutine that adds waiting receives to log entries.
	signal func()

	// Expired is called, without mu held, when a long poll times out or is withdrawn.
	Expired func(o *command.Op)
	// Deleted is called with the receives that waited for a topic when it was deleted.
	Deleted func(ops []*command.Op)
	// Sealed reports whether a topic has a seal.
	Sealed func(topic string) bool
	// Held reports whether the long polls of a topic are held back while a script runs. Their queues stay marked as ready, so they are
	// served afterwards.
	Held func(topic string) bool
	// Liveness decides whether a long poll from another node may get a message's last delivery.
	Liveness *Liveness

	// heads and probe are TakeForSettle's buffers.
	heads []*command.Op
	probe proto.Receive

	mu     sync.Mutex
	closed bool
	groups map[proto.GroupRef][]*waitQueue
	topics map[string][]*waitQueue
	ready  []*waitQueue
	// paused lists the queues that wait for the end of a ping.
	paused []*waitQueue
	// stale lists the wait queues for which the time at which the next message becomes deliverable must be read again from the engine. dues
	// is a heap of the queues that have such a time.
	stale []*waitQueue
	dues  dues
	size  int
}

// waitQueue is the queue of one group's long polls that have the same concurrency limit (proto.Receive.Bound).
type waitQueue struct {
	ref   proto.GroupRef
	bound int
	// ops holds the long polls, sorted by the start of each wait.
	ops      []*command.Op
	isReady  bool
	isStale  bool
	isPaused bool
	// seen is when the group was found to have a message that no poll has been given yet, or zero.
	seen time.Time
	// due is the cluster time at which a message next becomes deliverable, or 0 for never. at is the queue's index in the dues heap, or
	// -1.
	due int64
	at  int
	// notBefore is a lower bound on the queue's next wake-up time. It prevents a busy loop when a wake-up finds no message.
	notBefore int64
}

// dues is a min-heap of wait queues by due time, so that each step of the batcher checks only the first of possibly thousands.
type dues []*waitQueue

// Len, Less, Swap, Push and Pop implement heap.Interface.
func (d dues) Len() int           { return len(d) }
func (d dues) Less(i, j int) bool { return d[i].due < d[j].due }
func (d dues) Swap(i, j int)      { d[i], d[j] = d[j], d[i]; d[i].at, d[j].at = i, j }
func (d *dues) Push(x any) {
	w := x.(*waitQueue)
	w.at = len(*d)
	*d = append(*d, w)
}
func (d *dues) Pop() any {
	n := len(*d) - 1
	w := (*d)[n]
	(*d)[n] = nil
	*d = (*d)[:n]
	w.at = -1
	return w
}

// setDueLocked sets w's due time, 0 for never, and updates the heap.
func (l *Polls) setDueLocked(w *waitQueue, due int64) {
	w.due = due
	switch {
	case due == 0 && w.at >= 0:
		heap.Remove(&l.dues, w.at)
	case due == 0:
	case w.at >= 0:
		heap.Fix(&l.dues, w.at)
	default:
		heap.Push(&l.dues, w)
	}
}

// AttachedBytesMax limits the total size of the long polls that are added to one log entry because of its publishes and acknowledgements.
const AttachedBytesMax = 64 << 10

// WakeBatch is how many of a group's long polls are proposed together when an unknown number of messages becomes deliverable, as when
// leases expire. If all of them get messages, the next polls follow.
const WakeBatch = 16

// dueRetryMs is the delay, in milliseconds, before a group's long polls are woken again after a timed wake-up delivered nothing, as when
// the group is at its concurrency limit.
const dueRetryMs = 20

// NewPolls returns closed queues. signal wakes the batcher.
func NewPolls(signal func()) *Polls {
	never := func(string) bool { return false }
	return &Polls{signal: signal, Expired: func(*command.Op) {}, Deleted: func([]*command.Op) {}, Sealed: never, Held: never, closed: true,
		groups: make(map[proto.GroupRef][]*waitQueue), topics: make(map[string][]*waitQueue)}
}

// Placement is the result of an attempt to add a long poll or blocking pop to a wait queue.
type Placement uint8

const (
	Waiting Placement = iota
	// TimeOver: the wait has already timed out or was cancelled.
	TimeOver
	// Closed: the node does not lead any more.
	Closed
)

// Add puts long poll o in its groups' wait queues, unless its wait has ended or the node no longer leads.
func (l *Polls) Add(o *command.Op) Placement {
	l.mu.Lock()
	defer l.mu.Unlock()
	o.Wait.Position = command.Idle
	if l.closed {
		return Closed
	}
	if o.Wait.Canceled || o.Dropped.Load() {
		return TimeOver
	}
	if o.Wait.Timer == nil {
		o.Wait.Timer = time.AfterFunc(time.Until(o.WaitUntil), func() { l.Expire(o) })
	}
	for _, ref := range o.Groups {
		w := l.queueLocked(ref, o)
		if w == nil {
			w = &waitQueue{ref: ref, bound: o.Receive.Bound(), at: -1}
			l.groups[ref] = append(l.groups[ref], w)
			l.topics[ref.Topic] = append(l.topics[ref.Topic], w)
		}
		i := sort.Search(len(w.ops), func(i int) bool { return w.ops[i].Since.After(o.Since) })
		w.ops = slices.Insert(w.ops, i, o)
		l.staleLocked(w)
	}
	o.Wait.Position = command.InQueue
	l.size++
	return Waiting
}

// queueLocked returns the group's wait queue for o's concurrency limit, or nil if there is none.
func (l *Polls) queueLocked(ref proto.GroupRef, o *command.Op) *waitQueue {
	for _, w := range l.groups[ref] {
		if w.bound == o.Receive.Bound() {
			return w
		}
	}
	return nil
}

// Done ends the wait of a long poll that has its result.
func (l *Polls) Done(o *command.Op) {
	l.mu.Lock()
	defer l.mu.Unlock()
	o.Wait.Position = command.Idle
	if o.Wait.Timer != nil {
		o.Wait.Timer.Stop()
	}
}

// Expire ends the wait of long poll o, because it timed out or was cancelled. If the poll is already in a log entry, it is only marked as
// expired, and the entry decides its outcome.
func (l *Polls) Expire(o *command.Op) {
	l.mu.Lock()
	o.Wait.Canceled = true
	if o.Wait.Timer != nil {
		o.Wait.Timer.Stop()
	}
	out := o.Wait.Position == command.InQueue
	if out {
		l.leaveLocked(o, nil)
		l.size--
		o.Wait.Position = command.Idle
	}
	l.mu.Unlock()
	if out {
		l.Expired(o)
	}
}

// leaveLocked removes long poll o from all its wait queues, except the queue but.
func (l *Polls) leaveLocked(o *command.Op, but *waitQueue) {
	for _, ref := range o.Groups {
		w := l.queueLocked(ref, o)
		if w == nil || w == but {
			continue
		}
		if i := slices.Index(w.ops, o); i >= 0 {
			w.ops = slices.Delete(w.ops, i, i+1)
			l.removedLocked(w)
		}
	}
}

// removedLocked deletes the queue w if it is empty.
func (l *Polls) removedLocked(w *waitQueue) {
	if len(w.ops) > 0 {
		return
	}
	l.setDueLocked(w, 0)
	without(l.groups, w.ref, w)
	without(l.topics, w.ref.Topic, w)
}

// without removes the wait queue w from the list that lists holds under key.
func without[K comparable](lists map[K][]*waitQueue, key K, w *waitQueue) {
	if rest := slices.DeleteFunc(lists[key], func(x *waitQueue) bool { return x == w }); len(rest) > 0 {
		lists[key] = rest
	} else {
		delete(lists, key)
	}
}

// Wake marks a group's long polls to be checked again, because the group may now have a deliverable message.
func (l *Polls) Wake(ref proto.GroupRef) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.groups[ref] {
		l.readyLocked(w)
		l.signal()
	}
}

func (l *Polls) readyLocked(w *waitQueue) {
	if !w.isReady {
		w.isReady = true
		l.ready = append(l.ready, w)
	}
}

// Waits reports whether a group has waiting long polls.
func (l *Polls) Waits(ref proto.GroupRef) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.groups[ref]) > 0
}

// Touch records that the time at which a group's next message becomes deliverable must be read again from the engine.
func (l *Polls) Touch(ref proto.GroupRef) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.groups[ref] {
		l.staleLocked(w)
	}
}

func (l *Polls) staleLocked(w *waitQueue) {
	if !w.isStale {
		w.isStale = true
		l.stale = append(l.stale, w)
		l.signal()
	}
}

// TakeForPublish appends to woken the long polls that a publish of the given number of messages to topic can serve in the same entry. It takes
// as many from each queue as could get a message, within budget bytes, and returns the remaining budget.
func (l *Polls) TakeForPublish(topic string, messages, budget int, woken []*command.Op) ([]*command.Op, int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	queues := l.topics[topic]
	for _, w := range slices.Backward(queues) { // backwards, because takeLocked may remove the queue
		served := 0
		woken = l.takeLocked(w, woken, func(o *command.Op) (v verdict) {
			if served >= messages || len(o.Bytes) > budget {
				return await
			}
			if !o.LastOnly || !w.seen.IsZero() { // otherwise the poll gets only new messages, which have further deliveries
				v = l.Liveness.check(o.Node, time.Time{})
			}
			if v == serve {
				served, budget = served+max(1, o.BatchSize), budget-len(o.Bytes)
			}
			return v
		})
	}
	return woken, budget
}

// TakeForSettle appends to woken the first long poll of each of a group's queues that waits at a limit of messages in flight. It can then
// lease what an acknowledgement or release frees, in the same entry. It leaves to the wake-up the polls that exceed budget bytes, those that
// need a liveness check, and those that would create the topic if the entry also deletes it. It returns the remaining budget.
func (l *Polls) TakeForSettle(eng Engine, topic, group string, now proto.Stamp, budget int, woken []*command.Op) ([]*command.Op, int, error) {
	l.mu.Lock()
	l.heads = l.heads[:0]
	for _, w := range l.topics[topic] {
		if head := w.ops[0]; w.ref.Group == group && head.Receive.Existing && head.Node == "" && len(l.heads) < WakeBatch {
			l.heads = append(l.heads, head)
		}
	}
	l.mu.Unlock()
	defer clear(l.heads)
	for _, head := range l.heads {
		if len(head.Bytes) > budget {
			continue
		}
		l.probe = *head.Receive
		l.probe.Park = false // such a receive cannot wait at a limit
		idle, err := eng.Park(&l.probe, now, nil)
		if err != nil {
			return woken, budget, err
		}
		if idle || l.Held(topic) {
			continue
		}
		budget -= len(head.Bytes)
		l.mu.Lock()
		if w := l.queueLocked(head.Groups[0], head); w != nil {
			woken = l.takeLocked(w, woken, func(o *command.Op) verdict {
				if o == head {
					return serve
				}
				return await
			})
		}
		l.mu.Unlock()
	}
	return woken, budget, nil
}

// takeBatchLocked moves up to WakeBatch long polls of a group that has a message to woken.
func (l *Polls) takeBatchLocked(w *waitQueue, woken []*command.Op) []*command.Op {
	if w.seen.IsZero() {
		w.seen = time.Now()
	}
	n := 0
	woken = l.takeLocked(w, woken, func(o *command.Op) verdict {
		if n == WakeBatch {
			return await
		}
		v := l.Liveness.check(o.Node, w.seen)
		if v == serve {
			n++
		} else if !w.isPaused {
			w.isPaused, l.paused = true, append(l.paused, w)
		}
		return v
	})
	if n > 0 {
		w.seen = time.Time{}
	}
	return woken
}

// takeLocked moves the long polls that decide serves from wait queue w to woken, up to the first that must wait.
func (l *Polls) takeLocked(w *waitQueue, woken []*command.Op, decide func(*command.Op) verdict) []*command.Op {
	skipped, n := 0, 0
	for _, o := range w.ops {
		v := decide(o)
		if v == await {
			break
		}
		if v == skip {
			w.ops[skipped] = o
			skipped++
			continue
		}
		o.Wait.Position = command.InEntry
		if len(o.Groups) > 1 {
			l.leaveLocked(o, w)
		}
		woken = append(woken, o)
		n++
	}
	if n > 0 {
		w.ops = slices.Delete(w.ops, skipped, skipped+n)
		l.size -= n
		l.removedLocked(w)
	}
	return woken
}

// Resume is Wake for the groups whose long polls have waited for a ping.
func (l *Polls) Resume() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.paused {
		w.isPaused = false
		l.readyLocked(w)
		l.signal()
	}
	l.paused = nil
}

// Engine is the part of the engine that is needed to decide when a long poll can be served.
type Engine interface {
	Park(r *proto.Receive, now proto.Stamp, register func()) (bool, error)
	NextDue(topic, group string) (int64, bool)
	HasTopic(name string) bool
}

// TakeReady appends to woken the long polls of ready groups that have a deliverable message now.
func (l *Polls) TakeReady(eng Engine, now proto.Stamp, woken []*command.Op) ([]*command.Op, error) {
	var held []*waitQueue
	for {
		l.mu.Lock()
		if len(l.ready) == 0 {
			for _, w := range held {
				l.readyLocked(w)
			}
			l.mu.Unlock()
			return woken, nil
		}
		w := l.ready[0]
		l.ready = l.ready[1:]
		w.isReady = false // cleared before the engine is asked for a message, so that a concurrent wake-up sets it again and is not lost
		var head *command.Op
		if len(w.ops) > 0 {
			head = w.ops[0]
		}
		l.mu.Unlock()
		if head == nil {
			continue
		}
		if l.Held(w.ref.Topic) {
			held = append(held, w)
			continue
		}
		empty, err := eng.Park(head.Receive, now, func() {})
		if err != nil {
			return woken, err
		}
		if empty {
			l.mu.Lock()
			w.seen = (time.Time{})
			if len(w.ops) > 0 && w.due == 0 {
				l.staleLocked(w)
			}
			l.mu.Unlock()
			continue
		}
		// Do not propose a long poll whose topic was deleted while it waited, because a receive would create the topic again. XREADGROUP,
		// whose Bound is negative, creates no topic and is exempt. So is a receive on a sealed topic, which the engine refuses.
		if head.Receive.Bound() >= 0 && !eng.HasTopic(w.ref.Topic) && !l.Sealed(w.ref.Topic) {
			l.mu.Lock()
			ops := l.takeLocked(w, nil, func(*command.Op) verdict { return serve })
			l.mu.Unlock()
			for _, o := range ops {
				l.Done(o)
			}
			l.Deleted(ops)
			continue
		}
		l.mu.Lock()
		w.notBefore = 0 // the wake-up found a message; a rate-limited group may have its next one within a millisecond
		woken = l.takeBatchLocked(w, woken)
		l.mu.Unlock()
	}
}

// Refresh rereads, where needed, the time at which each group's next message becomes deliverable, and wakes the groups for which it has
// come. It returns the earliest such time in the future, or 0 for none.
func (l *Polls) Refresh(eng Engine, now int64) int64 {
	for {
		l.mu.Lock()
		if len(l.stale) == 0 {
			break
		}
		w := l.stale[0]
		l.stale = l.stale[1:]
		w.isStale = false
		present := len(w.ops) > 0
		l.mu.Unlock()
		if !present {
			continue
		}
		due, ok := eng.NextDue(w.ref.Topic, w.ref.Group)
		l.mu.Lock()
		switch {
		case len(w.ops) == 0: // nobody waits any more
		case ok:
			l.setDueLocked(w, max(due, w.notBefore, 1))
		default:
			l.setDueLocked(w, 0)
		}
		l.mu.Unlock()
	}
	defer l.mu.Unlock()
	for len(l.dues) > 0 {
		w := l.dues[0]
		if w.due > now {
			return w.due
		}
		// Clear the queue's wake-up time. It is read again from the engine after this wake-up, whether or not a message is delivered.
		l.setDueLocked(w, 0)
		w.notBefore = now + dueRetryMs
		l.readyLocked(w)
	}
	return 0
}

// Open lets long polls wait.
func (l *Polls) Open() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = false
}

// Close removes and returns all long polls, and rejects new ones until open.
func (l *Polls) Close() []*command.Op {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	var out []*command.Op
	for _, queues := range l.groups {
		for _, w := range queues {
			for _, o := range w.ops {
				if o.Wait.Position == command.Idle {
					continue // this long poll was already collected from another group's wait queue
				}
				o.Wait.Position = command.Idle
				if o.Wait.Timer != nil {
					o.Wait.Timer.Stop()
				}
				out = append(out, o)
			}
			w.ops, w.at = nil, -1
		}
	}
	clear(l.groups)
	clear(l.topics)
	l.ready, l.paused, l.stale, l.dues, l.size = nil, nil, nil, nil, 0
	return out
}

// Len returns the number of waiting long polls.
func (l *Polls) Len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.size
}
