package proposal

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// unruly stands for the nodes behind a session and the network between: ops arrive late, connections break with what
// they carry, replies get lost, leaders change, and each leader judges by its batcher's rule of order, when an op comes and
// when its entry is made. What passes is applied in the order of the entries, once.
type unruly struct {
	in  *Session
	rnd *rand.Rand

	mu     sync.Mutex
	leader proto.NodeID
	// order judges for the leader of the moment.
	order *batcher
	// inOrder off is the negative control.
	inOrder bool
	// conns are what is on its way, by connection; ops of one connection arrive in order. queue is the leader's.
	conns   [][]*command.Op
	queue   []*command.Op
	applied map[uint64]uint64 // number → place
	places  []uint64          // numbers by place
}

func (u *unruly) send(to proto.NodeID, ops []*command.Op) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.rnd.IntN(20) == 0 {
		return false
	}
	if len(u.conns) == 0 || u.rnd.IntN(4) == 0 {
		u.conns = append(u.conns, nil) // a new connection beside the old ones
	}
	last := len(u.conns) - 1
	u.conns[last] = append(u.conns[last], ops...)
	return true
}

func (u *unruly) withdraw(proto.NodeID, *command.Op) {}

// judge decides whether an op goes on at one place of its lane. It returns the end of one that does not.
func (u *unruly) judge(o *command.Op, place func(*sessionOrder) *order) (end func()) {
	if !u.inOrder {
		return nil
	}
	u.order.mu.Lock()
	defer u.order.mu.Unlock()
	at := place(u.order.orderLocked(o.Session))
	switch {
	case !o.Repeat && u.rnd.IntN(20) == 0:
		at.leaveOut(o)
		if u.rnd.IntN(3) == 0 {
			return func() { o.EndAgain(true) } // the refusal got lost
		}
		return func() { o.End(command.Outcome{Kind: command.Refused, Err: errs.Of(errs.Overloaded)}) }
	case !at.accept(o):
		return func() { o.EndAgain(false) }
	}
	return nil
}

// handle is an op's arrival at the leader of the moment.
func (u *unruly) handle(o *command.Op) {
	u.mu.Lock()
	end := u.judge(o, func(l *sessionOrder) *order { return &l.queued })
	if end == nil {
		u.queue = append(u.queue, o)
		end = func() {}
	}
	u.mu.Unlock()
	end()
}

// propose makes an entry of what is first in the queue, and applies it.
func (u *unruly) propose() {
	u.mu.Lock()
	ops := u.queue[:min(len(u.queue), 1+u.rnd.IntN(8))]
	u.queue = u.queue[len(ops):]
	var ends []func()
	for _, o := range ops {
		end := u.judge(o, func(l *sessionOrder) *order { return &l.proposed })
		if end == nil {
			end = u.apply(o)
		}
		ends = append(ends, end)
	}
	u.mu.Unlock()
	for _, end := range ends {
		end()
	}
}

// apply returns the op's end.
func (u *unruly) apply(o *command.Op) (end func()) {
	place, again := u.applied[o.Number]
	if !again {
		place = uint64(len(u.places))
		u.applied[o.Number] = place
		u.places = append(u.places, o.Number)
	}
	o.Reply.Result = proto.Result{Repeat: again, Original: proto.MessageID{Index: place}}
	if u.rnd.IntN(6) == 0 {
		return func() { o.EndAgain(true) } // the reply got lost
	}
	return func() { o.End(command.Outcome{Kind: command.Replied}) }
}

// step lets something happen.
func (u *unruly) step() {
	u.mu.Lock()
	var do []func()
	if u.rnd.IntN(4) == 0 {
		do = append(do, u.propose)
	}
	if n := len(u.conns); n > 0 {
		i := u.rnd.IntN(n)
		switch ops := u.conns[i]; {
		case len(ops) == 0:
			u.conns = slices.Delete(u.conns, i, i+1)
		case u.rnd.IntN(12) == 0:
			for _, o := range ops {
				do = append(do, func() { o.EndAgain(true) })
			}
			u.conns = slices.Delete(u.conns, i, i+1)
		default:
			o := ops[0]
			u.conns[i] = ops[1:]
			do = append(do, func() { u.handle(o) })
		}
	}
	var r Route
	change := u.rnd.IntN(60) == 0
	if change {
		// The order begins anew with each leader. What still flies to the old one is lost to it.
		u.leader = []proto.NodeID{"b", "c", "d"}[u.rnd.IntN(3)]
		u.order = &batcher{}
		for _, ops := range append(u.conns, u.queue) {
			for _, o := range ops {
				do = append(do, func() { o.EndAgain(true) })
			}
		}
		u.conns, u.queue = nil, nil
		r = Route{Node: u.leader, Term: uint64(u.rnd.IntN(1000))}
	}
	u.mu.Unlock()
	if change {
		u.in.SetRoute(r)
	}
	for _, f := range do {
		f()
	}
	u.in.flush()
}

