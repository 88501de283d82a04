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

// A session carries this process's commands into the replicated log. Every command gets a sequence number and keeps it until its
// outcome is known, across any number of leaders. The engine applies each number once, and keeps its result until the session's lowest
// outstanding number, sent with every entry, has passed it (R5).
//
//	Propose ──► call ──► route: this node leads      ──► batcher
//	             ▲             another node leads    ──► forward connection
//	             │             nobody does           ──► held
//	             └── outcome: replied, refused ──► caller
//	                          again            ──► held, then the current route
//	                          stillWaiting     ──► a new number, and the same again
//
// Submitted commands (Node.Submit) are applied in the order of their numbers. The session sends them in that order, each naming its
// outstanding predecessor, and a leader that has not accepted the predecessor returns the command (order.accept). Commands can be
// reordered in transit by a reconnect or a leader change, so the leader restores the order before it builds entries.

// An outstanding number pins the session's window, and so the results that the engine must keep. A long poll therefore waits under one
// number for at most parkSliceMax, and is renumbered within a second once heldBackMax results, messages and stream entries have
// accumulated behind it. Between renewals it costs the leader nothing. Renewals are spread over renewRounds slots per second, so that
// polls that began together do not all renew together.
const (
	parkSliceMax = 10 * time.Second
	heldBackMax  = 1 << 14
	renewRounds  = 16
)

// AgainDelay is the delay before a returned op is retried on the same node.
const AgainDelay = 15 * time.Millisecond

// AbandonedMax is how long the session waits for the outcome of an abandoned receive, in order to release any messages it leased.
const AbandonedMax = 30 * time.Second

// Route identifies the current leader, to which commands are sent.
type Route struct {
	// Node is the leader, or empty if none is known.
	Node engine.NodeID
	Term uint64
}

// sender delivers ops to the leader. Its methods are called without locks held and do not block.
type sender interface {
	// send sends ops. It returns false if none was sent.
	send(to engine.NodeID, ops []*op) bool
	// withdraw tells the node that nobody waits for the op any more.
	withdraw(to engine.NodeID, o *op)
}

// Intake is a client session. It numbers this process's commands and resends each until its outcome is known.
type Intake struct {
	// self is this node's ID, and name the session's name in the replicated state.
	self, name engine.NodeID
	sender     sender
	now        func() time.Time
	// release releases the messages that an abandoned receive leased.
	release  func(receive []byte, deliveries []engine.Delivery)
	bytesMax int64
	// busyMarks, if set, is engine.Engine.BusyMarks. marks is its last result, used only by Run.
	busyMarks func() uint64
	marks     uint64
	// slice is parkSliceMax. Tests raise it, so that renewals cannot hide a lost wake-up.
	slice time.Duration
	// opening is used only by the goroutine that calls Open.
	opening struct {
		number uint64
		route  Route
		next   time.Time
	}

	mu      sync.Mutex
	id      engine.IntakeID // 0: not open yet
	route   Route
	closing *errs.Error // once set, new calls fail with this error
	// calls is a ring over the numbers lowest to next-1.
	calls        []*Call
	lowest, next uint64
	// open is the number of outstanding calls, and bytes the total size of their commands.
	open  int
	bytes int64
	held  []*Call
	// orderedFirst and orderedLast are the ends of the linked list of outstanding ordered calls, sorted by number. orderedHeld counts
	// those that are held.
	orderedFirst, orderedLast *Call
	orderedHeld               int
	// outgoing queues ordered calls for the sender, without duplicates. pumping is set while a goroutine is sending them.
	outgoing []*Call
	pumping  bool
	// numberedAt is when the last sequence number was assigned.
	numberedAt time.Time
	// given is the cumulative weight of all results: one for each result, message, stream entry and KiB of values.
	given uint64
	// timed counts the calls with a deadline of their own.
	timed int
	// told lists finished calls whose callers are notified once the lock is released.
	told []*Call
	// kick wakes Run when a held call can be sent.
	kick chan struct{}
}

