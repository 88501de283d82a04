package proposal

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/internal/proposal/command"
	"tercet.dev/tercet/raft/internal/proposal/longpoll"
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
//	                          deferred         ──► likewise, as after a receive that stopped early
//
// Submitted commands (Node.Submit) are applied in the order of their numbers. The session sends them in that order, each naming its
// outstanding predecessor, and a leader that has not accepted the predecessor returns the command (order.accept). Commands can be
// reordered in transit by a reconnect or a leader change, so the leader restores the order before it builds entries.

// The engine keeps the result of every command from a client session's lowest outstanding sequence number on, so one long wait would keep
// many results in memory. A long poll therefore waits under one sequence number for at most longpoll.SliceMax, and is then resent under a new
// one (renewed). It is also renewed within a second once heldBackMax results, messages and stream entries have accumulated behind it.
// Between renewals it costs the leader nothing. Renewals are spread over renewRounds slots per second, so that polls that began together do
// not all renew together.
const (
	heldBackMax = 1 << 14
	renewRounds = 16
)

// AgainDelay is the delay before a command is sent again to the same leader, after that leader returned it for a retry.
const AgainDelay = 15 * time.Millisecond

// AbandonedMax is how long the session waits for the outcome of an abandoned receive, in order to release any messages it leased.
const AbandonedMax = 30 * time.Second

// Route identifies the current leader, to which commands are sent.
type Route struct {
	// Node is the leader, or empty if none is known.
	Node proto.NodeID
	Term uint64
}

// sender delivers commands to the leader. Its methods are called without locks held and do not block.
type sender interface {
	// send sends commands. It returns false if none was sent.
	send(to proto.NodeID, ops []*command.Op) bool
	// withdraw tells the leader that nobody waits for the command any more.
	withdraw(to proto.NodeID, o *command.Op)
}

// Session is a client session. It numbers this process's commands and resends each until its outcome is known.
type Session struct {
	// self is this node's ID, and name the session's name in the replicated state.
	self, name proto.NodeID
	sender     sender
	now        func() time.Time
	// release releases the messages that an abandoned receive leased.
	release  func(receive []byte, deliveries []proto.Delivery)
	bytesMax int64
	// busyMarks, if set, returns how often the leader has announced in the log that it is busy with scripts or large transactions. marks is
	// the count at the last check, and is used only by Run.
	busyMarks func() uint64
	marks     uint64
	// slice is how long a long poll waits before it is resent under a new sequence number: longpoll.SliceMax. Tests raise it, so that resending
	// cannot hide a lost wake-up.
	slice time.Duration
	// opening is the state of the request that opens this client session. Only the goroutine that calls Open uses it.
	opening struct {
		number uint64
		route  Route
		next   time.Time
	}

	mu      sync.Mutex
	id      proto.SessionID // the replicated session ID; 0 until the session is open
	route   Route
	closing *errs.Error // once set, new calls fail with this error
	// calls is a ring buffer of the outstanding commands, with sequence numbers lowest to next-1.
	calls        []*Call
	lowest, next uint64
	// open is the number of outstanding calls, and bytes the total size of their commands.
	open  int
	bytes int64
	held  []*Call
	// orderedFirst and orderedLast are the ends of the linked list of outstanding pipelined calls, sorted by number. orderedHeld counts
	// those that cannot be sent yet.
	orderedFirst, orderedLast *Call
	orderedHeld               int
	// outgoing queues the pipelined calls that are ready to be sent to the leader, each at most once. pumping is set while a goroutine is
	// sending them.
	outgoing []*Call
	pumping  bool
	// numberedAt is when the session last assigned a sequence number to a command.
	numberedAt time.Time
	// resultWeight is a running estimate of the memory taken by all results so far: one unit for each result, message, stream entry and KiB
	// of values.
	resultWeight uint64
	// timed counts the calls with a deadline of their own.
	timed int
	// finished lists finished calls whose callers are notified once the lock is released.
	finished []*Call
	// kick wakes Run when a call that had to wait can be sent.
	kick chan struct{}
}