// pipeline submits commands through an unruly network and returns how many of the applied ones are out of order.
func pipeline(t *testing.T, seed uint64, inOrder bool) (violations int) {
	u := &unruly{rnd: rand.New(rand.NewPCG(seed, 5)), inOrder: inOrder, order: &batcher{}, applied: make(map[uint64]uint64)}
	var now atomic.Int64
	u.in = newSession("self", u, func() time.Time { return time.Unix(0, now.Add(int64(time.Millisecond))) }, 1<<30)
	u.in.opened(1)
	const commands = 400
	var told, refused atomic.Int64
	for i := range commands {
		c := &Call{first: command.Op{Request: command.Request{Bytes: fmt.Append(nil, i), Kind: proto.CmdTick}}, ordered: true}
		var times atomic.Int32
		c.notify = func(c *Call) {
			if times.Add(1) > 1 {
				t.Errorf("command %d: told twice", i)
			}
			if c.err != nil {
				if c.err.Code != errs.Overloaded {
					t.Errorf("command %d: %v", i, c.err)
				}
				refused.Add(1)
			}
			told.Add(1)
		}
		u.in.submit(c)
		for range u.rnd.IntN(3) {
			u.step()
		}
	}
	for told.Load() < commands {
		u.step()
	}
	if n := u.in.Outstanding(); n != 0 || u.in.orderedFirst != nil || u.in.orderedLast != nil || u.in.orderedHeld != 0 {
		t.Errorf("seed %d: %d calls are left, %d of them held, list %v to %v", seed, n, u.in.orderedHeld, u.in.orderedFirst, u.in.orderedLast)
	}
	highest := uint64(0)
	for _, number := range u.places {
		if number < highest {
			violations++
		}
		highest = max(highest, number)
	}
	if got := int64(len(u.places)) + refused.Load(); got != commands {
		t.Errorf("seed %d: %d commands applied and %d refused, of %d", seed, len(u.places), refused.Load(), commands)
	}
	return violations
}

// R12: whatever becomes of connections, replies and leaders, submitted commands are applied in their order and once.
// Without the leader's rule they are not: the test sees the difference.
func TestSubmittedCommandsStayInOrder(t *testing.T) {
	seed := testenv.Seed(t)
	rounds := uint64(30)
	if testenv.Campaign() {
		rounds = 3000
	}
	without := 0
	for i := range rounds {
		if n := pipeline(t, seed+i, true); n > 0 {
			t.Fatalf("seed %d: %d commands were applied after later ones", seed+i, n)
		}
		without += pipeline(t, seed+i, false)
	}
	if without == 0 {
		t.Error("the negative control kept the order too")
	}
}

// A submitted command that has a deadline ends by it, once, and says whether it may have been proposed.
func TestSubmitDeadline(t *testing.T) {
	var now atomic.Int64
	s := &quietSender{}
	in := newSession("self", s, func() time.Time { return time.Unix(0, now.Load()) }, 1<<20)
	in.opened(1)
	codes := make(chan errs.Code, 2)
	submit := func() {
		in.submit(&Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdTick}}, ordered: true, deadline: time.Unix(0, now.Load()).Add(time.Second),
			notify: func(c *Call) { codes <- errs.CodeOf(c.err) }})
	}
	submit() // nobody leads: held
	in.flush()
	select {
	case code := <-codes:
		t.Fatalf("told %v before the deadline", code)
	default:
	}
	now.Add(int64(2 * time.Second))
	in.flush()
	if code := <-codes; code != errs.NoLeader {
		t.Fatalf("held: %v", code)
	}
	in.SetRoute(Route{Node: "b", Term: 1})
	submit()
	now.Add(int64(2 * time.Second))
	in.flush()
	if code := <-codes; code != errs.OutcomeUnknown {
		t.Fatalf("sent: %v", code)
	}
	if n := in.Outstanding(); n != 0 || in.timed != 0 || in.orderedFirst != nil {
		t.Fatalf("%d calls are left, %d with a deadline", n, in.timed)
	}
	s.sent()[0].End(command.Outcome{Kind: command.Replied}) // too late: told already
	select {
	case code := <-codes:
		t.Fatalf("told again: %v", code)
	default:
	}
}

