package proposal

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/proposal/command"
	"tercet.dev/tercet/raft/internal/proposal/longpoll"
)

// fakeCluster stands for everything behind a session: nodes of which one leads, whose replies may be lost, late, or
// given by several. Like the engine it applies each number once and refuses those below the lowest.
type fakeCluster struct {
	t  *testing.T
	in *Session

	mu      sync.Mutex
	rnd     *rand.Rand
	leader  proto.NodeID
	applied map[uint64]proto.MessageID // number → what it made
	lowest  uint64
	next    uint64
	late    []func()
	dropped int
}

func (f *fakeCluster) send(to proto.NodeID, ops []*command.Op) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.rnd.IntN(10) == 0 {
		return false
	}
	for _, o := range ops {
		f.late = append(f.late, func() { f.handle(to, o) })
	}
	return true
}

func (f *fakeCluster) withdraw(proto.NodeID, *command.Op) {}

// handle is what happens to an op at a node, some time after it was sent.
func (f *fakeCluster) handle(to proto.NodeID, o *command.Op) {
	if o.Phase.Load() == command.Withdrawn {
		return
	}
	f.mu.Lock()
	if to != f.leader && f.rnd.IntN(4) > 0 {
		f.mu.Unlock()
		o.EndAgain(false)
		return
	}
	// Proposed. A deposed leader's entry may be applied as well: it then came before the new leader's.
	o.Phase.CompareAndSwap(command.Queued, command.Proposed)
	if o.Lowest > f.lowest {
		f.lowest = o.Lowest
		for n := range f.applied {
			if n < f.lowest {
				delete(f.applied, n)
			}
		}
	}
	if o.Number < f.lowest {
		o.Reply.Result.Code = errs.SessionClosed
	} else {
		id, again := f.applied[o.Number]
		if !again {
			f.next++
			id = proto.MessageID{Index: f.next}
			f.applied[o.Number] = id
		}
		o.Reply.Result = proto.Result{Repeat: again, Original: id}
	}
	lost := f.rnd.IntN(5) == 0
	f.dropped++
	f.mu.Unlock()
	if lost {
		o.EndAgain(true)
		return
	}
	o.End(command.Outcome{Kind: command.Replied})
}

// step lets something happen.
func (f *fakeCluster) step() {
	f.mu.Lock()
	var do func()
	if n := len(f.late); n > 0 {
		i := f.rnd.IntN(n)
		do = f.late[i]
		f.late[i] = f.late[n-1]
		f.late = f.late[:n-1]
	}
	change := f.rnd.IntN(30) == 0
	var r Route
	if change {
		f.leader = []proto.NodeID{"self", "b", "c"}[f.rnd.IntN(3)]
		r = Route{Node: f.leader, Term: uint64(f.rnd.IntN(1000))}
	}
	f.mu.Unlock()
	if change {
		f.in.SetRoute(r)
	}
	if do != nil {
		do()
	}
	f.in.flush()
}

// Whatever becomes of routes and replies: each command takes effect once, its caller gets that effect's result, and
// the lowest number never passes one whose outcome is awaited.
func TestSessionDoesEachCommandOnce(t *testing.T) {
	seed := testenv.Seed(t)
	f := &fakeCluster{t: t, rnd: rand.New(rand.NewPCG(seed, 3)), applied: make(map[uint64]proto.MessageID)}
	var clock sync.Mutex
	now := time.Unix(0, 0)
	f.in = newSession("self", f, func() time.Time {
		clock.Lock()
		defer clock.Unlock()
		now = now.Add(time.Millisecond)
		return now
	}, 1<<30)
	f.in.opened(1)
	const callers, each = 20, 100
	var wg sync.WaitGroup
	var mu sync.Mutex
	effects := make(map[proto.MessageID]string)
	for k := range callers {
		wg.Go(func() {
			for i := range each {
				c := &Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdPublish}}}
				r, err := f.in.Do(context.Background(), c)
				if err != nil {
					t.Errorf("caller %d, command %d: %v", k, i, err)
					return
				}
				mu.Lock()
				who := fmt.Sprint(k, "/", i)
				if other, taken := effects[r.Original]; taken {
					t.Errorf("%s and %s got the same effect", who, other)
				}
				effects[r.Original] = who
				mu.Unlock()
			}
		})
	}
	done := make(chan struct{})
	go func() { wg.Wait(); close(done) }()
	for {
		select {
		case <-done:
			if int(f.next) != callers*each || len(effects) != callers*each {
				t.Fatalf("%d commands had %d effects", callers*each, f.next)
			}
			if n := f.in.Outstanding(); n != 0 {
				t.Fatalf("%d calls are left", n)
			}
			return
		default:
			f.step()
		}
	}
}

