package proposal

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// The intake is what this process brings into the replicated log. Every command gets a number here and keeps it
// until its outcome is known, over as many leaders as that takes; the engine applies each number once and
// remembers its result until the lowest outstanding number, which travels with every entry, has passed it (R5).
//
//	Propose ──► call ──► route: this node leads      ──► coalescer
//	             ▲             another node leads    ──► forward connection
//	             │             nobody does           ──► held
//	             └── outcome: replied, refused ──► caller
//	                          again            ──► held, then the route of the moment
//	                          stillWaiting     ──► a new number, and the same again
//
// Commands that were submitted (Node.Submit) are applied in the order of their numbers. The intake sends them in that
// order and tells with each the one before it whose outcome it does not know; a leader that has not accepted that one
// sends the command back (order.accept). What may overtake on the way, a new connection beside a broken one or
// a new leader beside an old one, is so brought into order where entries are made.

// A number that stays open holds the lowest outstanding one back, and with it what the engine has to remember. So a receive
// waits under one number for parkSliceMax at most, and gets a new one within a second when heldBackMax results, messages and entries
// were given since. In between it costs the leader nothing. The numbers take turns, renewRounds a second, so that receives which
// began together do not all come back together.
const (
	parkSliceMax = 10 * time.Second
	heldBackMax  = 1 << 14
	renewRounds  = 16
)

// AgainDelay is how long an op that was sent back is held before it is tried on the same node again.
const AgainDelay = 15 * time.Millisecond

// AbandonedMax is how long the outcome of a receive that nobody waits for is awaited, so that what it may have
// leased can be released.
const AbandonedMax = 30 * time.Second

// Route is where commands go at the moment.
type Route struct {
	// Node leads; empty when nobody is known to.
	Node engine.NodeID
	Term uint64
}

// sender brings ops to the node of a route. Its methods are called without locks held and do not block.
type sender interface {
	// send takes ops. It reports false when nothing was sent.
	send(to engine.NodeID, ops []*op) bool
	// withdraw tells the node that nobody waits for the op any more.
	withdraw(to engine.NodeID, o *op)
}

// Intake numbers this process's commands and sees each to its outcome.
type Intake struct {
	// name is what the replicated state knows the intake by.
	self, name engine.NodeID
	sender     sender
	now        func() time.Time
	// release gives back what an abandoned receive was given.
	release  func(receive []byte, deliveries []engine.Delivery)
	bytesMax int64
	// busyMarks, if set, is engine.Engine.BusyMarks. marks is its last result; it belongs to Run.
	busyMarks func() uint64
	marks     uint64
	// slice is parkSliceMax, unless a test wants to see wake-ups that are lost.
	slice time.Duration
	// opening belongs to the caller of Open.
	opening struct {
		number uint64
		route  Route
		next   time.Time
	}

	mu      sync.Mutex
	id      engine.IntakeID // 0: not open yet
	route   Route
	closing *errs.Error // set once: nothing is taken any more
	// calls is a ring over the numbers lowest to next-1.
	calls        []*Call
	lowest, next uint64
	// open counts the calls without an outcome, bytes those of their commands.
	open  int
	bytes int64
	held  []*Call
	// orderedFirst and orderedLast are the ends of the list of ordered calls without an outcome, by number; orderedHeld
	// counts those of them that are held.
	orderedFirst, orderedLast *Call
	orderedHeld               int
	// outgoing are ordered calls on their way to the sender, each once; pumping while a goroutine passes them on.
	outgoing []*Call
	pumping  bool
	// numberedAt is when a number was last given out.
	numberedAt time.Time
	// given counts the results so far, and the messages, entries and KiB of values in them.
	given uint64
	// timed counts the calls with a deadline of their own.
	timed int
	// told are calls whose outcome is to be passed on once the lock is released.
	told []*Call
	// kick wakes the flusher when something is held and could be sent.
	kick chan struct{}
}