// refusing is a batcher that refuses publishes, as one does whose disk is full. Its ordered ops are brought by hand.
type refusing struct{ *fedBatcher }

func newRefusing(t *testing.T) refusing {
	c := refusing{newFedBatcher(t)}
	c.env.refuse = func(kind proto.Kind, _ Workload, _ bool, _ Require) *errs.Error {
		if kind == proto.CmdPublish {
			return errs.Of(errs.DiskFull)
		}
		return nil
	}
	return c
}

func (c refusing) publish(number, after, floor uint64) {
	o := publishOp(number, 10, &c.out)
	o.Ordered, o.After, o.Floor = true, after, floor
	c.enqueue(o)
}

// ack brings a command that is not refused.
func (c refusing) ack(number, after, floor uint64, size int) {
	c.enqueue(&command.Op{Session: 1, Number: number, Lowest: 1, Ordered: true, After: after, Floor: floor,
		Bytes: make([]byte, size), Kind: proto.CmdStreamAck, From: &c.out})
}

// proposes makes the next entry and compares the numbers of its ops.
func (c refusing) proposes(want ...uint64) {
	c.t.Helper()
	var got []uint64
	if b, _ := c.next(); b != nil {
		for _, o := range b.ops {
			got = append(got, o.Number)
		}
		c.take(b.entry)
	}
	if !slices.Equal(got, want) {
		c.t.Fatalf("proposed %v, want %v", got, want)
	}
}

func (c refusing) ended(want command.OutcomeKind, numbers ...uint64) {
	c.t.Helper()
	for _, number := range numbers {
		if got, ok := c.out.of(number); !ok || got.Kind != want || got.Proposed {
			c.t.Fatalf("op %d: %+v, %v", number, got, ok)
		}
	}
}

// What comes behind a refused command is not accepted until its origin knows of the refusal: the refusal may get lost,
// and the command come again. Behind one that was never accepted nothing is.
func TestBatcherOrder(t *testing.T) {
	c := newRefusing(t)
	c.setMode(Gathering)
	c.ack(4, 3, 1, 10)
	c.ended(command.Again, 4)
	c.publish(1, 0, 1)
	c.ack(2, 1, 1, 10)
	c.setMode(Open)
	c.proposes()
	c.ended(command.Refused, 1)
	c.ended(command.Again, 2)
	c.ack(3, 2, 2, 10) // the origin knows of 1, not yet of 2
	c.proposes()
	c.ended(command.Again, 3)
	c.ack(2, 0, 2, 10)
	c.ack(3, 2, 2, 10)
	c.proposes(2, 3)
}

// Refused publishes hold up what lies between them once at most, however many follow.
func TestBatcherOrderBesideRefusals(t *testing.T) {
	c := newRefusing(t)
	c.publish(1, 0, 1)
	c.ack(2, 1, 1, 10)
	c.publish(3, 2, 1)
	c.ack(4, 3, 1, 10)
	c.proposes()
	c.ended(command.Refused, 1, 3)
	c.ended(command.Again, 2, 4)
	c.ack(2, 0, 2, 10)
	c.ack(4, 2, 2, 10)
	c.publish(5, 4, 2)
	c.ack(6, 5, 2, 10)
	c.proposes(2, 4)
	c.ended(command.Refused, 5)
	c.ended(command.Again, 6)
}

// A command that comes again is not overtaken by one that was behind it and still waits for an entry.
func TestBatcherOrderAcrossEntries(t *testing.T) {
	c := newRefusing(t)
	const large = limits.EntryBytesTarget // an entry of its own
	c.publish(1, 0, 1)
	c.ack(2, 1, 1, large)
	c.ack(3, 2, 1, 10)
	c.proposes()
	c.proposes()
	c.ended(command.Again, 2)
	c.ack(2, 0, 2, large)
	c.proposes()
	c.ended(command.Again, 3)
	c.proposes(2)
}