// Call is one command of this process.
type Call struct {
	number  uint64
	attempt uint32
	// resultWeight is the session's running estimate of the memory taken by all results, as of when this call got its sequence number.
	resultWeight uint64
	// waitUntil is when a receive gives up waiting; zero for other commands.
	waitUntil time.Time
	// stop ends a long poll's wait when it is closed.
	stop   <-chan struct{}
	origin *origin.Client

	// sentTo is the node that has the call's current attempt, or empty if none does. The session's lock guards it and the following fields.
	sentTo   proto.NodeID
	session  proto.SessionID
	sent     int  // number of times the call was sent
	proposed bool // may have been proposed
	isHeld   bool
	deferred bool // has waited for a large group
	stopped  bool // a long poll that was ended early
	heldAt   time.Time
	// abandoned is when the caller stopped waiting, or zero if it has not.
	abandoned time.Time
	// current is the latest attempt to send this command. Its field phase tells whether it was proposed, but only if this node was the
	// leader.
	current *command.Op
	kept    keptAnswer

	// ordered is set while the call is in the session's list of outstanding pipelined calls.
	ordered      bool
	isOutgoing   bool
	before, next *Call
	// deadline is when the call times out (Proposal.Timeout), or zero for never.
	deadline time.Time
	// timeout is Proposal.Timeout. extended is the total time added to the deadline because the leader was busy with scripts or large
	// transactions.
	timeout, extended time.Duration

	// first is the first attempt to send this command. It also holds the request, which later attempts share.
	first command.Op
	// The outcome is reported by calling notify or, if that is nil, by a send on done. Exactly one of reply and err is set by then.
	done   chan struct{}
	notify func(*Call)
	reply  *Reply
	err    *errs.Error
}

func newSession(self proto.NodeID, s sender, now func() time.Time, bytesMax int64) *Session {
	return &Session{self: self, name: self, sender: s, now: now, bytesMax: bytesMax, slice: longpoll.SliceMax, calls: make([]*Call, 256), lowest: 1, next: 1,
		kick: make(chan struct{}, 1), release: func([]byte, []proto.Delivery) {}}
}

// unlock releases the session's lock, and then notifies the callers of the calls that finished under it.
func (s *Session) unlock() {
	told := s.finished
	s.finished = nil
	s.mu.Unlock()
	for _, c := range told {
		c.deliver()
	}
}

// setOutcomeLocked records the outcome of call c, whose caller is notified when the session's lock is released. It must be called only once
// per call.
func (s *Session) setOutcomeLocked(c *Call, reply *Reply, err *errs.Error) {
	c.reply, c.err = reply, err
	if err != nil {
		c.origin.Disown(origin.Command{Session: uint64(c.session), Number: c.number})
		c.origin = nil
	}
	if !c.deadline.IsZero() {
		s.timed--
	}
	s.finished = append(s.finished, c)
}

// deliver notifies the caller of the call's outcome. It runs without the session's lock, because the caller may submit another command at
// once.
func (c *Call) deliver() {
	if c.notify != nil {
		c.notify(c)
		return
	}
	c.done <- struct{}{} // never blocks: the channel has capacity 1
}

var doneChannels = sync.Pool{New: func() any { return make(chan struct{}, 1) }}

// submit takes a command without waiting for its outcome: c.notify is called with it. Pipelined (ordered) calls are applied in the order in
// which they were submitted.
func (s *Session) submit(c *Call) {
	s.mu.Lock()
	defer s.unlock()
	err := s.closing
	if err == nil {
		err = s.roomLocked(len(c.first.Bytes))
	}
	if err != nil {
		c.deadline = time.Time{}
		s.setOutcomeLocked(c, nil, err)
		return
	}
	s.takeLocked(c)
	if c.ordered {
		c.before = s.orderedLast
		if c.before != nil {
			c.before.next = c
		} else {
			s.orderedFirst = c
		}
		s.orderedLast = c
	}
	switch {
	case s.mustHoldLocked(c), c.ordered && s.orderedHeld > 0:
		s.holdLocked(c)
	case c.ordered:
		s.passLocked(c)
		s.pumpLocked()
	default:
		to, o := s.route.Node, s.sendLocked(c)
		s.unlock()
		s.sendOne(to, o)
		s.mu.Lock()
	}
}

// idle reports whether the session is open, has a leader, and has had no new command for the given duration.
func (s *Session) idle(every time.Duration) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.id != 0 && s.route.Node != "" && s.now().Sub(s.numberedAt) >= every
}

// LowestNumber returns the lowest outstanding sequence number.
func (s *Session) LowestNumber() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lowest
}

