package proposal

import (
	"runtime"
	"slices"
	"sync"
	"time"
	"unsafe"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// entriesInFlight is how many entries are proposed and not yet applied at a time. While there is room, ops are
// proposed as soon as they are worth an entry (enoughLocked); when there is none, they gather, and the next entry takes all of them.
// Batches form by themselves under load, and a single publisher never waits for company.
const entriesInFlight = 3

// smallRecently is for how many entries after the last command that belongs to no large message the parts of those go one
// at a time, so that whoever comes next waits for one part at most.
const smallRecently = 16

// After one of them parts rest so many times as long as it took, since each keeps the disk and the processors of every node busy, and
// partRestMax at most: a disk that stood still once is no reason to hold uploads up.
const (
	partRest    = 8
	partRestMax = 100 * time.Millisecond
)

// Callers that were just answered mostly come back at once. When the last entry in flight had companyMin ops or more, the next one
// waits for three quarters of its callers, for twice as long as that entry took and companyWait at most. If they stay away, the next
// companyRest entries at most do without.
const (
	companyMin  = 4
	companyWait = 5 * time.Millisecond
	companyRest = 63
)

// gatherRounds bounds how often the coalescer lets others run before it makes an entry.
const gatherRounds = 16

// pressurePoll is how often the log is looked at while it has too much that is not synced.
const pressurePoll = 2 * time.Millisecond

// coalescerEnv is what the coalescer needs of the node. Functions, so that it can be tested without one.
type coalescerEnv struct {
	// stamp returns the clocks for an entry, level the replicated feature level.
	stamp func() engine.Stamp
	level func() uint32
	// propose hands an entry to raft.
	propose func(entry []byte)
	// pressed reports that the log has more unsynced data than it should.
	pressed func() bool
	// refuse returns why an op must not be proposed now.
	refuse func(kind engine.Kind, w Workload, stores bool, require Require) *errs.Error
	// eng answers for the parking lot.
	eng parker
	// fatal stops the node.
	fatal func(error)
}

// coalescer turns the ops brought to the leader into entries. One goroutine (run) builds and proposes them. What
// raft says of an entry it gave up is not waited for: it gives entries up only when leadership is lost or handed
// on, and then the node closes the coalescer, which ends everything in flight.
type coalescer struct {
	env      coalescerEnv
	lot      *lot
	pops     pops
	fence    fence
	bytesMax int64

	wake  chan struct{}
	mu    sync.Mutex
	mode  Mode
	queue []*op
	// head is where the queue begins in its slice.
	head   int
	bytes  int64
	urgent []*op
	// parts of large messages wait here, behind everything else.
	parts []*op
	// calm counts the entries since the last one with a command that belongs to no large message; passed tells that a part
	// has let the last entry go first.
	calm   int
	passed bool
	// partFrom is when the next part may go while anybody sends small messages; resting is how long that was off when the
	// last entry was gathered, 0 if no part waits for it.
	partFrom time.Time
	resting  time.Duration
	// lanes hold, for each intake with ordered ops, what was accepted of it since this node began to serve.
	lanes map[engine.IntakeID]*lane
	// pressed is what env.pressed last said.
	pressed bool
	idle    bool
	// last is how many ops the last entry brought.
	last int
	// company is how many ops have to wait for an entry to go while none is in flight, until companyUntil. misses tells how
	// many entries do not wait after the next time in vain, alone how many still do not.
	company       int
	companyUntil  time.Time
	misses, alone int
	// inFlight holds the proposed entries by the address of their bytes, which raft hands to the state machine
	// unchanged.
	inFlight map[*byte]*Batch
}

// lane is the ordered part of one intake since the coalescer was last closed or paused. Its ops are judged when they come,
// so that what cannot go on does not wait in vain, and again when their entry is made: what was before them in the queue may
// have been refused by then, and have come again behind them.
type lane struct{ queued, proposed order }

// laneLocked returns the lane of an intake.
func (c *coalescer) laneLocked(id engine.IntakeID) *lane {
	l := c.lanes[id]
	if l == nil {
		if c.lanes == nil {
			c.lanes = make(map[engine.IntakeID]*lane)
		}
		l = &lane{queued: order{holes: make(map[uint64]struct{})}, proposed: order{holes: make(map[uint64]struct{})}}
		c.lanes[id] = l
	}
	return l
}

// order is what one place has seen of a lane.
type order struct {
	// last is the highest number that was judged behind the one before it.
	last uint64
	// floor is the lowest number whose outcome the origin awaits, as far as is known here.
	floor uint64
	// holes are the numbers from floor to last that were refused or sent back.
	holes map[uint64]struct{}
}

// accept reports whether an ordered op may go on (R12). Its origin names the one before it whose outcome it awaits. That one
// must have gone on here, and so everything before it has: if it has not come yet, or was refused or sent back, the origin may
// still bring it. Then this op goes back as well, and comes again behind it.
func (s *order) accept(o *op) bool {
	for ; s.floor < o.floor && len(s.holes) > 0; s.floor++ {
		delete(s.holes, s.floor) // its origin knows
	}
	s.floor = max(s.floor, o.floor)
	if o.number < s.floor || o.after > s.last {
		return false // too late, nobody waits for it; or too early
	}
	s.last = max(s.last, o.number)
	if _, hole := s.holes[o.after]; hole {
		s.holes[o.number] = struct{}{}
		return false
	}
	delete(s.holes, o.number)
	return true
}

// leaveOut notes that an ordered op is refused.
func (s *order) leaveOut(o *op) {
	if s.accept(o) {
		s.holes[o.number] = struct{}{}
	}
}

// leaveOut notes that an op is refused instead of proposed.
func (c *coalescer) leaveOut(o *op) {
	if !o.ordered {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.laneLocked(o.intake).proposed.leaveOut(o)
}

// stillInOrder judges an op again that is about to be proposed.
func (c *coalescer) stillInOrder(o *op) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.laneLocked(o.intake).proposed.accept(o)
}

// Mode says what the leader's side of this node does with ops.
type Mode uint8

const (
	// Closed: the node does not lead, or must not; ops are sent back to their origins.
	Closed Mode = iota
	// Gathering: the node leads but has not yet applied an entry of its term; only urgent ops are proposed.
	Gathering
	// Open: ops are proposed.
	Open
	// Paused: the node is about to hand leadership on; ops are sent back, urgent ones wait, and nothing is proposed.
	Paused
)

// Batch is one proposed entry.
type Batch struct {
	entry []byte
	ops   []*op
	// part tells that a part of a large message is among them.
	part bool
	// since is when it was built.
	since time.Time
}

func newCoalescer(env coalescerEnv, bytesMax int64) *coalescer {
	c := &coalescer{env: env, bytesMax: bytesMax, wake: make(chan struct{}, 1),
		inFlight: make(map[*byte]*Batch, entriesInFlight)}
	c.lot = newLot(c.signal)
	c.lot.held = c.holdsConsumers
	c.pops.signal = c.signal
	c.fence.progress = make(chan struct{}, 1)
	return c
}

// signal wakes run.
func (c *coalescer) signal() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// enqueue takes an op, or ends it.
func (c *coalescer) enqueue(o *op) {
	c.mu.Lock()
	if c.mode == Closed || c.mode == Paused && !o.urgent {
		c.mu.Unlock()
		o.endAgain(false)
		return
	}
	if o.urgent {
		c.urgent = append(c.urgent, o)
	} else {
		if o.ordered && !c.laneLocked(o.intake).queued.accept(o) {
			c.mu.Unlock()
			o.endAgain(false)
			return
		}
		if !o.repeat {
			// While the disk is behind, ops wait here as they do while entries are in flight: most disks stand still for
			// a moment now and then, and who waits for that is better off than who is refused.
			var err *errs.Error
			if c.bytes > 0 && c.bytes+int64(len(o.cmd)) > c.bytesMax || len(c.queue)-c.head+len(c.parts) >= limits.IntakeOpenMax {
				err = &errs.Error{Code: errs.Overloaded, Message: "the leader's queue is full", RetryAfter: time.Second}
				if c.pressed {
					err.Message = "the disk cannot keep up"
				}
			}
			if err != nil {
				if o.ordered {
					c.laneLocked(o.intake).queued.leaveOut(o)
				}
				c.mu.Unlock()
				o.end(outcome{kind: refused, err: err})
				return
			}
		}
		// An ordered part keeps its place: what comes after it in a pipeline must not go first (R12).
		if o.kind == engine.CmdUploadPart && !o.ordered {
			c.parts = append(c.parts, o)
		} else {
			c.queue = append(c.queue, o)
		}
		c.bytes += int64(len(o.cmd))
	}
	wake := c.idle && c.enoughLocked()
	c.mu.Unlock()
	if wake {
		c.signal()
	}
}

// addPop makes a blocking pop wait. It counts towards the next entry like a queued op.
func (c *coalescer) addPop(o *op) parking {
	place := c.pops.add(o)
	c.mu.Lock()
	wake := c.enoughLocked()
	c.mu.Unlock()
	if wake {
		c.signal()
	}
	return place
}

// enoughLocked reports whether what waits is worth an entry of its own. An entry costs every node about the same however much
// it holds, and the log writes one after the other anyway: so beside others it goes with half of what an entry may hold, or with twice
// as many ops as the last one had, unless those were few.
func (c *coalescer) enoughLocked() bool {
	n := len(c.queue) - c.head + len(c.parts) + int(c.pops.pending.Load())
	switch {
	case len(c.urgent) > 0 || c.fence.due() || c.mode != Open || c.bytes >= limits.EntryBytesTarget/2:
		return true
	case len(c.inFlight) == 0:
		return n >= c.company
	}
	return c.last < companyMin || n >= 2*c.last
}

// expectLocked says what the next entry waits for, now that nothing is in flight any more.
func (c *coalescer) expectLocked(b *Batch) {
	switch {
	case len(b.ops) < companyMin || c.mode != Open:
	case c.alone > 0:
		c.alone--
	default:
		now := time.Now()
		c.company = len(c.queue) - c.head + int(c.pops.pending.Load()) + len(b.ops)*3/4
		c.companyUntil = now.Add(min(2*now.Sub(b.since), companyWait))
	}
}

// companyLocked ends the wait for others once they are there, or it was in vain. It returns how long it goes on.
func (c *coalescer) companyLocked() time.Duration {
	if c.company == 0 {
		return 0
	}
	if c.enoughLocked() {
		c.company, c.misses = 0, 0
		return 0
	}
	left := time.Until(c.companyUntil)
	if left <= 0 {
		c.company = 0
		c.misses = min(2*c.misses+1, companyRest)
		c.alone = c.misses
	}
	return max(0, left)
}

// isOpen reports whether ops are being proposed.
func (c *coalescer) isOpen() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mode == Open
}