// Call is one command of this process.
type Call struct {
	number  uint64
	attempt uint32
	// given is the intake's when the call got its number.
	given uint64
	// waitUntil is when a receive gives up waiting; zero for other commands.
	waitUntil time.Time
	// stop ends the waiting when it is closed.
	stop <-chan struct{}

	// Guarded by the intake's lock.
	sentTo   engine.NodeID
	intake   engine.IntakeID
	sent     int  // times handed to a node
	proposed bool // may have been proposed
	isHeld   bool
	heldAt   time.Time
	// abandoned: the caller is gone; since when.
	abandoned time.Time
	// present is the op of the present attempt. Only when the route was this node itself does its phase
	// tell whether it was proposed.
	present *op
	isLocal bool

	// ordered calls form a list; unlinked ones have no outcome to wait for.
	ordered      bool
	isOutgoing   bool
	before, next *Call
	// deadline ends a call with a time of its own (Proposal.Timeout); zero for none.
	deadline time.Time
	// timeout is Proposal.Timeout, and extended what has been added to the deadline since.
	timeout, extended time.Duration

	// first is the op of the first attempt; it says what is asked.
	first op
	// done is told of the outcome, unless there is a function to call. reply is nil with err, and the op's with a reply.
	done   chan struct{}
	notify func(*Call)
	reply  *Reply
	err    *errs.Error
}

func newIntake(self engine.NodeID, s sender, now func() time.Time, bytesMax int64) *Intake {
	return &Intake{self: self, name: self, sender: s, now: now, bytesMax: bytesMax, slice: parkSliceMax, calls: make([]*Call, 256), lowest: 1, next: 1,
		kick: make(chan struct{}, 1), release: func([]byte, []engine.Delivery) {}}
}

// unlock releases the intake and passes on the outcomes that were found under its lock.
func (in *Intake) unlock() {
	told := in.told
	in.told = nil
	in.mu.Unlock()
	for _, c := range told {
		c.tell()
	}
}

// tellLocked gives c's caller the outcome, once.
func (in *Intake) tellLocked(c *Call, reply *Reply, err *errs.Error) {
	c.reply, c.err = reply, err
	if !c.deadline.IsZero() {
		in.timed--
	}
	in.told = append(in.told, c)
}

// tell passes the outcome on, without the intake's lock: whoever is woken may come back at once.
func (c *Call) tell() {
	if c.notify != nil {
		c.notify(c)
		return
	}
	c.done <- struct{}{} // there is room for the one outcome
}

// doneChannels holds channels without content, for calls that are waited for.
var doneChannels = sync.Pool{New: func() any { return make(chan struct{}, 1) }}

// submit takes a command without waiting for its outcome: c.notify is called with it. Ordered calls are applied in the
// order in which they were submitted.
func (in *Intake) submit(c *Call) {
	in.mu.Lock()
	defer in.unlock()
	err := in.closing
	if err == nil {
		err = in.roomLocked(len(c.first.cmd))
	}
	if err != nil {
		c.deadline = time.Time{}
		in.tellLocked(c, nil, err)
		return
	}
	in.takeLocked(c)
	if c.ordered {
		c.before = in.orderedLast
		if c.before != nil {
			c.before.next = c
		} else {
			in.orderedFirst = c
		}
		in.orderedLast = c
	}
	switch {
	case in.earlyLocked(c), c.ordered && in.orderedHeld > 0:
		in.holdLocked(c)
	case c.ordered:
		in.passLocked(c)
		in.pumpLocked()
	default:
		to, o := in.route.Node, in.sendLocked(c)
		in.unlock()
		in.sendOne(to, o)
		in.mu.Lock()
	}
}

// idle reports whether nothing was brought in for a while, and could be.
func (in *Intake) idle(every time.Duration) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.id != 0 && in.route.Node != "" && in.now().Sub(in.numberedAt) >= every
}

// LowestNumber returns the lowest number without an outcome.
func (in *Intake) LowestNumber() uint64 {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.lowest
}

// passLocked puts c among the outgoing calls.
func (in *Intake) passLocked(c *Call) {
	if !c.isOutgoing {
		c.isOutgoing = true
		in.outgoing = append(in.outgoing, c)
	}
}

// pumpLocked passes the outgoing calls on, in their order, unless another goroutine is doing so: then that one takes
// these along. It releases the lock while it sends.
func (in *Intake) pumpLocked() {
	if in.pumping {
		return
	}
	in.pumping = true
	for len(in.outgoing) > 0 {
		batch := in.outgoing
		in.outgoing = nil
		slices.SortFunc(batch, func(a, b *Call) int { return cmp.Compare(a.number, b.number) })
		ops := make([]*op, 0, len(batch))
		for _, c := range batch {
			c.isOutgoing = false
			switch {
			case c.isHeld || in.findLocked(c.number) != c:
				// Held anew when the route changed, or over.
			case in.earlyLocked(c):
				in.holdLocked(c)
			case c.foreign(in.id):
				in.endLocked(c, nil, errs.Of(errs.OutcomeUnknown))
			default:
				ops = append(ops, in.sendLocked(c))
			}
		}
		if len(ops) == 0 {
			continue
		}
		to := in.route.Node
		in.unlock()
		in.sendAll(to, ops)
		in.mu.Lock()
	}
	in.pumping = false
}

