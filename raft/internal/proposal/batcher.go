package proposal

import (
	"runtime"
	"slices"
	"sync"
	"time"
	"unsafe"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/proposal/command"
	"tercet.dev/tercet/raft/internal/proposal/longpoll"
	"tercet.dev/tercet/raft/internal/proposal/scripting"
	"tercet.dev/tercet/raft/internal/tasks"
)

// entriesInFlight is the maximum number of log entries that are proposed but not yet applied. Below it, commands are proposed as soon as
// there are enough for an entry. At the limit they accumulate for the next entry. Batches therefore form under load, and a lone publisher
// never waits.
const entriesInFlight = 3

// smallRecently is the number of log entries after the last ordinary command during which the parts of large messages are proposed one at a
// time, so that the next ordinary command waits behind at most one part.
const smallRecently = 16

// While there is other traffic, each upload part is followed by a pause of partPauseFactor times its duration, because parts load every
// node's disk and CPU. The pause is capped at partPauseMax, so that one disk stall does not hold uploads up.
const (
	partPauseFactor = 8
	partPauseMax    = 100 * time.Millisecond
)

// Callers that just got a response usually send their next command at once. If the last entry in flight had at least lingerOpsMin commands,
// the next entry therefore waits for three quarters of those callers, for up to twice that entry's latency and at most lingerMax. If they
// do not return, the wait is skipped for a growing number of entries, up to lingerBackoffMax. On a slow disk (see pace), it waits longer and
// for nearly all of them. It waits for all of up to lingerPublishersMax publishers, since one that is left behind needs a commit of its own.
//
// Two or three publishes often share an entry by chance, and waiting for more would only delay the next. Consumers work in a loop of receive
// and acknowledge, so lingerConsumersMin of their commands are enough. Woken long polls do not count, since their consumers have no backlog.
const (
	lingerOpsMin        = 4
	lingerPublishersMax = 32
	lingerConsumersMin  = 2
	lingerMax           = 5 * time.Millisecond
	lingerBackoffMax    = 63
)

// gatherRounds is the maximum number of times that the batcher yields to other goroutines, so that they can add commands, before it builds
// a log entry.
const gatherRounds = 16

// pressurePoll is how often the batcher rechecks a log that has too much unsynced data.
const pressurePoll = 2 * time.Millisecond

// batcherEnv holds the batcher's dependencies as functions, so that it can be tested without a node.
type batcherEnv struct {
	// stamp returns the timestamps for an entry, and level the replicated feature level.
	stamp func() proto.Stamp
	level func() uint32
	// propose hands an entry to raft.
	propose func(entry []byte)
	// pressed reports whether the log has too much unsynced data.
	pressed func() bool
	// syncTime, if set, returns the log's sync time.
	syncTime func() time.Duration
	// refuse returns the error with which a command must be rejected now, or nil if it may be proposed.
	refuse func(kind proto.Kind, w Workload, stores bool, require Require) *errs.Error
	// eng is the engine, which is asked whether a waiting long poll can be served.
	eng longpoll.Engine
	// guard, if set, replaces the reads that would delete unread entries: see Leader.settleGroupRead.
	guard integrity.ReadGuard
	// fatal stops the node.
	fatal func(error)
}