// setMode changes what happens to ops. Closing sends everything queued, parked and in flight back to the
// origins: they bring it to the next leader under the same numbers.
func (c *coalescer) setMode(m Mode) {
	c.mu.Lock()
	c.mode = m
	var queued, parked []*op
	var flying []*Batch
	if m == Closed || m == Paused {
		queued = append(append(c.fence.close(m == Closed), c.queue[c.head:]...), c.parts...)
		c.queue, c.head, c.parts, c.bytes = nil, 0, nil, 0
		c.lanes = nil // what was accepted may go back: the order begins anew
		parked = append(c.lot.close(), c.pops.close()...)
	}
	if m == Open {
		c.lot.open()
		c.pops.open()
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
	for _, o := range queued {
		o.phase.CompareAndSwap(phaseQueued, phaseWithdrawn)
		o.endAgain(false)
	}
	for _, o := range parked {
		o.endAgain(false)
	}
	for _, b := range flying {
		for _, o := range b.ops {
			o.endAgain(true)
		}
	}
	c.signal()
}

// take returns the batch whose entry this is, if this node proposed it and still waits for it.
func (c *coalescer) take(entry []byte) *Batch {
	key := unsafe.SliceData(entry)
	c.mu.Lock()
	b := c.inFlight[key]
	if b != nil {
		delete(c.inFlight, key)
		if b.part {
			// The disks and processors are for others.
			now := time.Now()
			c.partFrom = now.Add(min(partRest*now.Sub(b.since), partRestMax))
		}
		if len(c.inFlight) == 0 {
			c.expectLocked(b)
		}
	}
	wake := b != nil && c.idle
	c.mu.Unlock()
	if wake {
		c.signal()
	}
	return b
}

// flying returns how many entries are proposed and not yet applied. While the coalescer is paused there come no new ones.
func (c *coalescer) flying() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(c.inFlight)
}