// sendAll sends ops; when nothing can be sent, they are held again.
func (in *Intake) sendAll(to engine.NodeID, ops []*op) {
	if in.sender.send(to, ops) {
		return
	}
	for _, o := range ops {
		in.complete(o.number, o.attempt, nil, outcome{kind: again, proposed: o.repeat})
	}
}

// Do sees a command to its outcome.
func (in *Intake) Do(ctx context.Context, c *Call) (Reply, *errs.Error) {
	in.mu.Lock()
	if in.closing != nil {
		in.mu.Unlock()
		return Reply{}, in.closing
	}
	if err := in.roomLocked(len(c.first.cmd)); err != nil {
		in.mu.Unlock()
		return Reply{}, err
	}
	c.done = doneChannels.Get().(chan struct{})
	in.takeLocked(c)
	if in.earlyLocked(c) {
		in.holdLocked(c)
		in.mu.Unlock()
	} else {
		to, o := in.route.Node, in.sendLocked(c)
		in.mu.Unlock()
		in.sendOne(to, o)
	}
	stop := c.stop
	for told := false; !told; {
		select {
		case <-c.done:
			told = true
		case <-ctx.Done():
			in.abandon(c)
			<-c.done
			told = true
			if c.err != nil && c.err.Code == errs.OutcomeUnknown {
				c.err.Cause = ctx.Err() // whose deadline it was is worth an answer of its own
			}
		case <-stop:
			in.endWait(c)
			stop = nil
		}
	}
	doneChannels.Put(c.done)
	if c.err != nil {
		return Reply{}, c.err
	}
	return *c.reply, nil
}

// earlyLocked reports whether c cannot be sent yet. The engine remembers results for IntakeOpenMax numbers from the lowest one on. When a
// publish that waits for a silent zone holds that one back, they may be used up: what comes then waits here.
func (in *Intake) earlyLocked(c *Call) bool {
	return in.id == 0 || in.route.Node == "" || c.number-in.lowest >= limits.IntakeOpenMax-1
}

// smallCommand is less than a call takes besides its command.
const smallCommand = 256

// roomLocked refuses what would break the intake's bounds.
func (in *Intake) roomLocked(n int) *errs.Error {
	// Callers that go away while they are held leave their numbers behind: those have a bound of their own.
	if in.open >= limits.IntakeOpenMax-1 || in.next-in.lowest >= 2*limits.IntakeOpenMax {
		return &errs.Error{Code: errs.Overloaded, Message: "too many requests are outstanding on this node", RetryAfter: time.Second}
	}
	// Publishes that wait for a zone may fill the queue. Acknowledgements are bounded by their number.
	if n > smallCommand && in.bytes > 0 && in.bytes+int64(n) > in.bytesMax {
		return &errs.Error{Code: errs.Overloaded, Message: "this node's request queue is full", RetryAfter: time.Second}
	}
	return nil
}

// takeLocked makes c one of the calls whose outcome is awaited.
func (in *Intake) takeLocked(c *Call) {
	in.numberLocked(c)
	in.open++
	in.bytes += int64(len(c.first.cmd))
	if !c.deadline.IsZero() {
		in.timed++
	}
}

// numberLocked gives c the next number.
func (in *Intake) numberLocked(c *Call) {
	c.number, c.given = in.next, in.given
	in.next++
	in.numberedAt = in.now()
	if n := uint64(len(in.calls)); in.next-in.lowest > n {
		bigger := make([]*Call, 2*n)
		for i := in.lowest; i < c.number; i++ {
			bigger[i%(2*n)] = in.calls[i%n]
		}
		in.calls = bigger
	}
	in.calls[c.number%uint64(len(in.calls))] = c
}