func (s *Session) passLocked(c *Call) {
	if !c.isOutgoing {
		c.isOutgoing = true
		s.outgoing = append(s.outgoing, c)
	}
}

// pumpLocked sends the outgoing calls in order. If another goroutine is already doing so, that one sends them instead. It releases the
// lock while it sends.
func (s *Session) pumpLocked() {
	if s.pumping {
		return
	}
	s.pumping = true
	for len(s.outgoing) > 0 {
		batch := s.outgoing
		s.outgoing = nil
		slices.SortFunc(batch, func(a, b *Call) int { return cmp.Compare(a.number, b.number) })
		ops := make([]*command.Op, 0, len(batch))
		for _, c := range batch {
			c.isOutgoing = false
			switch {
			case c.isHeld || s.findLocked(c.number) != c:
				// Do not send the call: it has finished, or must wait again because the leader changed.
			case s.mustHoldLocked(c):
				s.holdLocked(c)
			case c.sessionChanged(s.id):
				s.endLocked(c, nil, errs.Of(errs.OutcomeUnknown))
			default:
				ops = append(ops, s.sendLocked(c))
			}
		}
		if len(ops) == 0 {
			continue
		}
		to := s.route.Node
		s.unlock()
		s.sendAll(to, ops)
		s.mu.Lock()
	}
	s.pumping = false
}

// sendAll sends commands to the leader. If that fails, they wait for a retry.
func (s *Session) sendAll(to proto.NodeID, ops []*command.Op) {
	pause.Point("session: send")
	if s.sender.send(to, ops) {
		return
	}
	for _, o := range ops {
		s.complete(o.Number, o.Attempt, nil, command.Outcome{Kind: command.Again, Proposed: o.Repeat})
	}
}

// Do sends a command and waits for its outcome.
func (s *Session) Do(ctx context.Context, c *Call) (Reply, *errs.Error) {
	s.mu.Lock()
	if s.closing != nil {
		s.mu.Unlock()
		return Reply{}, s.closing
	}
	if err := s.roomLocked(len(c.first.Bytes)); err != nil {
		s.mu.Unlock()
		return Reply{}, err
	}
	c.done = doneChannels.Get().(chan struct{})
	s.takeLocked(c)
	if s.mustHoldLocked(c) {
		s.holdLocked(c)
		s.mu.Unlock()
	} else {
		to, o := s.route.Node, s.sendLocked(c)
		s.mu.Unlock()
		s.sendOne(to, o)
	}
	stop := c.stop
	for told := false; !told; {
		select {
		case <-c.done:
			told = true
		case <-ctx.Done():
			s.abandon(c)
			<-c.done
			told = true
			if c.err != nil && c.err.Code == errs.OutcomeUnknown {
				c.err.Cause = ctx.Err() // lets the caller tell its own deadline or cancellation from other causes
			}
		case <-stop:
			s.endWait(c)
			stop = nil
		}
	}
	doneChannels.Put(c.done)
	if c.err != nil {
		return Reply{}, c.err
	}
	return *c.reply, nil
}

// mustHoldLocked reports whether c cannot be sent yet: the session is not open, has no leader, or c is too far ahead of the lowest
// outstanding sequence number. The engine keeps results for only SessionOpenMax numbers from that one on, and a publish that waits for an
// unresponsive zone can stay outstanding for long.
func (s *Session) mustHoldLocked(c *Call) bool {
	return s.id == 0 || s.route.Node == "" || c.number-s.lowest >= limits.SessionOpenMax-1
}

// smallCommand is the size up to which a command is exempt from the limit on the session's outstanding bytes. It is less than the memory
// that a Call takes anyway.
const smallCommand = 256

// roomLocked returns an error if a command of n bytes would exceed the session's limits.
func (s *Session) roomLocked(n int) *errs.Error {
	// Calls abandoned before they were sent leave gaps in the sequence numbers, so limit the range of numbers as well as the count of
	// calls.
	if s.open >= limits.SessionOpenMax-1 || s.next-s.lowest >= 2*limits.SessionOpenMax {
		return &errs.Error{Code: errs.Overloaded, Message: "too many requests are outstanding on this node", RetryAfter: time.Second}
	}
	// Publishes that wait for a zone's disk may use up the session's byte limit, so small commands such as acknowledgements are limited
	// only by count.
	if n > smallCommand && s.bytes > 0 && s.bytes+int64(n) > s.bytesMax {
		return &errs.Error{Code: errs.Overloaded, Message: "this node's request queue is full", RetryAfter: time.Second}
	}
	return nil
}