// run proposes until stop is closed.
func (c *coalescer) run(stop <-chan struct{}) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		c.settleDown()
		b, wait := c.next()
		if b != nil {
			c.env.propose(b.entry)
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

// settleDown lets the callers that were just answered bring what they want next, as long as they do: one entry for
// all of them instead of one for the first and one for the rest.
func (c *coalescer) settleDown() {
	seen := 0
	for range gatherRounds {
		c.mu.Lock()
		n := len(c.queue) - c.head + int(c.pops.pending.Load())
		full := c.mode != Open || len(c.inFlight) >= entriesInFlight
		c.mu.Unlock()
		if full || n == seen {
			return
		}
		seen = n
		runtime.Gosched()
	}
}

// next builds the next entry. When there is nothing to propose it returns nil, and after how long to look
// again, 0 for when woken.
func (c *coalescer) next() (*Batch, time.Duration) {
	var stamp engine.Stamp
	var ride []*op
	var wait time.Duration
	c.mu.Lock()
	if c.mode == Open && len(c.inFlight) < entriesInFlight {
		c.mu.Unlock()
		// The lot asks the engine, whose lock is held for as long as an apply takes: not under ours.
		if pressed := c.env.pressed(); pressed {
			c.setPressed(true)
		} else {
			c.setPressed(false)
			if c.lot.len() > 0 {
				stamp = c.env.stamp()
				if due := c.lot.refresh(c.env.eng, stamp.Cluster); due > 0 {
					wait = max(time.Duration(due-stamp.Cluster)*time.Millisecond, time.Millisecond)
				}
				var err error
				if ride, err = c.lot.alone(c.env.eng, stamp, nil); err != nil {
					c.env.fatal(err)
					return nil, 0
				}
			}
		}
		c.mu.Lock()
	}
	if company := c.companyLocked(); company > 0 && (wait <= 0 || company < wait) {
		wait = company
	}
	receives := len(ride)
	if c.pops.pending.Load() > 0 && c.mode == Open && !c.pressed && len(c.inFlight) < entriesInFlight && (receives > 0 || c.enoughLocked()) && c.fence.beginPops() {
		c.mu.Unlock()
		var err error
		if ride, err = c.pops.take(ride); err != nil {
			c.env.fatal(err)
			return nil, 0
		}
		c.mu.Lock()
		c.fence.endPops()
	}
	ops := c.gatherLocked(len(ride) > 0)
	c.last += len(ride) - receives
	resting := c.resting
	c.mu.Unlock()
	if len(ops) == 0 && len(ride) == 0 {
		if c.isPressed() {
			wait = pressurePoll
		}
		if resting > 0 && (wait <= 0 || resting < wait) {
			wait = resting
		}
		return nil, wait
	}
	b := c.build(ops, ride)
	if b == nil {
		c.entryDone()
	}
	return b, 0
}

func (c *coalescer) setPressed(p bool) {
	c.mu.Lock()
	c.pressed = p
	c.mu.Unlock()
}

func (c *coalescer) isPressed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pressed
}