// Call is one command of this process.
type Call struct {
	number  uint64
	attempt uint32
	// given is the session's given at the time the call got its number.
	given uint64
	// waitUntil is when a receive gives up waiting; zero for other commands.
	waitUntil time.Time
	// stop ends the waiting when it is closed.
	stop <-chan struct{}

	// Guarded by the session's lock.
	sentTo   engine.NodeID
	intake   engine.IntakeID
	sent     int  // number of times the call was sent
	proposed bool // may have been proposed
	isHeld   bool
	heldAt   time.Time
	// abandoned is when the caller stopped waiting, or zero if it has not.
	abandoned time.Time
	// present is the op of the current attempt. Its phase shows whether it was proposed only if this node was the leader.
	present *op
	isLocal bool

	// ordered is set while the call is in the session's list of outstanding ordered calls.
	ordered      bool
	isOutgoing   bool
	before, next *Call
	// deadline is when the call times out (Proposal.Timeout), or zero for never.
	deadline time.Time
	// timeout is Proposal.Timeout, and extended what has been added to the deadline since.
	timeout, extended time.Duration

	// first is the op of the first attempt. It holds the request.
	first op
	// The outcome is reported by calling notify or, if that is nil, on done. Exactly one of reply and err is then set.
	done   chan struct{}
	notify func(*Call)
	reply  *Reply
	err    *errs.Error
}

func newIntake(self engine.NodeID, s sender, now func() time.Time, bytesMax int64) *Intake {
	return &Intake{self: self, name: self, sender: s, now: now, bytesMax: bytesMax, slice: parkSliceMax, calls: make([]*Call, 256), lowest: 1, next: 1,
		kick: make(chan struct{}, 1), release: func([]byte, []engine.Delivery) {}}
}

// unlock releases the session's lock, and then notifies the callers of the calls that finished under it.
func (in *Intake) unlock() {
	told := in.told
	in.told = nil
	in.mu.Unlock()
	for _, c := range told {
		c.tell()
	}
}

// tellLocked records c's outcome, for unlock to deliver. It must be called only once per call.
func (in *Intake) tellLocked(c *Call, reply *Reply, err *errs.Error) {
	c.reply, c.err = reply, err
	if !c.deadline.IsZero() {
		in.timed--
	}
	in.told = append(in.told, c)
}

// tell delivers the outcome. It runs without the session's lock, because the caller may submit another command at once.
func (c *Call) tell() {
	if c.notify != nil {
		c.notify(c)
		return
	}
	c.done <- struct{}{} // never blocks: the channel has capacity 1
}

// doneChannels is a pool of empty channels for Call.done.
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

// idle reports whether the session is open, has a leader, and has had no new command for the given duration.
func (in *Intake) idle(every time.Duration) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.id != 0 && in.route.Node != "" && in.now().Sub(in.numberedAt) >= every
}

// LowestNumber returns the lowest outstanding sequence number.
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

// pumpLocked sends the outgoing calls in order. If another goroutine is already doing so, that one sends them instead. It releases the
// lock while it sends.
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
				// The call has finished, or is held again because the route changed.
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

// Do sends a command and waits for its outcome.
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
				c.err.Cause = ctx.Err() // lets the caller tell its own deadline or cancellation from other causes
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

// earlyLocked reports whether c cannot be sent yet: the session is not open, has no leader, or its window is full. The engine keeps
// results for IntakeOpenMax numbers from the lowest outstanding one, and a publish that waits for a silent zone can pin that window.
func (in *Intake) earlyLocked(c *Call) bool {
	return in.id == 0 || in.route.Node == "" || c.number-in.lowest >= limits.IntakeOpenMax-1
}

// smallCommand is the size up to which a command is exempt from the byte limit. It is less than a Call's own overhead.
const smallCommand = 256

// roomLocked returns an error if a command of n bytes would exceed the session's limits.
func (in *Intake) roomLocked(n int) *errs.Error {
	// Held calls that were abandoned leave gaps in the numbers, so limit the range of numbers as well as the count of calls.
	if in.open >= limits.IntakeOpenMax-1 || in.next-in.lowest >= 2*limits.IntakeOpenMax {
		return &errs.Error{Code: errs.Overloaded, Message: "too many requests are outstanding on this node", RetryAfter: time.Second}
	}
	// Publishes that wait for a zone may fill the queue, so small commands such as acknowledgements are limited only by count.
	if n > smallCommand && in.bytes > 0 && in.bytes+int64(n) > in.bytesMax {
		return &errs.Error{Code: errs.Overloaded, Message: "this node's request queue is full", RetryAfter: time.Second}
	}
	return nil
}

// takeLocked numbers c and registers it as outstanding.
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

// foreign reports whether c may have been applied under an earlier session ID, so that the engine could not deduplicate a retry.
func (c *Call) foreign(id engine.IntakeID) bool { return c.proposed && c.intake != id }

// sendLocked builds the op for c's next attempt on the current route.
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