// forgetLocked frees c's number.
func (in *Intake) forgetLocked(c *Call) {
	if c.ordered {
		c.ordered = false
		if c.isHeld {
			in.orderedHeld--
		}
		if c.before != nil {
			c.before.next = c.next
		} else {
			in.orderedFirst = c.next
		}
		if c.next != nil {
			c.next.before = c.before
		} else {
			in.orderedLast = c.before
		}
		c.before, c.next = nil, nil
	}
	n := uint64(len(in.calls))
	in.calls[c.number%n] = nil
	for in.lowest < in.next && in.calls[in.lowest%n] == nil {
		in.lowest++
	}
}

// findLocked returns the call with that number, nil when its outcome is known.
func (in *Intake) findLocked(number uint64) *Call {
	if number < in.lowest || number >= in.next {
		return nil
	}
	return in.calls[number%uint64(len(in.calls))]
}

// foreign reports whether c may have been applied under another intake than this: nobody would know it for a repetition.
func (c *Call) foreign(id engine.IntakeID) bool { return c.proposed && c.intake != id }

// sendLocked makes the op of c's next attempt, for the route of the moment.
func (in *Intake) sendLocked(c *Call) *op {
	o := &c.first
	if c.present != nil {
		o = &op{request: c.first.request}
	}
	c.attempt++
	c.sent++
	in.unholdLocked(c)
	c.sentTo = in.route.Node
	c.isLocal = in.route.Node == in.self
	c.intake = in.id
	c.present = o
	o.intake, o.number, o.lowest, o.attempt = in.id, c.number, in.lowest, c.attempt
	o.repeat = c.proposed
	if o.ordered = c.ordered; o.ordered {
		o.floor = in.orderedFirst.number
		if c.before != nil {
			o.after = c.before.number
		}
	}
	if !c.waitUntil.IsZero() {
		o.parkUntil = c.waitUntil
		slice := in.slice - in.slice/2*time.Duration(c.number%renewRounds)/renewRounds
		if end := in.now().Add(slice); end.Before(c.waitUntil) {
			o.parkUntil = end
		}
	}
	o.from = in
	return o
}

// sendOne sends one op; when nothing can be sent, it is held again.
func (in *Intake) sendOne(to engine.NodeID, o *op) {
	o.self[0] = o
	in.sendAll(to, o.self[:])
}

// takeBackLocked takes back the present attempt of c and reports whether it is certain that no node proposed it.
func (c *Call) takeBackLocked() bool {
	if c.proposed {
		return false
	}
	if c.isHeld || c.sentTo == "" {
		return true
	}
	return c.isLocal && c.present.withdraw()
}

// holdLocked keeps c until it can be sent.
func (in *Intake) holdLocked(c *Call) {
	if c.isHeld {
		return
	}
	c.isHeld = true
	if c.ordered {
		in.orderedHeld++
	}
	c.heldAt = in.now()
	c.sentTo = ""
	in.held = append(in.held, c)
	if !in.earlyLocked(c) {
		in.kickLocked()
	}
}

// unholdLocked says that c is not held any more.
func (in *Intake) unholdLocked(c *Call) {
	if c.isHeld && c.ordered {
		in.orderedHeld--
	}
	c.isHeld = false // flush skips it
}

// endLocked gives c its outcome.
func (in *Intake) endLocked(c *Call, reply *Reply, err *errs.Error) {
	in.forgetLocked(c)
	in.open--
	in.bytes -= int64(len(c.first.cmd))
	in.given++
	if reply != nil {
		in.given += uint64(reply.Given() + valueBytes(&reply.Result)>>10)
	}
	in.unholdLocked(c)
	if !c.abandoned.IsZero() {
		return
	}
	in.tellLocked(c, reply, err)
}

// valueBytes is the size of the Valkey replies in a result. The engine keeps them until the lowest number has passed.
func valueBytes(r *engine.Result) int {
	if r.Stream == nil {
		return 0
	}
	n := len(r.Stream.Value)
	for i := range r.Stream.Exec {
		x := &r.Stream.Exec[i]
		if n += valueBytes(&x.Result); x.Answer != nil && x.Answer.Stream != nil {
			n += len(x.Answer.Stream.Value)
		}
	}
	return n
}