// takeLocked assigns call c a sequence number and registers it as outstanding.
func (s *Session) takeLocked(c *Call) {
	s.numberLocked(c)
	s.open++
	s.bytes += int64(len(c.first.Bytes))
	if !c.deadline.IsZero() {
		s.timed++
	}
}

func (s *Session) numberLocked(c *Call) {
	c.number, c.resultWeight = s.next, s.resultWeight
	s.next++
	s.numberedAt = s.now()
	if n := uint64(len(s.calls)); s.next-s.lowest > n {
		bigger := make([]*Call, 2*n)
		for i := s.lowest; i < c.number; i++ {
			bigger[i%(2*n)] = s.calls[i%n]
		}
		s.calls = bigger
	}
	s.calls[c.number%uint64(len(s.calls))] = c
}

// forgetLocked removes c from the outstanding calls, so that the session's lowest outstanding sequence number can advance past it.
func (s *Session) forgetLocked(c *Call) {
	if c.ordered {
		c.ordered = false
		if c.isHeld {
			s.orderedHeld--
		}
		if c.before != nil {
			c.before.next = c.next
		} else {
			s.orderedFirst = c.next
		}
		if c.next != nil {
			c.next.before = c.before
		} else {
			s.orderedLast = c.before
		}
		c.before, c.next = nil, nil
	}
	n := uint64(len(s.calls))
	s.calls[c.number%n] = nil
	for s.lowest < s.next && s.calls[s.lowest%n] == nil {
		s.lowest++
	}
}

// findLocked returns the call with that number, nil when its outcome is known.
func (s *Session) findLocked(number uint64) *Call {
	if number < s.lowest || number >= s.next {
		return nil
	}
	return s.calls[number%uint64(len(s.calls))]
}

// sessionChanged reports whether call c may have been applied under an earlier session ID, so that the engine could not deduplicate a
// retry.
func (c *Call) sessionChanged(id proto.SessionID) bool { return c.proposed && c.session != id }

// sendLocked builds c's next attempt, addressed to the current leader.
func (s *Session) sendLocked(c *Call) *command.Op {
	o := &c.first
	if c.current != nil {
		o = &command.Op{Request: c.first.Request}
	}
	c.attempt++
	c.sent++
	s.unholdLocked(c)
	c.sentTo = s.route.Node
	o.Local = s.route.Node == s.self
	c.session = s.id
	c.current = o
	c.origin.Sent(origin.Command{Session: uint64(s.id), Number: c.number})
	o.Session, o.Number, o.Lowest, o.Attempt = s.id, c.number, s.lowest, c.attempt
	o.Repeat = c.proposed || o.Tag.Recalls() // only the log has the result
	o.Ordered = c.ordered
	if o.Ordered {
		o.Floor = s.orderedFirst.number
		if c.before != nil {
			o.After = c.before.number
		}
	}
	if !c.waitUntil.IsZero() {
		o.WaitUntil = c.waitUntil
		slice := s.slice - s.slice/2*time.Duration(c.number%renewRounds)/renewRounds
		if end := s.now().Add(slice); end.Before(c.waitUntil) {
			o.WaitUntil = end
		}
	}
	o.From = s
	return o
}

// sendOne sends one command to the leader. If that fails, it waits for a retry.
func (s *Session) sendOne(to proto.NodeID, o *command.Op) {
	s.sendAll(to, o.Alone())
}

// takeBackLocked withdraws c's current attempt and reports whether it is certain that no node proposed it.
func (c *Call) takeBackLocked() bool {
	if c.proposed {
		return false
	}
	if c.isHeld || c.sentTo == "" {
		return true
	}
	return c.current.Local && c.current.Withdraw()
}

// holdLocked adds call c to the calls that wait until they can be sent.
func (s *Session) holdLocked(c *Call) {
	if c.isHeld {
		return
	}
	c.isHeld = true
	if c.ordered {
		s.orderedHeld++
	}
	c.heldAt = s.now()
	c.sentTo = ""
	s.held = append(s.held, c)
	if !s.mustHoldLocked(c) {
		syncutil.Signal(s.kick)
	}
}