// gatherLocked takes what goes into the next entry.
func (c *coalescer) gatherLocked(riders bool) []*op {
	c.idle, c.resting = true, 0
	if c.mode == Closed || c.mode == Paused || len(c.inFlight) >= entriesInFlight || !riders && !c.enoughLocked() {
		return nil
	}
	ops := c.urgent
	c.urgent = nil
	if c.mode == Open && !c.pressed {
		var size int
		ops, size = c.fence.takeEffects(ops)
		small := size > 0
		for c.head < len(c.queue) {
			o := c.queue[c.head]
			n := len(o.cmd) + engine.EntryOverhead
			if size > 0 && size+n > limits.EntryBytesTarget {
				break
			}
			c.queue[c.head] = nil
			c.head++
			if c.fence.hold(o) {
				continue
			}
			size += n
			ops = append(ops, o)
			small = small || !ofLargeMessage(o.kind)
			c.bytes -= int64(len(o.cmd))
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
			c.calm = 0
		}
		if ops = c.partLocked(ops); len(ops) > 0 && !small {
			c.calm++
		}
	}
	if len(ops) > 0 || riders {
		c.idle = false
		c.last = len(ops)
		c.fence.gathered++
		ops = c.fence.mark(ops, c.env.level())
	}
	return ops
}

// ofLargeMessage reports whether a command only brings a large message on its way.
func ofLargeMessage(k engine.Kind) bool {
	return k == engine.CmdUploadOpen || k == engine.CmdUploadPart || k == engine.CmdUploadCommit || k == engine.CmdUploadAbort
}

