package proposal

import (
	"context"
	"fmt"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/goleak"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/clock"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal/command"
	"tercet.dev/tercet/raft/internal/rafttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	poll           = testenv.Eventually
	publishCommand = rafttest.Publish
	receiveCommand = rafttest.Receive
	ackCommand     = rafttest.Ack
)

// group is a leader with a real engine, whose entries are applied as soon as they are proposed, and the sessions of the
// leader's node and of another node that reaches it over loopback.
type group struct {
	t             *testing.T
	leader        *Leader
	local, remote *Session
	// mark is the watermark: set it to 0 and publishes wait as for a silent zone.
	mark atomic.Uint64
}

const leaderID, followerID proto.NodeID = "n1.a", "n2.b"

func newGroup(t *testing.T, adjust ...func(*Env)) *group {
	t.Helper()
	eng, err := engine.Open(engine.Options{Dir: "/s", FS: vfs.NewMem(), MemTableBytes: 1 << 20, CacheBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	g := &group{t: t}
	g.mark.Store(math.MaxUint64)
	var wg sync.WaitGroup
	var fx proto.Effects
	var index uint64
	g.leader = NewLeader(Env{Engine: eng, Clock: clock.New(time.Now, time.Now, false, 1, proto.Stamp{}), BytesMax: 16 << 20,
		Propose: func(entry []byte) {
			b := g.leader.Claim(entry)
			index++
			fx.Answer, fx.Waits = true, g.leader.Waits
			results, err := eng.Apply(index, 1, entry, nil, &fx)
			if err == nil {
				err = g.leader.Settle(b, index, 1, results)
			}
			if err != nil {
				t.Error(err)
			}
			g.leader.Wake(&fx)
		},
		Pressed:   func() bool { return false },
		Refuse:    func(proto.Kind, Workload, bool, Require) *errs.Error { return nil },
		Watermark: func() (uint64, uint64) { return g.mark.Load(), g.mark.Load() },
		Holding:   func(uint64) int { return 3 },
		Intended:  func() int { return 3 },
		Confirm:   func(done func(error)) { done(nil) },
		Spawn:     func(f func()) bool { wg.Go(f); return true },
		Fatal:     func(err error) { t.Error(err) }})
	for _, f := range adjust {
		f(&g.leader.env)
	}
	stop := make(chan struct{})
	addrs, meshes := map[peer.ID]string{}, map[proto.NodeID]*peer.Mesh{}
	for _, id := range []proto.NodeID{leaderID, followerID} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		addrs[peer.ID(id)] = l.Addr().String()
		meshes[id] = peer.New(peer.Options{ID: peer.ID(id), Cluster: "c", Listener: l,
			Take: func(r *peer.Request) bool { return r.Kind == KindCommand && g.leader.Take(r) },
			Forward: func(_ context.Context, _ peer.Remote, _ peer.Kind, body []byte) ([]byte, error) {
				return g.leader.ServeWithdraw(body)
			}})
	}
	t.Cleanup(func() {
		for _, m := range meshes {
			_ = m.Close()
		}
		close(stop)
		wg.Wait()
		g.leader.SetMode(Closed)
		_ = eng.Close()
	})
	wg.Go(func() { g.leader.Run(stop) })
	g.leader.SetMode(Gathering)
	applied := make(chan bool, 1)
	g.leader.Urge(&proto.Init{ClusterID: "c", Secret: make([]byte, 32), Level: proto.LevelMax()}, func(ok bool) { applied <- ok })
	if !<-applied {
		t.Fatal("the first entry was not applied")
	}
	g.leader.SetMode(Open)
	for _, m := range meshes {
		m.SetPeers(addrs)
		m.Start()
	}
	open := func(id proto.NodeID) *Session {
		s := NewSession(SessionOptions{Self: id, Leader: g.leader, Mesh: meshes[id], BytesMax: 16 << 20, Release: func([]byte, []proto.Delivery) {}})
		wg.Go(func() { s.Run(stop) })
		to := Route{Node: leaderID, Term: 1}
		s.SetRoute(to)
		poll(t, "the session to open", func() bool { s.Open(to); return s.ID() != 0 })
		return s
	}
	g.local, g.remote = open(leaderID), open(followerID)
	return g
}

// submit returns where the reply will be. Anything but success fails the test.
func (g *group) submit(s *Session, p Proposal) <-chan Reply {
	g.t.Helper()
	c, err := NewCall(p, InSyncZones)
	if err != nil {
		g.t.Fatal(err)
	}
	done := make(chan Reply, 1)
	s.Submit(c, func(c *Call) {
		r, err := c.Outcome()
		if err != nil || r.Code != errs.OK {
			g.t.Errorf("through %s: %+v, %v", s.self, r, err)
			r = new(Reply)
		}
		done <- *r
	})
	return done
}

// bring sends an op as a session would, and waits for its outcome.
func (g *group) bring(s *Session, o *command.Op) command.Outcome {
	g.t.Helper()
	done := make(chan command.Outcome, 1)
	o.From = command.OriginFunc(func(_ *command.Op, out command.Outcome) { done <- out })
	poll(g.t, "a connection to the leader", func() bool { return s.sender.send(leaderID, []*command.Op{o}) })
	poll(g.t, "an outcome", func() bool { return len(done) == 1 })
	return <-done
}

// receiveOp makes a receive of topic t under a number that the session does not reach.
func (g *group) receiveOp(s *Session, group string, number uint64, wait time.Duration) *command.Op {
	g.t.Helper()
	c, err := NewCall(Proposal{Command: receiveCommand("t", group, 1), Wait: wait}, InSyncZones)
	if err != nil {
		g.t.Fatal(err)
	}
	return &command.Op{Request: c.first.Request, Session: s.ID(), Number: 1<<10 + number, Lowest: 1, WaitUntil: c.waitUntil}
}

// A receive that an earlier leader may have proposed is proposed again though nothing is deliverable: what it was
// given then is found under its number. Answering it from the applied state would leave the message leased to nobody.
func TestRepeatedReceiveGetsWhatItWasGiven(t *testing.T) {
	g := newGroup(t)
	<-g.submit(g.local, Proposal{Command: publishCommand("t", "x")})
	for i, wait := range []time.Duration{0, time.Minute} {
		give := func(repeat bool) *Reply {
			o := g.receiveOp(g.local, fmt.Sprint("g", i), uint64(i), wait)
			o.Repeat = repeat
			if out := g.bring(g.local, o); out.Kind != command.Replied || len(o.Reply.Deliveries) != 1 {
				t.Fatalf("waiting %v: outcome %+v, %+v", wait, out, o.Reply.Result)
			}
			return &o.Reply
		}
		if first, second := give(false), give(true); !second.Repeat || first.Deliveries[0].Receipt != second.Deliveries[0].Receipt {
			t.Fatalf("waiting %v: first %+v, again %+v", wait, first.Result, second.Result)
		}
	}
}

// A withdrawal that overtakes its receive on the way to the leader still ends the waiting.
func TestWithdrawnOnTheWay(t *testing.T) {
	g := newGroup(t)
	<-g.submit(g.remote, Proposal{Command: publishCommand("t", "x")})
	<-g.submit(g.remote, Proposal{Command: receiveCommand("t", "g", 1)})
	o := g.receiveOp(g.remote, "g", 0, time.Hour)
	g.remote.sender.withdraw(leaderID, o)
	<-g.submit(g.remote, Proposal{Command: publishCommand("other", "x")}) // what was sent before has arrived
	if out := g.bring(g.remote, o); out.Kind != command.StillWaiting {
		t.Errorf("outcome %+v", out)
	}
}

// What a newer release forwards to a leader that does not know it is not proposed.
func TestUnknownForwardedCommand(t *testing.T) {
	g := newGroup(t)
	if out := g.bring(g.remote, &command.Op{Bytes: []byte{0, 0}}); out.Kind != command.Refused || out.Err.Code != errs.Unsupported {
		t.Fatalf("outcome %+v", out)
	}
}

func TestNotServingMeansNotProposed(t *testing.T) {
	if out, err := decodeOutcome(NotServing(), new(command.Op)); err != nil || out.Kind != command.Again || out.Proposed {
		t.Errorf("%+v, %v", out, err)
	}
}

// Through a node whose publishes wait for a silent zone, commands beyond the session's window wait and are not refused.
func TestAcknowledgementsBesideASilentZone(t *testing.T) {
	g := newGroup(t)
	for i, s := range []*Session{g.local, g.remote} {
		topic := fmt.Sprint("t", i)
		<-g.submit(s, Proposal{Command: publishCommand(topic, make([]string, 100)...)})
		leased := (<-g.submit(s, Proposal{Command: receiveCommand(topic, "g", 100)})).Deliveries
		g.mark.Store(0)
		published := g.submit(s, Proposal{Command: publishCommand(topic, "x")})
		poll(t, "the publish to wait", func() bool { return g.leader.AwaitingZones() == 1 })
		// As many commands come and go as there are numbers, but for a few.
		s.mu.Lock()
		calls := make([]*Call, limits.SessionOpenMax)
		for i := s.lowest; i < s.next; i++ {
			calls[i%limits.SessionOpenMax] = s.calls[i%uint64(len(s.calls))]
		}
		s.calls = calls
		s.next += limits.SessionOpenMax - 50
		s.mu.Unlock()
		var acks []<-chan Reply
		for _, d := range leased {
			acks = append(acks, g.submit(s, Proposal{Command: ackCommand(topic, "g", d)}))
		}
		g.mark.Store(math.MaxUint64)
		g.leader.Advance()
		for i, ack := range acks {
			if r := <-ack; len(r.Codes) != 1 || r.Codes[0] != errs.OK {
				t.Fatalf("acknowledgement %d through %s: %+v", i, s.self, r.Result)
			}
		}
		if r := <-published; r.Zones != 3 || len(leased) != 100 {
			t.Errorf("published to %d zones, %d messages leased", r.Zones, len(leased))
		}
	}
}