// batcher batches the commands (ops) that reach the leader into log entries. One goroutine (run) builds and proposes them. It does not wait
// for Raft's futures: Raft drops an entry only when leadership is lost or transferred, and the node then closes the batcher, which returns
// all commands in flight to their senders.
type batcher struct {
	env      batcherEnv
	polls    *longpoll.Polls
	pops     longpoll.Pops
	fence    *scripting.Fence
	preparer preparer
	bytesMax int64
	loop     tasks.Loop
	// published counts the messages per topic within takeForPublishes.
	published map[string]int

	wake  chan struct{}
	mu    sync.Mutex
	mode  Mode
	queue []*command.Op
	// head is the index of the first command in queue.
	head   int
	bytes  int64
	urgent []*command.Op
	// parts queues the parts of large messages, which have the lowest priority.
	parts []*command.Op
	// sinceSmall counts the log entries since the last command that was not a part of a large message. partYielded is set if the next such
	// part has already let one entry of other commands go first.
	sinceSmall  int
	partYielded bool
	// partFrom is the earliest time at which the next part of a large message may be proposed while there is other traffic. partDelay is
	// the time that remained until partFrom when the last log entry was built, or 0 if no part is waiting.
	partFrom  time.Time
	partDelay time.Duration
	// orders tracks, per client session, the pipelined (ordered) commands accepted since the batcher last opened.
	orders map[proto.SessionID]*sessionOrder
	// pressed caches whether the log had too much unsynced data at the last check.
	pressed bool
	idle    bool
	// last is the number of commands in the last log entry. consumerLoop is set if at least lingerConsumersMin of them were receives or
	// acknowledgements.
	last         int
	consumerLoop bool
	// overflowed is set if the last log entry had no room for all queued commands.
	overflowed bool
	pace       pace
	// While no log entry is in flight, the next one is delayed until lingerOps commands are queued or the time lingerUntil has come. After
	// such a delay times out, the next lingerBackoff entries are not delayed; lingerSkips is how many of those remain.
	lingerOps                  int
	lingerUntil                time.Time
	lingerBackoff, lingerSkips int
	// inFlight holds the proposed entries, keyed by the address of their bytes, which Raft passes to the state machine unchanged.
	inFlight map[*byte]*Batch
}

// Mode is the state of a Leader, which decides what it does with incoming commands.
type Mode uint8

const (
	// Closed: the node is not serving as leader. Commands are returned to their senders for a retry.
	Closed Mode = iota
	// Gathering: the node leads but has not yet applied an entry of its term; only its own urgent commands, such as changes of the in-sync
	// set, are proposed.
	Gathering
	// Open: commands are proposed.
	Open
	// Paused: the node is transferring leadership. Commands are returned to their senders for a retry, the leader's own urgent commands
	// wait, and nothing is proposed.
	Paused
)

// Batch is one proposed log entry with the commands in it.
type Batch struct {
	entry []byte
	ops   []*command.Op
	// part is set if ops includes a part of a large message.
	part bool
	// since is when the entry was built.
	since time.Time
}

func newBatcher(env batcherEnv, bytesMax int64) *batcher {
	c := &batcher{env: env, bytesMax: bytesMax, wake: make(chan struct{}, 1),
		published: map[string]int{}, inFlight: make(map[*byte]*Batch, entriesInFlight)}
	c.polls = longpoll.NewPolls(c.Wake)
	c.fence = scripting.NewFence(&c.mu, c)
	c.polls.Held = c.fence.HoldsConsumers
	c.pops.Signal = c.Wake
	return c
}

// Proposing, Requeue, Charge and Wake implement scripting.Queue.

func (c *batcher) Proposing() bool { return c.mode == Open }

func (c *batcher) Requeue(ops []*command.Op) { c.queue, c.head = append(ops, c.queue[c.head:]...), 0 }

func (c *batcher) Charge(bytes int) { c.bytes += int64(bytes) }

func (c *batcher) Wake() { syncutil.Signal(c.wake) }

// enqueue queues a command for the next log entry, or ends it if the batcher is closed or full or the command is out of order.
func (c *batcher) enqueue(o *command.Op) {
	c.mu.Lock()
	if c.mode == Closed || c.mode == Paused && !o.Urgent {
		c.mu.Unlock()
		o.EndAgain(false)
		return
	}
	if o.Urgent {
		c.urgent = append(c.urgent, o)
	} else {
		if o.Ordered && !c.orderLocked(o.Session).queued.accept(o) {
			c.mu.Unlock()
			o.EndAgain(false)
			return
		}
		if !o.Repeat {
			// While the disk lags, commands queue here instead of being rejected, because most disks stall briefly now and then. Only a
			// full queue rejects them.
			var err *errs.Error
			if c.bytes > 0 && c.bytes+int64(len(o.Bytes)) > c.bytesMax || len(c.queue)-c.head+len(c.parts) >= limits.SessionOpenMax {
				err = &errs.Error{Code: errs.Overloaded, Message: "the leader's queue is full", RetryAfter: time.Second}
				if c.pressed {
					err.Message = "the disk cannot keep up"
				}
			}
			if err != nil {
				if o.Ordered {
					c.orderLocked(o.Session).queued.leaveOut(o)
				}
				c.mu.Unlock()
				o.End(command.Outcome{Kind: command.Refused, Err: err})
				return
			}
		}
		// A pipelined upload part stays in the main queue, so that later commands of its pipeline cannot overtake it (R12).
		if o.Is(trait.UploadPart) && !o.Ordered {
			c.parts = append(c.parts, o)
		} else {
			c.queue = append(c.queue, o)
		}
		c.bytes += int64(len(o.Bytes))
	}
	wake := c.idle && c.enoughLocked()
	c.mu.Unlock()
	if wake {
		c.Wake()
	}
}