// unholdLocked marks c as no longer waiting to be sent.
func (s *Session) unholdLocked(c *Call) {
	if c.isHeld && c.ordered {
		s.orderedHeld--
	}
	c.isHeld = false // c stays in the list of unsent calls, but is skipped when those are sent
}

// endLocked finishes c with the given reply or error.
func (s *Session) endLocked(c *Call, reply *Reply, err *errs.Error) {
	s.forgetLocked(c)
	s.open--
	s.bytes -= int64(len(c.first.Bytes))
	s.resultWeight++
	if reply != nil {
		s.resultWeight += uint64(reply.Given() + valueBytes(&reply.Result)>>10)
	}
	s.unholdLocked(c)
	if !c.abandoned.IsZero() {
		return
	}
	s.setOutcomeLocked(c, reply, err)
}

// valueBytes is the size of the Valkey replies in a result. The engine keeps them until the session's lowest outstanding sequence number
// has passed the command.
func valueBytes(r *proto.Result) int {
	if r.Stream == nil {
		return 0
	}
	n := len(r.Stream.Value)
	for i := range r.Stream.Exec {
		x := &r.Stream.Exec[i]
		n += valueBytes(&x.Result)
		if x.Answer != nil && x.Answer.Stream != nil {
			n += len(x.Answer.Stream.Value)
		}
	}
	return n
}

// complete handles the outcome of one attempt to send a command to the leader.
func (s *Session) complete(number uint64, attempt uint32, reply *Reply, out command.Outcome) {
	s.mu.Lock()
	c := s.findLocked(number)
	if c == nil || c.attempt != attempt && (out.Kind != command.Replied || reply.Index == 0) {
		// This is a late outcome of an earlier attempt to send the command, so ignore it. Only a result from the log holds for every
		// attempt. The reply of a script that wrote nothing, or of a long poll whose group was deleted,
		// is not from the log, and the current attempt may still write or lease.
		if c != nil && out.Proposed {
			c.proposed = true
		}
		s.unlock()
		return
	}
	switch out.Kind {
	case command.Replied:
		if reply.Code == errs.SessionClosed {
			s.closedLocked(c)
			s.unlock()
			return
		}
		if reply.Code == errs.OutcomeUnknown && !c.restoreLocked(reply) {
			break
		}
		abandoned := !c.abandoned.IsZero()
		if c.stoppedEarly(reply) && !abandoned {
			s.deferAndUnlock(c)
			return
		}
		s.endLocked(c, reply, nil)
		s.unlock()
		if abandoned && len(reply.Deliveries) > 0 {
			s.release(c.first.Bytes, reply.Deliveries)
		}
		return
	case command.Refused:
		s.endLocked(c, nil, out.Err)
	case command.Again:
		c.proposed = c.proposed || out.Proposed
		if !c.abandoned.IsZero() && !c.proposed {
			s.endLocked(c, new(Reply), nil)
			break
		}
		s.holdLocked(c)
	case command.Deferred:
		switch {
		case c.isHeld || c.proposed && c.waitUntil.IsZero(): // another leader may apply it under this number
			s.holdLocked(c)
		case !c.abandoned.IsZero() || c.stopped:
			s.endLocked(c, new(Reply), nil)
		default:
			s.deferAndUnlock(c)
			return
		}
	case command.StillWaiting:
		if c.isHeld && c.abandoned.IsZero() {
			// The long poll was cancelled because of a leader change, and will be resent. Ignore the old leader's empty result, because no
			// quorum confirmed it.
			break
		}
		if !c.abandoned.IsZero() || !s.now().Before(c.waitUntil) || s.roomLocked(0) != nil {
			s.endLocked(c, reply, nil)
			break
		}
		s.renumberAndUnlock(c) // no result is recorded under the long poll's old sequence number
		return
	}
	s.unlock()
}

// stoppedEarly reports whether a reply is that of a receive which has delivered nothing yet, and which the session repeats.
func (c *Call) stoppedEarly(r *Reply) bool {
	return r.Next != 0 && c.first.Is(trait.Leases) && !c.ordered
}

// deferAndUnlock repeats a call that waits for a large group, unless the session takes no new calls.
func (s *Session) deferAndUnlock(c *Call) {
	if err := cmp.Or(s.closing, s.roomLocked(0)); err != nil {
		s.endLocked(c, nil, err)
		s.unlock()
		return
	}
	c.deferred = true
	s.renumberAndUnlock(c)
}