// partLocked adds a part of a large message to what goes into the next entry; two would be more than an entry should
// have. Whoever sends small messages waits for the disk to write what is ahead of theirs: so while anybody does, one part
// is ahead at most, it lets an entry of others go first, and after it parts rest.
func (c *coalescer) partLocked(ops []*op) []*op {
	if len(c.parts) == 0 {
		return ops
	}
	if c.calm < smallRecently {
		if c.resting = max(0, time.Until(c.partFrom)); c.resting > 0 {
			return ops
		}
		for _, b := range c.inFlight {
			if b.part {
				return ops
			}
		}
		if c.passed = len(ops) > 0 && !c.passed; c.passed {
			return ops
		}
	}
	o := c.parts[0]
	c.parts = slices.Delete(c.parts, 0, 1)
	c.bytes -= int64(len(o.cmd))
	return append(ops, o)
}

// build makes the entry and enters it among those in flight. It returns nil when nothing is left to propose.
func (c *coalescer) build(ops, ride []*op) *Batch {
	kept := ops[:0]
	size, part := 0, false
	keep := func(o *op) bool {
		// From here on the op counts as proposed, unless its origin took it back before.
		if o.phase.Load() == phaseProposed || o.phase.CompareAndSwap(phaseQueued, phaseProposed) {
			kept = append(kept, o)
			size += len(o.cmd) + engine.EntryOverhead
			part = part || o.kind == engine.CmdUploadPart
			return true
		}
		if o.popKeys != nil {
			c.pops.remove(o)
		}
		o.endAgain(false)
		return false
	}
	type published struct {
		topic    []byte
		messages int
	}
	var topics []published
	for _, o := range ops {
		// A repeat may have been proposed by an earlier leader, but not if it is above the cluster's level: that would stop the
		// nodes of an older release.
		if err := c.env.refuse(o.kind, o, o.stores, o.require); err != nil && (!o.repeat || err.Code == errs.Unsupported) {
			if o.phase.CompareAndSwap(phaseQueued, phaseWithdrawn) {
				c.leaveOut(o)
				o.end(outcome{kind: refused, err: err})
			} else {
				o.endAgain(false)
			}
			continue
		}
		if o.ordered && !c.stillInOrder(o) {
			o.phase.CompareAndSwap(phaseQueued, phaseWithdrawn)
			o.endAgain(false)
			continue
		}
		if !keep(o) || o.kind != engine.CmdPublish && o.kind != engine.CmdStreamAdd {
			continue
		}
		found := false
		for i := range topics {
			if found = string(topics[i].topic) == string(o.topic); found {
				topics[i].messages += o.count
				break
			}
		}
		if !found {
			topics = append(topics, published{o.topic, o.count})
		}
	}
	if c.lot.len() > 0 {
		budget := ridersBytesMax
		for _, t := range topics {
			ride, budget = c.lot.behind(string(t.topic), t.messages, budget, ride)
		}
	}
	ride = c.pops.behind(kept, ride)
	c.pops.endEntry()
	// From whichever lines of the lot they come: who has waited longest is served first.
	slices.SortStableFunc(ride, func(a, b *op) int { return a.since.Compare(b.since) })
	for _, o := range ride {
		keep(o)
	}
	if len(kept) == 0 {
		c.signal() // there may be more in the queue
		return nil
	}
	// One lowest number for each intake, the newest that came: whatever is still awaited lies above it.
	type bound struct {
		intake engine.IntakeID
		lowest uint64
	}
	var boundsArray [4]bound
	bounds := boundsArray[:0]
	lowest := func(o *op) *uint64 {
		for i := range bounds {
			if bounds[i].intake == o.intake {
				return &bounds[i].lowest
			}
		}
		bounds = append(bounds, bound{o.intake, 0})
		return &bounds[len(bounds)-1].lowest
	}
	for _, o := range kept {
		at := lowest(o)
		*at = max(*at, o.lowest)
	}
	var eb engine.EntryBuilder
	eb.Reset(c.env.level(), c.env.stamp(), size)
	for _, o := range kept {
		eb.Add(o.intake, o.number, *lowest(o), o.cmd)
	}
	b := &Batch{entry: eb.Bytes(), ops: kept, part: part, since: time.Now()}
	c.mu.Lock()
	if c.mode == Closed || c.mode == Paused {
		// Since a moment ago: nothing was handed to raft.
		c.mu.Unlock()
		for _, o := range kept {
			o.endAgain(true)
		}
		return nil
	}
	c.inFlight[unsafe.SliceData(b.entry)] = b
	c.mu.Unlock()
	return b
}