// complete takes an outcome from the node that an attempt was sent to.
func (in *Intake) complete(number uint64, attempt uint32, reply *Reply, out outcome) {
	in.mu.Lock()
	c := in.findLocked(number)
	if c == nil || c.attempt != attempt && (out.kind != replied || c.first.kind == engine.CmdScript && reply.Index == 0) {
		// A late outcome of a former attempt. A result from the log is good whoever brings it; anything else says
		// nothing of the present attempt, in which a script that wrote nothing before may write.
		if c != nil && out.proposed {
			c.proposed = true
		}
		in.unlock()
		return
	}
	switch out.kind {
	case replied:
		if reply.Code == errs.IntakeClosed {
			in.closedLocked(c)
			in.unlock()
			return
		}
		abandoned := !c.abandoned.IsZero()
		in.endLocked(c, reply, nil)
		in.unlock()
		if abandoned && len(reply.Deliveries) > 0 {
			in.release(c.first.cmd, reply.Deliveries)
		}
		return
	case refused:
		in.endLocked(c, nil, out.err)
	case again:
		c.proposed = c.proposed || out.proposed
		if !c.abandoned.IsZero() && !c.proposed {
			in.endLocked(c, new(Reply), nil)
			break
		}
		in.holdLocked(c)
	case stillWaiting:
		if c.isHeld && c.abandoned.IsZero() {
			break // taken back when the route changed: nothing proves that the node still led
		}
		if !c.abandoned.IsZero() || !in.now().Before(c.waitUntil) || in.roomLocked(0) != nil {
			in.endLocked(c, reply, nil)
			break
		}
		// Nothing is recorded under the old number: a new one lets the lowest rise.
		in.forgetLocked(c)
		in.numberLocked(c)
		c.proposed = false
		if in.earlyLocked(c) {
			in.holdLocked(c)
			break
		}
		to, o := in.route.Node, in.sendLocked(c)
		in.unlock()
		in.sendOne(to, o)
		return
	}
	in.unlock()
}

// finish makes the intake the origin of the ops it sends to its own node.
func (in *Intake) finish(o *op, out outcome) {
	o.reply.Zones = out.zones
	in.complete(o.number, o.attempt, &o.reply, out)
}

// finishAll finishes ops that have replies, all under one lock.
func (in *Intake) finishAll(ops []*op) {
	in.mu.Lock()
	defer in.unlock()
	in.told = slices.Grow(in.told, len(ops))
	for _, o := range ops {
		if !o.finished.CompareAndSwap(false, true) {
			continue
		}
		c := in.findLocked(o.number)
		switch {
		case c == nil:
		case !c.abandoned.IsZero() || o.reply.Code == errs.IntakeClosed:
			// Rare, and more than the end of a call.
			in.unlock()
			in.complete(o.number, o.attempt, &o.reply, outcome{kind: replied, zones: o.reply.Zones})
			in.mu.Lock()
		default:
			in.endLocked(c, &o.reply, nil)
		}
	}
}

// closedLocked handles the answer that the intake is closed: the entry was refused, not applied. What was
// certainly proposed only this once is brought in again under the next intake.
func (in *Intake) closedLocked(c *Call) {
	if in.id == c.intake {
		in.id = 0
	}
	if !c.proposed && c.sent == 1 && c.abandoned.IsZero() {
		c.sent = 0
		in.holdLocked(c)
		return
	}
	in.endLocked(c, nil, errs.Of(errs.OutcomeUnknown))
}

// endWait ends the waiting of a receive: what it was given meanwhile is its outcome, or that it was given nothing.
func (in *Intake) endWait(c *Call) {
	in.mu.Lock()
	var to engine.NodeID
	var o *op
	if in.findLocked(c.number) == c && c.abandoned.IsZero() && !c.waitUntil.IsZero() {
		to, o = in.endWaitLocked(c)
	}
	in.unlock()
	if to != "" {
		in.sender.withdraw(to, o)
	}
}

// endWaitLocked returns what to withdraw from which node.
func (in *Intake) endWaitLocked(c *Call) (to engine.NodeID, o *op) {
	switch {
	case c.isHeld && !c.proposed:
		in.endLocked(c, new(Reply), nil)
		return "", nil
	case c.isHeld:
		c.waitUntil = in.now()
		return "", nil
	default:
		c.waitUntil = in.now()
		return c.sentTo, c.present
	}
}

// abandon is called when the caller does not wait any longer.
func (in *Intake) abandon(c *Call) {
	in.mu.Lock()
	if in.findLocked(c.number) != c || !c.abandoned.IsZero() {
		in.mu.Unlock()
		return // it has its outcome
	}
	to, o := in.giveUpLocked(c)
	in.unlock()
	if to != "" {
		in.sender.withdraw(to, o)
	}
}