// renumberAndUnlock resends a call that can have no effect under its sequence number. The new one lets the session's lowest
// outstanding number advance.
func (s *Session) renumberAndUnlock(c *Call) {
	s.forgetLocked(c)
	s.numberLocked(c)
	c.proposed = false
	if s.mustHoldLocked(c) {
		s.holdLocked(c)
		s.unlock()
		return
	}
	to, o := s.route.Node, s.sendLocked(c)
	s.unlock()
	s.sendOne(to, o)
}

// Finish implements origin: it receives the outcome of an attempt of one of the session's commands.
func (s *Session) Finish(o *command.Op, out command.Outcome) {
	pause.Point("session: outcome")
	o.Reply.Zones, o.Reply.Bare = out.Zones, o.Local
	s.complete(o.Number, o.Attempt, &o.Reply, out)
}

// finishAll finishes commands that have replies, all under one lock.
func (s *Session) finishAll(ops []*command.Op) {
	pause.Point("session: replies")
	s.mu.Lock()
	defer s.unlock()
	s.finished = slices.Grow(s.finished, len(ops))
	for _, o := range ops {
		if !o.MarkEnded() {
			continue
		}
		o.Reply.Bare = o.Local
		c := s.findLocked(o.Number)
		switch {
		case c == nil:
		case c.current != o, !c.abandoned.IsZero(), c.stoppedEarly(&o.Reply),
			o.Reply.Code == errs.SessionClosed, o.Reply.Code == errs.OutcomeUnknown:
			// Fall back to the general method complete for these rare cases. It takes the lock itself.
			s.unlock()
			s.complete(o.Number, o.Attempt, &o.Reply, command.Outcome{Kind: command.Replied, Zones: o.Reply.Zones})
			s.mu.Lock()
		default:
			s.endLocked(c, &o.Reply, nil)
		}
	}
}

// closedLocked handles a result that says that the client session was closed (SessionClosed), so that this attempt had no effect. If it was
// the only attempt, the call is resent once a new session is open. Otherwise its outcome is unknown.
func (s *Session) closedLocked(c *Call) {
	if s.id == c.session {
		s.id = 0
	}
	if !c.proposed && c.sent == 1 && c.abandoned.IsZero() {
		c.sent = 0
		s.holdLocked(c)
		return
	}
	s.endLocked(c, nil, errs.Of(errs.OutcomeUnknown))
}

// endWait ends a long poll early. It returns any messages that were delivered meanwhile, or an empty result.
func (s *Session) endWait(c *Call) {
	pause.Point("session: end wait")
	s.mu.Lock()
	var to proto.NodeID
	var o *command.Op
	if s.findLocked(c.number) == c && c.abandoned.IsZero() && !c.waitUntil.IsZero() {
		to, o = s.endWaitLocked(c)
	}
	s.unlock()
	if to != "" {
		s.sender.withdraw(to, o)
	}
}

// endWaitLocked ends a long poll early. It returns the attempt that the caller must cancel, and the node that has it.
func (s *Session) endWaitLocked(c *Call) (to proto.NodeID, o *command.Op) {
	c.stopped = true
	switch {
	case c.isHeld && !c.proposed:
		s.endLocked(c, new(Reply), nil)
		return "", nil
	case c.isHeld:
		c.waitUntil = s.now()
		return "", nil
	default:
		c.waitUntil = s.now()
		return c.sentTo, c.current
	}
}

// abandon gives up a call whose caller no longer waits for its outcome.
func (s *Session) abandon(c *Call) {
	pause.Point("session: abandon")
	s.mu.Lock()
	if s.findLocked(c.number) != c || !c.abandoned.IsZero() {
		s.mu.Unlock()
		return // the call has already finished
	}
	to, o := s.giveUpLocked(c)
	s.unlock()
	if to != "" {
		s.sender.withdraw(to, o)
	}
}