// quietSender takes everything and says nothing.
type quietSender struct {
	mu        sync.Mutex
	ops       []*command.Op
	withdrawn []*command.Op
}

func (s *quietSender) send(_ proto.NodeID, ops []*command.Op) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ops = append(s.ops, ops...)
	return true
}

func (s *quietSender) withdraw(_ proto.NodeID, o *command.Op) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.withdrawn = append(s.withdrawn, o)
}

func (s *quietSender) sent() []*command.Op {
	s.mu.Lock()
	defer s.mu.Unlock()
	return append([]*command.Op(nil), s.ops...)
}

// What a caller is told at its deadline depends on whether the command may have been proposed.
func TestSessionOutcomeAtTheDeadline(t *testing.T) {
	over, cancel := context.WithTimeout(context.Background(), 0)
	defer cancel()
	for _, c := range []struct {
		name string
		prep func(s *Session)
		want errs.Code
	}{
		{"no leader", func(s *Session) { s.opened(1) }, errs.NoLeader},
		{"session not open", func(s *Session) { s.SetRoute(Route{Node: "self"}) }, errs.NotLeader},
		{"queued here", func(s *Session) { s.opened(1); s.SetRoute(Route{Node: "self"}) }, errs.NotLeader},
		{"sent to another node", func(s *Session) { s.opened(1); s.SetRoute(Route{Node: "b"}) }, errs.OutcomeUnknown},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newSession("self", &quietSender{}, time.Now, 1<<20)
			c.prep(s)
			_, err := s.Do(over, &Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdPublish}}})
			if err == nil || err.Code != c.want {
				t.Fatalf("got %v, want %v", err, c.want)
			}
			if late := errors.Is(err, context.DeadlineExceeded); late != (err.Outcome() == errs.Unknown) {
				t.Errorf("%v names the deadline: %t", err, late)
			}
			if n := s.Outstanding(); n != 0 {
				t.Fatalf("%d calls are left", n)
			}
		})
	}
}

// A call that is waited for ends by its own time, and says that it was time: over HTTP that is a 504.
func TestSessionDeadline(t *testing.T) {
	s := newSession("self", &quietSender{}, time.Now, 1<<20)
	s.opened(1)
	s.SetRoute(Route{Node: "b"})
	stop := make(chan struct{})
	defer close(stop)
	go s.Run(stop)
	c := &Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdPublish}}, deadline: time.Now().Add(10 * time.Millisecond)}
	if _, err := s.Do(context.Background(), c); err == nil || err.Code != errs.OutcomeUnknown || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
}

// An abandoned receive keeps its number until it is known what it was given; that is released.
func TestSessionReleasesWhatAnAbandonedReceiveWasGiven(t *testing.T) {
	s := &quietSender{}
	in := newSession("self", s, time.Now, 1<<20)
	var released []proto.Delivery
	in.release = func(_ []byte, ds []proto.Delivery) { released = append(released, ds...) }
	in.opened(1)
	in.SetRoute(Route{Node: "b"})
	over, cancel := context.WithCancel(context.Background())
	cancel()
	c := &Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdReceive, Since: time.Now()}}, waitUntil: time.Now().Add(time.Hour)}
	if _, err := in.Do(over, c); err == nil || err.Code != errs.OutcomeUnknown {
		t.Fatalf("got %v", err)
	}
	o := s.sent()[0]
	if len(s.withdrawn) != 1 || s.withdrawn[0] != o || in.Outstanding() != 1 {
		t.Fatalf("withdrawn %v, outstanding %d", s.withdrawn, in.Outstanding())
	}
	o.Reply.Result.Deliveries = []proto.Delivery{{Count: 1}}
	o.End(command.Outcome{Kind: command.Replied})
	if len(released) != 1 || in.Outstanding() != 0 {
		t.Fatalf("released %v, outstanding %d", released, in.Outstanding())
	}
}