// giveUpLocked ends a call before its outcome is known, and returns what to withdraw from which node.
func (in *Intake) giveUpLocked(c *Call) (to engine.NodeID, o *op) {
	var err *errs.Error
	possible := !c.takeBackLocked()
	switch {
	case possible:
		err = errs.Of(errs.OutcomeUnknown)
	case in.route.Node == "":
		err = errs.Of(errs.NoLeader)
	default:
		err = errs.Of(errs.NotLeader)
	}
	if err.Code != errs.OutcomeUnknown {
		err.RetryAfter = time.Second
	}
	to, o = c.sentTo, c.present
	if possible && (c.first.kind == engine.CmdReceive || c.first.kind == engine.CmdReceiveID) {
		// Whether it leased something will be known, and is then given back.
		c.abandoned = in.now()
		in.tellLocked(c, nil, err)
		return to, o
	}
	in.endLocked(c, nil, err)
	c.abandoned = in.now()
	return to, o
}

// SetRoute says who leads. Everything outstanding goes to a new leader under its number: the old one may be
// unable to answer, and applying is idempotent.
func (in *Intake) SetRoute(r Route) {
	in.mu.Lock()
	defer in.mu.Unlock()
	if r == in.route {
		return
	}
	in.route = r
	for n := in.lowest; n < in.next; n++ {
		c := in.calls[n%uint64(len(in.calls))]
		if c == nil || c.isHeld {
			continue
		}
		c.proposed = !c.takeBackLocked()
		in.holdLocked(c)
		c.heldAt = time.Time{} // a new route: no reason to wait
	}
	in.kickLocked()
}

// opened says that the intake is open under id.
func (in *Intake) opened(id engine.IntakeID) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.id = id
	in.numberedAt = in.now() // opening it was a sign of life
	in.kickLocked()
}

// Refuse takes no new calls from now on, and ends the waiting of receives.
func (in *Intake) Refuse(err *errs.Error) {
	in.mu.Lock()
	if in.closing == nil {
		in.closing = err
	}
	type sent struct {
		to engine.NodeID
		o  *op
	}
	var waiting []sent
	for n := in.lowest; n < in.next; n++ {
		c := in.calls[n%uint64(len(in.calls))]
		if c == nil || c.waitUntil.IsZero() || !c.abandoned.IsZero() {
			continue
		}
		if to, o := in.endWaitLocked(c); to != "" {
			waiting = append(waiting, sent{to, o})
		}
	}
	in.unlock()
	for _, s := range waiting {
		in.sender.withdraw(s.to, s.o)
	}
}

func (in *Intake) kickLocked() {
	select {
	case in.kick <- struct{}{}:
	default:
	}
}

// Run sends what is held, until stop is closed.
func (in *Intake) Run(stop <-chan struct{}) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		timer.Reset(in.flush())
		select {
		case <-stop:
			return
		case <-in.kick:
		case <-timer.C:
		}
	}
}

// Renewals renews waiting receives until stop is closed.
func (in *Intake) Renewals(stop <-chan struct{}) {
	t := time.NewTicker(time.Second / renewRounds)
	defer t.Stop()
	for round := uint64(0); ; round++ {
		select {
		case <-stop:
			return
		case <-t.C:
			in.renew(round % renewRounds)
		}
	}
}

// renew takes back the waiting receives whose numbers hold too much back, of those whose turn it is: they come back as still waiting,
// and go on under new numbers.
func (in *Intake) renew(turn uint64) {
	var ops []*op
	in.mu.Lock()
	to, soon := in.route.Node, in.now().Add(time.Second)
	for n := in.lowest; n < in.next; n++ {
		c := in.calls[n%uint64(len(in.calls))]
		if c == nil {
			continue
		}
		if in.given-c.given < heldBackMax || c.waitUntil.IsZero() {
			break // behind a publish that waits for a zone a new number would not let the lowest rise
		}
		mine := n%renewRounds == turn || in.next-in.lowest >= limits.IntakeOpenMax/2 // no time for turns: numbers run out
		if mine && !c.isHeld && c.waitUntil.After(soon) {
			ops = append(ops, c.present)
		}
	}
	in.mu.Unlock()
	for _, o := range ops {
		in.sender.withdraw(to, o)
	}
}

// deadlineEvery is how often the deadlines of calls are looked at.
const deadlineEvery = 100 * time.Millisecond