// addPop puts a blocking pop (such as BLPOP) in the wait queues of its keys. The pop counts as a queued command when the batcher decides
// whether to start a log entry.
func (c *batcher) addPop(o *command.Op) longpoll.Placement {
	place := c.pops.Add(o)
	c.mu.Lock()
	wake := c.enoughLocked()
	c.mu.Unlock()
	if wake {
		c.Wake()
	}
	return place
}

// enoughLocked reports whether enough commands are waiting to start a log entry. An entry costs about the same whatever its size, and the
// log writes entries sequentially. So while others are in flight, a new entry needs to be nearly full, or have twice as many
// commands as the last entry. It does not wait if the last entry was too small to linger for.
func (c *batcher) enoughLocked() bool {
	n := len(c.queue) - c.head + len(c.parts) + c.pops.Pending()
	size := c.pace.entryBytes()
	if c.overflowed { // one entry cannot serve all callers
		size = limits.EntryBytesTarget
	}
	switch {
	case len(c.urgent) > 0 || c.fence.Due() || c.mode != Open || c.bytes >= int64(size-limits.EntryBytesTarget/2):
		return true
	case len(c.inFlight) == 0:
		return n >= c.lingerOps
	}
	return !c.worthLingeringLocked(c.last) || n >= 2*c.last
}

// worthLingeringLocked reports whether the callers of the last log entry, which had n commands, are worth waiting for.
func (c *batcher) worthLingeringLocked(n int) bool { return n >= lingerOpsMin || c.consumerLoop }

// startLingerLocked sets how many commands the next log entry waits for, because the callers of the entry b are likely to send more. It is
// called when b, the last entry in flight, is applied.
func (c *batcher) startLingerLocked(b *Batch) {
	switch {
	case !c.worthLingeringLocked(len(b.ops)) || c.mode != Open:
	case c.lingerSkips > 0:
		c.lingerSkips--
	default:
		now := time.Now()
		callers := len(b.ops) * 3 / 4
		if c.pace.slow() {
			callers = len(b.ops) - len(b.ops)/16
		} else if c.consumerLoop {
			callers = max(callers, min(len(b.ops), lingerOpsMin)) // one of a few that is left behind would cost an entry of its own
		}
		callers = max(callers, min(countWith(b.ops, trait.Appends), lingerPublishersMax))
		c.lingerOps = len(c.queue) - c.head + c.pops.Pending() + callers
		c.lingerUntil = now.Add(min(2*now.Sub(b.since), c.pace.lingerMax()) + c.pace.replyDelay(b))
	}
}

// lingerLocked returns how much longer the next log entry waits for further commands from the previous entry's callers. It ends the wait
// once enough have arrived or it has timed out.
func (c *batcher) lingerLocked() time.Duration {
	if c.lingerOps == 0 {
		return 0
	}
	if c.enoughLocked() {
		c.lingerOps, c.lingerBackoff = 0, 0
		return 0
	}
	left := time.Until(c.lingerUntil)
	if left <= 0 {
		c.lingerOps = 0
		c.lingerBackoff = min(2*c.lingerBackoff+1, lingerBackoffMax)
		c.lingerSkips = c.lingerBackoff
	}
	return max(0, left)
}

func (c *batcher) isOpen() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mode == Open
}