// Waiting that is stopped has an outcome: what the receive was given in the last moment, or nothing.
func TestSessionStopsWaiting(t *testing.T) {
	for _, c := range []struct {
		name string
		prep func(s *Session)
		end  func(o *command.Op)
		want int
	}{
		{"held", func(*Session) {}, nil, 0},
		{"nothing given", func(s *Session) { s.SetRoute(Route{Node: "b"}) }, func(o *command.Op) { o.End(command.Outcome{Kind: command.StillWaiting}) }, 0},
		{"given", func(s *Session) { s.SetRoute(Route{Node: "b"}) }, func(o *command.Op) {
			o.Reply.Result.Deliveries = []proto.Delivery{{Count: 1}}
			o.End(command.Outcome{Kind: command.Replied})
		}, 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := &quietSender{}
			in := newSession("self", s, time.Now, 1<<20)
			in.release = func([]byte, []proto.Delivery) { t.Error("released what the caller was given") }
			in.opened(1)
			c.prep(in)
			stop := make(chan struct{})
			type answer struct {
				r   Reply
				err *errs.Error
			}
			got := make(chan answer, 1)
			go func() {
				r, err := in.Do(context.Background(), &Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdReceive, Since: time.Now()}}, stop: stop,
					waitUntil: time.Now().Add(time.Hour)})
				got <- answer{r, err}
			}()
			poll(t, "the call", func() bool { return in.Outstanding() == 1 })
			if c.end != nil {
				poll(t, "the op", func() bool { return len(s.sent()) == 1 })
			}
			close(stop)
			if c.end != nil {
				poll(t, "the withdrawal", func() bool { s.mu.Lock(); defer s.mu.Unlock(); return len(s.withdrawn) == 1 })
				c.end(s.sent()[0])
			}
			if a := <-got; a.err != nil || len(a.r.Deliveries) != c.want {
				t.Fatalf("%+v, %v", a.r, a.err)
			}
			if n := in.Outstanding(); n != 0 {
				t.Fatalf("%d calls are left", n)
			}
		})
	}
}

// What a node says of a receive after the route has changed is no answer: it need not have led any more.
func TestSessionTakesNoOldWordForNothing(t *testing.T) {
	s := &quietSender{}
	now := time.Unix(100, 0)
	in := newSession("self", s, func() time.Time { return now }, 1<<20)
	in.opened(1)
	in.SetRoute(Route{Node: "b"})
	c := &Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdReceive, Since: now}}, waitUntil: now}
	var got []*Reply
	c.notify = func(c *Call) { got = append(got, c.reply) }
	in.submit(c)
	in.SetRoute(Route{})
	s.sent()[0].End(command.Outcome{Kind: command.StillWaiting})
	if len(got) != 0 {
		t.Fatal("the former leader's word was taken")
	}
	in.SetRoute(Route{Node: "c"})
	in.flush()
	s.sent()[1].End(command.Outcome{Kind: command.StillWaiting})
	if len(got) != 1 {
		t.Fatal("the leader's word was not taken")
	}
}

// waitingCall is a receive that waits for a minute.
func waitingCall(now time.Time, notify func(*Call)) *Call {
	return &Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdReceive, Since: now}}, waitUntil: now.Add(time.Minute), notify: notify}
}