// giveUpLocked ends a call before its outcome is known, and returns the attempt that the caller must cancel and the node that has it.
func (s *Session) giveUpLocked(c *Call) (to proto.NodeID, o *command.Op) {
	var err *errs.Error
	possible := !c.takeBackLocked()
	switch {
	case possible:
		err = errs.Of(errs.OutcomeUnknown)
	case s.route.Node == "":
		err = errs.Of(errs.NoLeader)
	case c.deferred:
		err = errs.New(errs.Overloaded, "the group is still working through a change of its backlog")
	default:
		err = errs.Of(errs.NotLeader)
	}
	if err.Code != errs.OutcomeUnknown {
		err.RetryAfter = time.Second
	}
	to, o = c.sentTo, c.current
	if possible && c.first.Is(trait.Leases) {
		// Keep the call outstanding, so that any messages it leased can be released when its outcome arrives.
		c.abandoned = s.now()
		s.setOutcomeLocked(c, nil, err)
		return to, o
	}
	s.endLocked(c, nil, err)
	c.abandoned = s.now()
	return to, o
}

// SetRoute sets the current leader. All outstanding calls are resent to a new leader under the same numbers, because the old one may
// never respond and applying is idempotent.
func (s *Session) SetRoute(r Route) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r == s.route {
		return
	}
	s.route = r
	if r.Node != "" {
		pause.EndBurst()
	}
	for n := s.lowest; n < s.next; n++ {
		c := s.calls[n%uint64(len(s.calls))]
		if c == nil || c.isHeld {
			continue
		}
		c.proposed = !c.takeBackLocked()
		s.holdLocked(c)
		c.heldAt = time.Time{} // a new leader needs no retry delay
	}
	syncutil.Signal(s.kick)
}

func (s *Session) opened(id proto.SessionID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.id = id
	s.numberedAt = s.now() // opening the session counts as activity, so no keep-alive command is due yet
	syncutil.Signal(s.kick)
}

// A withdrawal is a command to take back from the node it was sent to, once the session's mutex is released.
type withdrawal struct {
	to proto.NodeID
	o  *command.Op
}

// Refuse makes all new calls fail with err, and ends the long polls.
func (s *Session) Refuse(err *errs.Error) {
	s.mu.Lock()
	if s.closing == nil {
		s.closing = err
	}
	var out []withdrawal
	for n := s.lowest; n < s.next; n++ {
		c := s.calls[n%uint64(len(s.calls))]
		if c == nil || c.waitUntil.IsZero() || !c.abandoned.IsZero() {
			continue
		}
		if to, o := s.endWaitLocked(c); to != "" {
			out = append(out, withdrawal{to, o})
		}
	}
	s.unlock()
	for _, w := range out {
		s.sender.withdraw(w.to, w.o)
	}
}

// Run sends the calls that had to wait and enforces deadlines, until stop is closed.
func (s *Session) Run(stop <-chan struct{}) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		timer.Reset(s.flush())
		select {
		case <-stop:
			return
		case <-s.kick:
		case <-timer.C:
		}
	}
}

// Renewals resends old long polls under new sequence numbers until stop is closed, so that the session's lowest outstanding number can
// advance.
func (s *Session) Renewals(stop <-chan struct{}) {
	t := time.NewTicker(time.Second / renewRounds)
	defer t.Stop()
	for round := uint64(0); ; round++ {
		select {
		case <-stop:
			return
		case <-t.C:
			s.renew(round % renewRounds)
		}
	}
}

// renew resends long polls under new sequence numbers if their old ones make the engine keep too many results. turn selects which fraction
// of the polls to handle in this round. It cancels them on the leader, which causes the resend.
func (s *Session) renew(turn uint64) {
	var ops []*command.Op
	s.mu.Lock()
	to, soon := s.route.Node, s.now().Add(time.Second)
	for n := s.lowest; n < s.next; n++ {
		c := s.calls[n%uint64(len(s.calls))]
		if c == nil {
			continue
		}
		if s.resultWeight-c.resultWeight < heldBackMax || c.waitUntil.IsZero() {
			break // an earlier call that is not a long poll is still outstanding, so giving later polls new sequence numbers frees nothing
		}
		// Give a long poll a new sequence number only in the round assigned to it, or in any round once half of the range of numbers that a
		// session may have outstanding is in use.
		mine := n%renewRounds == turn || s.next-s.lowest >= limits.SessionOpenMax/2
		if mine && !c.isHeld && c.waitUntil.After(soon) {
			ops = append(ops, c.current)
		}
	}
	s.mu.Unlock()
	for _, o := range ops {
		s.sender.withdraw(to, o)
	}
}

// deadlineEvery is how often the deadlines of calls are checked.
const deadlineEvery = 100 * time.Millisecond