// setMode changes the batcher's mode. Closing returns all queued, waiting and in-flight commands to their senders, which resend them to the
// next leader under the same sequence numbers.
func (c *batcher) setMode(m Mode) {
	c.mu.Lock()
	c.mode = m
	var queued, parked []*command.Op
	var flying []*Batch
	if m == Closed || m == Paused {
		queued = append(append(c.fence.Close(m == Closed), c.queue[c.head:]...), c.parts...)
		c.queue, c.head, c.parts, c.bytes = nil, 0, nil, 0
		c.orders = nil // the accepted commands go back to their senders, so the ordering state of pipelined commands starts over
		parked = append(c.polls.Close(), c.pops.Close()...)
	}
	if m == Open {
		c.polls.Open()
		c.pops.Open()
	}
	if m == Closed {
		queued = append(queued, c.urgent...)
		c.urgent = nil
		for key, b := range c.inFlight {
			flying = append(flying, b)
			delete(c.inFlight, key)
		}
	}
	c.mu.Unlock()
	pause.Point("batcher: return commands")
	for _, o := range queued {
		o.Phase.CompareAndSwap(command.Queued, command.Withdrawn)
		o.EndAgain(false)
	}
	for _, o := range parked {
		o.EndAgain(false)
	}
	for _, b := range flying {
		for _, o := range b.ops {
			o.EndAgain(true)
		}
	}
	c.Wake()
}

// take removes and returns the batch of commands for a log entry, if this node proposed the entry and still waits for it.
func (c *batcher) take(entry []byte) *Batch {
	key := unsafe.SliceData(entry)
	c.mu.Lock()
	b := c.inFlight[key]
	if b != nil {
		delete(c.inFlight, key)
		if b.part {
			// Pause the upload parts of large messages, to leave the disks and CPUs to other traffic.
			now := time.Now()
			c.partFrom = now.Add(min(partPauseFactor*now.Sub(b.since), partPauseMax))
		}
		if len(c.inFlight) == 0 {
			c.startLingerLocked(b)
			if c.mode == Paused { // the last entry before a transfer of leadership
				pause.BeginBurst()
			}
		}
	}
	wake := b != nil && c.idle
	c.mu.Unlock()
	if wake {
		c.Wake()
	}
	return b
}

// entriesPending returns the number of entries that are proposed but not yet applied. It does not grow while the batcher is paused.
func (c *batcher) entriesPending() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.inFlight)
}

// run proposes until stop is closed.
func (c *batcher) run(stop <-chan struct{}) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		c.loop.Begin()
		c.yieldToCallers()
		b, wait := c.next()
		if b != nil {
			pause.Point("batcher: propose")
			c.env.propose(b.entry)
		}
		c.loop.End()
		if b != nil {
			continue
		}
		if wait <= 0 {
			wait = time.Hour
		}
		timer.Reset(wait)
		select {
		case <-stop:
			return
		case <-c.wake:
		case <-timer.C:
		}
	}
}

// yieldToCallers yields to other goroutines for as long as they add commands. Callers that just got a response then share one entry,
// instead of the first getting its own.
func (c *batcher) yieldToCallers() {
	seen := 0
	for range gatherRounds {
		c.mu.Lock()
		n := len(c.queue) - c.head + c.pops.Pending()
		full := c.mode != Open || len(c.inFlight) >= entriesInFlight
		c.mu.Unlock()
		if full || n == seen {
			return
		}
		seen = n
		runtime.Gosched()
	}
}