// A receive that waits gets a new number with each slice, so that the lowest one rises, and keeps its place. It is brought to
// the leader a few times in a minute.
func TestSessionRenewsTheNumberOfAWaitingReceive(t *testing.T) {
	s := &quietSender{}
	start := time.Unix(100, 0)
	now := start
	in := newSession("self", s, func() time.Time { return now }, 1<<20)
	in.opened(1)
	in.SetRoute(Route{Node: "b"})
	over := false
	in.submit(waitingCall(now, func(*Call) { over = true }))
	sent := 0
	for ; !over; sent++ {
		ops := s.sent()
		o := ops[len(ops)-1]
		if len(ops) != sent+1 || !o.Since.Equal(start) || o.Number != uint64(sent+1) || o.WaitUntil.Sub(now) > longpoll.SliceMax {
			t.Fatalf("slice %d: %+v", sent, o)
		}
		now = o.WaitUntil
		o.End(command.Outcome{Kind: command.StillWaiting})
	}
	if sent < 6 || sent > 12 || !now.Equal(start.Add(time.Minute)) || in.lowest != in.next {
		t.Fatalf("sent %d times until %v, lowest %d of %d", sent, now, in.lowest, in.next)
	}
}

// A receive that waits does not have the engine remember more and more for it: it goes on under a new number.
func TestSessionRenewsWhatHoldsTooMuchBack(t *testing.T) {
	s := &quietSender{}
	in := newSession("self", s, time.Now, 1<<20)
	in.opened(1)
	in.SetRoute(Route{Node: "b"})
	renewed := func() int {
		for turn := range uint64(renewRounds) {
			in.renew(turn)
		}
		return len(s.withdrawn)
	}
	in.submit(waitingCall(time.Now(), func(*Call) { t.Error("the receive has ended") }))
	in.submit(&Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdReceive}}, notify: func(*Call) {}})
	if n := renewed(); n != 0 {
		t.Fatal("renewed for nothing")
	}
	s.sent()[1].Reply.Deliveries = make([]proto.Delivery, heldBackMax)
	s.sent()[1].End(command.Outcome{Kind: command.Replied})
	if n := renewed(); n != 1 || s.withdrawn[0] != s.sent()[0] {
		t.Fatalf("%d receives are renewed", n)
	}
	s.withdrawn[0].End(command.Outcome{Kind: command.StillWaiting})
	if ops := s.sent(); len(ops) != 3 || in.lowest != 3 || ops[2].Number != 3 {
		t.Fatalf("%d ops, lowest %d", len(ops), in.lowest)
	}
	if n := renewed(); n != 1 {
		t.Error("renewed again")
	}
	// Before the numbers run out it is renewed whoever's turn it is.
	for range limits.SessionOpenMax / 2 {
		in.submit(&Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdReceive}}, notify: func(*Call) {}})
		s.ops[len(s.ops)-1].End(command.Outcome{Kind: command.Replied})
	}
	in.renew(4)
	if len(s.withdrawn) != 2 {
		t.Errorf("%d renewals with %d numbers taken", len(s.withdrawn), in.next-in.lowest)
	}
}

// While the lowest number waits for a zone, the engine has to remember what came after it, and does so for a bounded number. What is too
// far ahead waits, and is not refused.
func TestSessionKeepsNearTheLowestNumber(t *testing.T) {
	s := &quietSender{}
	now := time.Unix(100, 0)
	in := newSession("self", s, func() time.Time { return now }, 1<<20)
	in.opened(1)
	in.SetRoute(Route{Node: "b"})
	const more = 100
	submitted, done := 0, 0
	submit := func() {
		submitted++
		in.submit(&Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdSettle}}, ordered: submitted%2 == 0, notify: func(c *Call) {
			if c.err != nil {
				t.Fatalf("command %d of %d: %v", c.number, submitted, c.err)
			}
			done++
		}})
	}
	answer := func() {
		for _, o := range s.ops {
			if o.Number-o.Lowest >= limits.SessionOpenMax {
				t.Fatalf("number %d is sent with %d as the lowest", o.Number, o.Lowest)
			}
			o.End(command.Outcome{Kind: command.Replied})
		}
		s.ops = s.ops[:0]
	}
	submit()
	waits := s.ops[0]
	s.ops = nil
	in.submit(waitingCall(now, func(*Call) {}))
	s.ops = nil // it stays where it waits: under another number it would be too far ahead
	for range limits.SessionOpenMax + more {
		submit()
		answer()
	}
	for turn := range uint64(renewRounds) {
		in.renew(turn)
	}
	in.flush()
	answer()
	if done != limits.SessionOpenMax-3 || in.Outstanding() != submitted+1-done || len(s.withdrawn) > 0 {
		t.Fatalf("%d of %d are done, %d are left, %d withdrawn", done, submitted, in.Outstanding(), len(s.withdrawn))
	}
	// Callers that go away leave their numbers, for which there is an end.
	over, cancel := context.WithCancel(context.Background())
	cancel()
	for code := errs.OK; code != errs.Overloaded; {
		_, err := in.Do(over, &Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdSettle}}})
		code = err.Code
		if in.next-in.lowest > 2*limits.SessionOpenMax {
			t.Fatal("numbers without end")
		}
	}
	waits.End(command.Outcome{Kind: command.Replied})
	in.renew(0)
	s.withdrawn[0].End(command.Outcome{Kind: command.StillWaiting})
	now = now.Add(AgainDelay)
	for range 2 { // then it is the receive's turn
		in.flush()
		answer()
	}
	if done != submitted || in.Outstanding() != 0 {
		t.Fatalf("%d of %d are done, %d are left", done, submitted, in.Outstanding())
	}
}