// takeBackLocked withdraws c's current attempt and reports whether it is certain that no node proposed it.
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

// unholdLocked clears c's held flag.
func (in *Intake) unholdLocked(c *Call) {
	if c.isHeld && c.ordered {
		in.orderedHeld--
	}
	c.isHeld = false // flush skips it
}

// endLocked finishes c with the given reply or error.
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

// complete handles the outcome of one attempt.
func (in *Intake) complete(number uint64, attempt uint32, reply *Reply, out outcome) {
	in.mu.Lock()
	c := in.findLocked(number)
	if c == nil || c.attempt != attempt && (out.kind != replied || c.first.kind == engine.CmdScript && reply.Index == 0) {
		// This is a late outcome of an earlier attempt. A result from the log is valid from any attempt. Anything else says nothing about
		// the current one; even a script that wrote nothing then may write now.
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
			break // withdrawn because the route changed, so the old leader's empty result is not confirmed
		}
		if !c.abandoned.IsZero() || !in.now().Before(c.waitUntil) || in.roomLocked(0) != nil {
			in.endLocked(c, reply, nil)
			break
		}
		// Nothing is recorded under the old number, so renumber the call to let the window advance.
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

// finish implements origin for the session's ops.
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
			// These cases are rare, and need the extra handling in complete.
			in.unlock()
			in.complete(o.number, o.attempt, &o.reply, outcome{kind: replied, zones: o.reply.Zones})
			in.mu.Lock()
		default:
			in.endLocked(c, &o.reply, nil)
		}
	}
}

// closedLocked handles a result of IntakeClosed, which means that this attempt had no effect. If it was the only attempt, the call is
// resent under the next session. Otherwise its outcome is unknown.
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

// endWait ends a long poll early. It returns any messages that were delivered meanwhile, or an empty result.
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

// endWaitLocked implements endWait. It returns the op that the caller must withdraw, and from which node.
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
		return // it has already finished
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
		// Keep the call outstanding, so that any messages it leased can be released when its outcome arrives.
		c.abandoned = in.now()
		in.tellLocked(c, nil, err)
		return to, o
	}
	in.endLocked(c, nil, err)
	c.abandoned = in.now()
	return to, o
}

// SetRoute sets the current leader. All outstanding calls are resent to a new leader under the same numbers, because the old one may
// never respond and applying is idempotent.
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
		c.heldAt = time.Time{} // a new leader needs no retry delay
	}
	in.kickLocked()
}

// opened records that the session is open under id.
func (in *Intake) opened(id engine.IntakeID) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.id = id
	in.numberedAt = in.now() // opening counts as activity for the keep-alive
	in.kickLocked()
}

// Refuse makes all new calls fail with err, and ends the long polls.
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

// Run sends held calls and enforces deadlines, until stop is closed.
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

// Renewals renumbers long polls that pin the session's window, until stop is closed.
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

// renew withdraws the long polls in the given slot that pin too many results. They return as stillWaiting and continue under new
// numbers.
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
			break // if an earlier call that is not a long poll pins the window, renumbering later ones does not help
		}
		mine := n%renewRounds == turn || in.next-in.lowest >= limits.IntakeOpenMax/2 // renew all slots at once if numbers are running out
		if mine && !c.isHeld && c.waitUntil.After(soon) {
			ops = append(ops, c.present)
		}
	}
	in.mu.Unlock()
	for _, o := range ops {
		in.sender.withdraw(to, o)
	}
}

// deadlineEvery is how often the deadlines of calls are checked.
const deadlineEvery = 100 * time.Millisecond

// flush fails the calls whose deadline has passed, and sends the held calls that are due, in number order. It returns the delay until
// the next flush.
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
	blocked := false // set once an ordered call has to wait, so that later ones wait too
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

// expire fails the calls whose deadline has passed. A call's timeout restarts whenever the log shows that the leader is busy.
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

// sweepLocked forgets abandoned calls that have had no outcome for AbandonedMax.
func (in *Intake) sweepLocked(now time.Time) {
	for n := in.lowest; n < in.next; n++ {
		c := in.calls[n%uint64(len(in.calls))]
		if c == nil || c.abandoned.IsZero() {
			if c != nil {
				break // a live call pins the window, so forgetting later ones gains nothing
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

// Close fails all outstanding calls: with an unknown outcome if they may have been proposed, and otherwise with err.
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

// Outstanding returns the number of calls that are waiting for an outcome.
func (in *Intake) Outstanding() int {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.open
}