// flush fails the calls whose deadline has passed, and sends the unsent calls that are due, in number order. It returns the delay until the
// next flush.
func (s *Session) flush() time.Duration {
	s.expire()
	now := s.now()
	s.mu.Lock()
	defer s.unlock()
	s.sweepLocked(now)
	next := deadlineEvery
	if s.id == 0 || s.route.Node == "" || len(s.held) == 0 {
		s.held = slices.DeleteFunc(s.held, func(c *Call) bool { return !c.isHeld })
		return next
	}
	slices.SortFunc(s.held, func(a, b *Call) int { return cmp.Compare(a.number, b.number) })
	var batch []*command.Op
	rest := s.held[:0]
	blocked := false // set once a pipelined call has to wait, so that later ones wait too
	for _, c := range s.held {
		var wait time.Duration
		switch {
		case s.mustHoldLocked(c):
			wait = AgainDelay
		case c.sent > 0:
			wait = AgainDelay - now.Sub(c.heldAt)
		}
		switch {
		case !c.isHeld:
		case c.sessionChanged(s.id):
			s.endLocked(c, nil, errs.Of(errs.OutcomeUnknown))
		case c.ordered && blocked:
			rest = append(rest, c)
		case wait > 0:
			rest = append(rest, c)
			blocked = blocked || c.ordered
			next = min(next, wait)
		case c.ordered:
			s.unholdLocked(c)
			s.passLocked(c)
		default:
			batch = append(batch, s.sendLocked(c))
		}
	}
	clear(s.held[len(rest):])
	s.held = rest
	to := s.route.Node
	if len(batch) > 0 {
		s.unlock()
		s.sendAll(to, batch)
		s.mu.Lock()
	}
	s.pumpLocked()
	return next
}

// busyWaitMax bounds how long a call waits beyond its timeout for a leader that is busy with transactions.
const busyWaitMax = 5 * time.Minute

// expire fails the calls whose deadline has passed. A call's timeout restarts whenever the log shows that the leader is busy with scripts
// or large transactions.
func (s *Session) expire() {
	var out []withdrawal
	busy := false
	if s.busyMarks != nil {
		marks := s.busyMarks()
		busy, s.marks = marks != s.marks, marks
	}
	s.mu.Lock()
	if s.timed > 0 {
		now := s.now()
		for n := s.lowest; n < s.next; n++ {
			c := s.calls[n%uint64(len(s.calls))]
			if c == nil || c.deadline.IsZero() || !c.abandoned.IsZero() {
				continue
			}
			if until := now.Add(c.timeout); busy && c.sentTo != "" && c.extended < busyWaitMax {
				c.deadline, c.extended = until, c.extended+until.Sub(c.deadline)
			}
			if now.Before(c.deadline) {
				continue
			}
			if to, o := s.giveUpLocked(c); to != "" {
				out = append(out, withdrawal{to, o})
			}
			if c.err.Code == errs.OutcomeUnknown {
				c.err.Cause = context.DeadlineExceeded
			}
		}
	}
	s.unlock()
	for _, w := range out {
		s.sender.withdraw(w.to, w.o)
	}
}

// sweepLocked forgets the calls whose callers gave up at least AbandonedMax ago and that still have no outcome.
func (s *Session) sweepLocked(now time.Time) {
	for n := s.lowest; n < s.next; n++ {
		c := s.calls[n%uint64(len(s.calls))]
		if c == nil {
			continue
		}
		if c.abandoned.IsZero() {
			break // this call still has a caller and stays outstanding, so forgetting later calls would not advance the lowest outstanding sequence number
		}
		if now.Sub(c.abandoned) < AbandonedMax {
			break
		}
		s.endLocked(c, new(Reply), nil)
	}
}

// Close fails all outstanding calls: with an unknown outcome if they may have been proposed, and otherwise with err.
func (s *Session) Close(err *errs.Error) {
	s.mu.Lock()
	defer s.unlock()
	if s.closing == nil {
		s.closing = err
	}
	for n := s.lowest; n < s.next; n++ {
		c := s.calls[n%uint64(len(s.calls))]
		if c == nil {
			continue
		}
		if !c.takeBackLocked() {
			s.endLocked(c, nil, errs.Of(errs.OutcomeUnknown))
		} else {
			s.endLocked(c, nil, s.closing)
		}
	}
	s.held = nil
}

// Outstanding returns the number of calls that are waiting for an outcome.
func (s *Session) Outstanding() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open
}