// The bounds hold, and full means: nothing happened.
func TestSessionBounds(t *testing.T) {
	s := newSession("self", &quietSender{}, time.Now, 1000)
	s.opened(1)
	go func() {
		_, _ = s.Do(context.Background(), &Call{first: command.Op{Request: command.Request{Bytes: make([]byte, 900)}}})
	}()
	poll(t, "the first call", func() bool { return s.Outstanding() == 1 })
	_, err := s.Do(context.Background(), &Call{first: command.Op{Request: command.Request{Bytes: make([]byte, 300)}}})
	if err == nil || err.Code != errs.Overloaded || err.RetryAfter <= 0 {
		t.Fatalf("got %v", err)
	}
	// What is as small as an acknowledgement is taken all the same.
	s.submit(&Call{first: command.Op{Request: command.Request{Bytes: make([]byte, 200)}}, notify: func(*Call) {}})
	if n := s.Outstanding(); n != 2 {
		t.Fatalf("%d calls are open", n)
	}
	s.Close(errs.Of(errs.Draining))
	if _, err := s.Do(context.Background(), &Call{first: command.Op{Request: command.Request{Bytes: []byte("x")}}}); err == nil || err.Code != errs.Draining {
		t.Fatalf("got %v", err)
	}
}

// A command whose session the cluster has closed is brought in again if it was certainly not applied, and is unknown
// if it may have been applied before.
func TestSessionClosedByTheCluster(t *testing.T) {
	s := &quietSender{}
	in := newSession("self", s, time.Now, 1<<20)
	in.opened(1)
	in.SetRoute(Route{Node: "b", Term: 1})
	Call := func(cmd string, sent int) chan *errs.Error {
		result := make(chan *errs.Error, 1)
		go func() {
			_, err := in.Do(context.Background(), &Call{first: command.Op{Request: command.Request{Bytes: []byte(cmd)}}})
			result <- err
		}()
		poll(t, cmd, func() bool { return len(s.sent()) == sent })
		return result
	}
	first := Call("x", 1)
	in.SetRoute(Route{Node: "c", Term: 2}) // the first may have been proposed by b
	in.flush()
	second, third := Call("y", 3), Call("z", 4)
	s.sent()[3].EndAgain(true) // it waits for its repetition, and may have been applied
	for _, o := range s.sent()[1:3] {
		o.Reply.Result.Code = errs.SessionClosed
		o.End(command.Outcome{Kind: command.Replied})
	}
	if err := <-first; err == nil || err.Code != errs.OutcomeUnknown {
		t.Fatalf("first: %v", err)
	}
	if in.ID() != 0 {
		t.Fatal("the closed session is still used")
	}
	in.opened(2)
	in.flush()
	ops := s.sent()
	if len(ops) != 5 || ops[4].Session != 2 || string(ops[4].Bytes) != "y" {
		t.Fatalf("sent %d ops", len(ops))
	}
	ops[4].End(command.Outcome{Kind: command.Replied})
	if err := <-second; err != nil {
		t.Fatal(err)
	}
	if err := <-third; err == nil || err.Code != errs.OutcomeUnknown {
		t.Errorf("third: %v", err)
	}
}