// next builds the next log entry. If there is nothing to propose, it returns nil and how long the batcher should sleep; 0 means until it is
// woken.
func (c *batcher) next() (*Batch, time.Duration) {
	var stamp proto.Stamp
	var woken []*command.Op
	var wait time.Duration
	c.mu.Lock()
	if c.mode == Open && len(c.inFlight) < entriesInFlight {
		c.mu.Unlock()
		// The mutex c.mu is not held here, because checking the long polls calls the engine, whose lock is held for a whole apply.
		pressed := c.env.pressed()
		c.setPressed(pressed)
		if !pressed && c.polls.Len() > 0 {
			stamp = c.env.stamp()
			if due := c.polls.Refresh(c.env.eng, stamp.Cluster); due > 0 {
				wait = max(time.Duration(due-stamp.Cluster)*time.Millisecond, time.Millisecond)
			}
			var err error
			if woken, err = c.polls.TakeReady(c.env.eng, stamp, nil); err != nil {
				c.env.fatal(err)
				return nil, 0
			}
		}
		c.mu.Lock()
	}
	if company := c.lingerLocked(); company > 0 && (wait <= 0 || company < wait) {
		wait = company
	}
	receives := len(woken)
	if c.pops.Pending() > 0 && c.mode == Open && !c.pressed && len(c.inFlight) < entriesInFlight && (receives > 0 || c.enoughLocked()) && c.fence.BeginPops() {
		c.mu.Unlock()
		var err error
		if woken, err = c.pops.Take(woken); err != nil {
			c.env.fatal(err)
			return nil, 0
		}
		c.mu.Lock()
		c.fence.EndPops()
	}
	ops := c.gatherLocked(len(woken) > 0)
	c.last += len(woken) - receives
	resting := c.partDelay
	c.mu.Unlock()
	if len(ops) == 0 && len(woken) == 0 {
		if c.isPressed() {
			wait = pressurePoll
		}
		if resting > 0 && (wait <= 0 || resting < wait) {
			wait = resting
		}
		return nil, wait
	}
	pause.Point("batcher: build")
	b := c.build(ops, woken)
	if b == nil {
		c.fence.EntryDone()
	}
	return b, 0
}

func (c *batcher) setPressed(p bool) {
	c.mu.Lock()
	c.pressed = p
	c.mu.Unlock()
}

func (c *batcher) isPressed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pressed
}

// gatherLocked takes the queued commands that go into the next log entry.
func (c *batcher) gatherLocked(hasWoken bool) []*command.Op {
	c.idle, c.partDelay = true, 0
	if c.mode == Closed || c.mode == Paused || len(c.inFlight) >= entriesInFlight || !hasWoken && !c.enoughLocked() {
		return nil
	}
	ops := c.urgent
	c.urgent = nil
	if c.mode == Open && !c.pressed {
		if c.env.syncTime != nil {
			c.pace = pace(c.env.syncTime())
		}
		var size entrySize
		ops, size.otherBytes = c.fence.TakeEffects(ops)
		small := size.otherBytes > 0
		for c.head < len(c.queue) {
			o := c.queue[c.head]
			grown := size
			c.overflowed = !grown.add(o, c.pace)
			if c.overflowed {
				break
			}
			c.queue[c.head] = nil
			c.head++
			if c.fence.Hold(o) {
				continue
			}
			size = grown
			ops = append(ops, o)
			small = small || !o.Is(trait.UploadStep)
			c.bytes -= int64(len(o.Bytes))
		}
		switch {
		case c.head == len(c.queue):
			c.queue, c.head = c.queue[:0], 0
		case c.head > 1024 && c.head > len(c.queue)/2:
			n := copy(c.queue, c.queue[c.head:])
			clear(c.queue[n:])
			c.queue, c.head = c.queue[:n], 0
		}
		if small {
			c.sinceSmall = 0
		}
		ops = c.partLocked(ops)
		if len(ops) > 0 && !small {
			c.sinceSmall++
		}
	}
	if len(ops) > 0 || hasWoken {
		c.idle = false
		c.last, c.consumerLoop = len(ops), countWith(ops, trait.ConsumerLoop) >= lingerConsumersMin
		ops = c.fence.Mark(ops)
	}
	return ops
}

// countWith counts the commands in ops that have a trait.
func countWith(ops []*command.Op, t trait.Set) (n int) {
	for _, o := range ops {
		if o.Is(t) {
			n++
		}
	}
	return n
}

// partLocked adds at most one part of a large message to the next log entry; two would exceed the entry's target size. A part delays the
// small publishes behind it on the disk. So while there is such traffic, only one part is in flight at a time, each part lets one entry of
// other commands go first, and a pause follows it.
func (c *batcher) partLocked(ops []*command.Op) []*command.Op {
	if len(c.parts) == 0 {
		return ops
	}
	if c.sinceSmall < smallRecently {
		c.partDelay = max(0, time.Until(c.partFrom))
		if c.partDelay > 0 {
			return ops
		}
		for _, b := range c.inFlight {
			if b.part {
				return ops
			}
		}
		c.partYielded = len(ops) > 0 && !c.partYielded
		if c.partYielded {
			return ops
		}
	}
	o := c.parts[0]
	c.parts = slices.Delete(c.parts, 0, 1)
	c.bytes -= int64(len(o.Bytes))
	return append(ops, o)
}