// flush sends the held calls whose time has come, in the order of their numbers, gives up those whose deadline is
// over, and returns when to look again.
func (in *Intake) flush() time.Duration {
	in.expire()
	now := in.now()
	in.mu.Lock()
	defer in.unlock()
	in.sweepLocked(now)
	next := deadlineEvery
	if in.id == 0 || in.route.Node == "" || len(in.held) == 0 {
		in.held = compact(in.held)
		return next
	}
	slices.SortFunc(in.held, func(a, b *Call) int { return cmp.Compare(a.number, b.number) })
	var batch []*op
	rest := in.held[:0]
	blocked := false // an ordered call waits: those behind it do as well
	for _, c := range in.held {
		var wait time.Duration
		switch {
		case in.earlyLocked(c):
			wait = AgainDelay
		case c.sent > 0:
			wait = AgainDelay - now.Sub(c.heldAt)
		}
		switch {
		case !c.isHeld:
		case c.foreign(in.id):
			in.endLocked(c, nil, errs.Of(errs.OutcomeUnknown))
		case c.ordered && blocked:
			rest = append(rest, c)
		case wait > 0:
			rest = append(rest, c)
			blocked = blocked || c.ordered
			next = min(next, wait)
		case c.ordered:
			in.unholdLocked(c)
			in.passLocked(c)
		default:
			batch = append(batch, in.sendLocked(c))
		}
	}
	clear(in.held[len(rest):])
	in.held = rest
	to := in.route.Node
	if len(batch) > 0 {
		in.unlock()
		in.sendAll(to, batch)
		in.mu.Lock()
	}
	in.pumpLocked()
	return next
}

// busyWaitMax bounds how long a call waits beyond its timeout for a leader that is busy with transactions.
const busyWaitMax = 5 * time.Minute

// expire gives up the calls whose deadline is over. The timeout starts again whenever the log shows that the leader is busy.
func (in *Intake) expire() {
	type withdrawal struct {
		to engine.NodeID
		o  *op
	}
	var out []withdrawal
	busy := false
	if in.busyMarks != nil {
		marks := in.busyMarks()
		busy, in.marks = marks != in.marks, marks
	}
	in.mu.Lock()
	if in.timed > 0 {
		now := in.now()
		for n := in.lowest; n < in.next; n++ {
			c := in.calls[n%uint64(len(in.calls))]
			if c == nil || c.deadline.IsZero() || !c.abandoned.IsZero() {
				continue
			}
			if until := now.Add(c.timeout); busy && c.sentTo != "" && c.extended < busyWaitMax {
				c.deadline, c.extended = until, c.extended+until.Sub(c.deadline)
			}
			if now.Before(c.deadline) {
				continue
			}
			if to, o := in.giveUpLocked(c); to != "" {
				out = append(out, withdrawal{to, o})
			}
			if c.err.Code == errs.OutcomeUnknown {
				c.err.Cause = context.DeadlineExceeded
			}
		}
	}
	in.unlock()
	for _, w := range out {
		in.sender.withdraw(w.to, w.o)
	}
}

// sweepLocked forgets abandoned calls whose outcome does not come.
func (in *Intake) sweepLocked(now time.Time) {
	for n := in.lowest; n < in.next; n++ {
		c := in.calls[n%uint64(len(in.calls))]
		if c == nil || c.abandoned.IsZero() {
			if c != nil {
				break // the lowest is alive: nothing is gained behind it
			}
			continue
		}
		if now.Sub(c.abandoned) < AbandonedMax {
			break
		}
		in.endLocked(c, new(Reply), nil)
	}
}

// compact drops calls that are not held any more.
func compact(held []*Call) []*Call {
	rest := held[:0]
	for _, c := range held {
		if c.isHeld {
			rest = append(rest, c)
		}
	}
	clear(held[len(rest):])
	return rest
}

// Close ends everything outstanding: what may have been proposed as unknown, the rest with err.
func (in *Intake) Close(err *errs.Error) {
	in.mu.Lock()
	defer in.unlock()
	if in.closing == nil {
		in.closing = err
	}
	for n := in.lowest; n < in.next; n++ {
		c := in.calls[n%uint64(len(in.calls))]
		if c == nil {
			continue
		}
		if !c.takeBackLocked() {
			in.endLocked(c, nil, errs.Of(errs.OutcomeUnknown))
		} else {
			in.endLocked(c, nil, in.closing)
		}
	}
	in.held = nil
}

// Outstanding returns the number of calls without an outcome.
func (in *Intake) Outstanding() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.open
}