// guarded returns the form in which a command is logged.
func (c *batcher) guarded(o *command.Op) []byte {
	if c.env.guard != nil {
		if cmd := withAck(c.env.guard, &o.Request); cmd != nil {
			return cmd
		}
	}
	return o.Bytes
}

// build encodes a log entry and registers it as in flight. It returns nil if no command is left to propose.
func (c *batcher) build(ops, woken []*command.Op) *Batch {
	kept := ops[:0]
	size, part := 0, false
	c.preparer.beginEntry()
	keep := func(o *command.Op) bool {
		if held := c.preparer.hold(o); held {
			return false
		}
		// From here on the command counts as proposed, unless its sender has already withdrawn it.
		if o.Phase.Load() == command.Proposed || o.Phase.CompareAndSwap(command.Queued, command.Proposed) {
			kept = append(kept, o)
			size += len(o.Bytes) + o.Tag.Size() + proto.EntryOverhead
			part = part || o.Is(trait.UploadPart)
			return true
		}
		if o.PopKeys != nil {
			c.pops.Remove(o)
		}
		o.EndAgain(false)
		return false
	}
	for _, o := range ops {
		// A retried command must not be rejected as having had no effect, because an earlier leader may have proposed it. The exception is
		// a command above the cluster's feature level: no leader proposes one, since it would stop the nodes of an older release.
		if err := c.env.refuse(o.LoggedKind(), o, o.Stores, o.Require); err != nil && (!o.Repeat || err.Code == errs.Unsupported) {
			if o.Phase.CompareAndSwap(command.Queued, command.Withdrawn) {
				c.leaveOut(o)
				o.End(command.Outcome{Kind: command.Refused, Err: err})
			} else {
				o.EndAgain(false)
			}
			continue
		}
		if o.Ordered && !c.stillInOrder(o) {
			o.Phase.CompareAndSwap(command.Queued, command.Withdrawn)
			o.EndAgain(false)
			continue
		}
		keep(o)
	}
	if c.polls.Len() > 0 {
		var err error
		if woken, err = c.takePolls(kept, woken); err != nil {
			c.env.fatal(err)
		}
	}
	woken = c.pops.TakeForPushes(kept, woken)
	c.pops.EndEntry()
	// Serve the longest-waiting receives and pops first, across all queues.
	slices.SortStableFunc(woken, func(a, b *command.Op) int { return a.Since.Compare(b.Since) })
	for _, o := range woken {
		keep(o)
	}
	if step := c.preparer.endEntry(); step != nil {
		keep(step)
	}
	if len(kept) == 0 {
		c.Wake() // there may be more in the queue
		return nil
	}
	// Every command carries its session's lowest outstanding sequence number. The log entry records one such value per session: the
	// highest, which is the most recent.
	type bound struct {
		session proto.SessionID
		lowest  uint64
	}
	var boundsArray [4]bound
	bounds := boundsArray[:0]
	lowest := func(o *command.Op) *uint64 {
		for i := range bounds {
			if bounds[i].session == o.Session {
				return &bounds[i].lowest
			}
		}
		bounds = append(bounds, bound{o.Session, 0})
		return &bounds[len(bounds)-1].lowest
	}
	for _, o := range kept {
		at := lowest(o)
		*at = max(*at, o.Lowest)
	}
	var eb proto.EntryBuilder
	eb.Reset(c.env.level(), c.env.stamp(), size)
	for _, o := range kept {
		eb.Tag(o.Tag)
		eb.Add(o.Session, o.Number, *lowest(o), c.guarded(o))
	}
	b := &Batch{entry: eb.Bytes(), ops: kept, part: part, since: time.Now()}
	c.mu.Lock()
	if c.mode == Closed || c.mode == Paused {
		// The leader stopped or paused proposing while this log entry was being built, so the entry is not passed to Raft.
		c.mu.Unlock()
		for _, o := range kept {
			o.EndAgain(true)
		}
		return nil
	}
	c.inFlight[unsafe.SliceData(b.entry)] = b
	c.mu.Unlock()
	return b
}
