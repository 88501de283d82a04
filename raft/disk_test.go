package raft

import (
	"slices"
	"strings"
	"sync"
	"testing"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/proposal"
)

const testReserve = 8 << 20

func startOnSmallDisks(t *testing.T, tweaks ...func(*Config)) (*cluster, *machines) {
	m := newMachines(testSeed(t))
	c := newCluster(t, func(cfg *Config) {
		m.use(cfg)
		cfg.DiskReserve, cfg.VirtualClock, cfg.test.shortageMin = testReserve, true, exchangeEvery
		for _, tweak := range tweaks {
			tweak(cfg)
		}
	})
	c.start(founders...)
	c.inSync(3)
	return c, m
}

// leaveRoom shrinks or grows a node's disk until that much is free above its reserve.
func leaveRoom(c *cluster, m *machines, name string, room int64) {
	const ample = 1 << 30
	m.logs[name].SetCapacity(ample)
	free, reserve := c.node(name).space()
	m.logs[name].SetCapacity(ample - free + reserve + room)
}

func TestOneShortDiskLeavesTheInSyncSet(t *testing.T) {
	for _, role := range []string{"follower", "leader"} {
		t.Run(role, func(t *testing.T) {
			c, m := startOnSmallDisks(t)
			other, short := c.roles()
			if role == "leader" {
				other, short = short, other
			}
			via := c.node(other)
			m.logs[short].SetCapacity(testReserve / 2)
			// No publish is refused on the way, which for a leader includes a transfer.
			c.eventually("the node to leave the in-sync set", func() bool {
				must(t, via, Proposal{Command: publishCommand("a", "x")})
				return !slices.Contains(via.replica.InSync().Nodes, c.node(short).id)
			})
			c.inSync(2)
			must(t, via, Proposal{Command: publishCommand("a", "x")})
			if s := via.Status(); s.Leader == short || !strings.Contains(s.Hint, short+" is short of disk space") {
				t.Errorf("status: %+v", s)
			}

			var missed sync.Map
			c.node(short).replica.OnMissed(func(cause string) { missed.Store(cause, true) })
			m.logs[short].SetCapacity(testReserve / 8)
			c.eventually("the node to pause", func() bool { return c.node(short).directory.Disks().Floor > 0 })
			for range 20 {
				must(t, via, Proposal{Command: publishCommand("a", "y")})
			}
			if last := c.node(short).replica.Log.Last(); last+19 > c.node(via.Status().Leader).replica.Log.Last() {
				t.Errorf("the paused node has taken entries up to %d", last)
			}
			if err := c.node(short).Ready(); err == nil {
				t.Error("the paused node is ready")
			}
			c.eventually("the paused node to tell its subscribers", func() bool {
				_, told := missed.Load("this node's disk is nearly full")
				return told
			})

			m.logs[short].SetCapacity(0)
			c.inSync(3)
			c.agree()
		})
	}
}

func TestShortLeaderThatCannotHandOverRefuses(t *testing.T) {
	c, m := startOnSmallDisks(t)
	name := c.leader()
	n := c.node(name)
	term := n.replica.OpenTerm()
	// A transfer fails while the service is paused for another.
	c.eventually("the service to pause", func() bool { return probe(n).Serve(term, proposal.Paused) })
	m.logs[name].SetCapacity(testReserve / 2)
	c.eventually("publishes to be refused", func() bool { return probe(n).RefusesPublishes() })
	probe(n).Serve(term, proposal.Open)
	c.inSync(2)
	must(t, n, Proposal{Command: publishCommand("a", "x")})
}

func TestDeliveredDeadLettersStopOnlyTheirTopic(t *testing.T) {
	const letters, size = 64, 64 << 10
	c, m := startOnSmallDisks(t)
	via := c.node(c.leader())
	do := func(command proto.Command) Reply { return must(t, via, Proposal{Command: command.AppendTo(nil)}) }
	do(&proto.GroupSet{Topic: "failing", Group: "g", Create: true})
	for range letters {
		do(&proto.Publish{Topic: "failing", Messages: []proto.NewMessage{{RetentionDefault: true, Body: make([]byte, size)}}})
		d := must(t, via, Proposal{Command: receiveCommand("failing", "g", 1)}).Deliveries[0]
		do(&proto.Settle{Topic: "failing", Group: "g", Op: proto.Reject, Receipts: []proto.Receipt{d.Receipt}})
	}
	var refusal error
	refused := func() bool {
		_, refusal = via.Propose(testContext(t), Proposal{Command: publishCommand("failing", "x")})
		return errs.CodeOf(refusal) == errs.DiskFull
	}
	c.eventually("the topic to be refused", func() bool {
		for _, name := range founders {
			leaveRoom(c, m, name, letters*size/2)
		}
		return refused()
	})
	if !strings.Contains(refusal.Error(), "tercet parked redrive failing g") {
		t.Errorf("refused with %v", refusal)
	}
	must(t, via, Proposal{Command: publishCommand("other", "x")})
	addsAreRefused(t, via, "failing")
	if dropped := do(&proto.Parked{Topic: "failing", Group: "g", Op: proto.Drop, Max: 1000}).Count; dropped != letters {
		t.Errorf("%d dead letters were left", dropped)
	}
	c.eventually("the topic to take publishes", func() bool { return !refused() })
}

// addsAreRefused checks that a transaction or script that adds to a topic has no effect, and that the scripts in its batch have.
func addsAreRefused(t *testing.T, leader *Node, topic string) {
	add := func(key string) proto.Command {
		return &proto.StreamAdd{Key: key, By: proto.AddAuto, Fields: [][]byte{[]byte("f"), []byte("v")}}
	}
	multi := &proto.Exec{Ops: []proto.ExecOp{{Command: add("beside")}, {Command: add(topic)}}}
	if _, err := leader.Propose(testContext(t), Proposal{Command: multi.AppendTo(nil)}); errs.CodeOf(err) != errs.DiskFull {
		t.Errorf("the transaction: %v", err)
	}
	leader.OnScript(func(s *engine.Speculation, key []byte) []byte {
		for _, key := range []string{"beside", string(key)} {
			_, _ = s.Apply(add(key)) // the length of the stream shows a failure
		}
		return []byte("ran")
	})
	const pairs = 20
	var callers sync.WaitGroup
	for range pairs {
		for key, refused := range map[string]bool{"other": false, topic: true} {
			callers.Go(func() {
				_, err := leader.Propose(testContext(t), Proposal{Command: (&proto.Script{Request: []byte(key)}).AppendTo(nil)})
				if (err != nil) != refused || refused && errs.CodeOf(err) != errs.DiskFull {
					t.Errorf("a script that adds to %s: %v", key, err)
				}
			})
		}
	}
	callers.Wait()
	if beside, err := query.Read(testContext(t), leader, query.Topic{Name: "beside"}); err != nil || beside.Published != pairs {
		t.Errorf("the stream beside it: %+v, %v", beside, err)
	}
}

func TestPausedNodeStandsIn(t *testing.T) {
	for _, failed := range []string{"node", "link"} {
		t.Run(failed, func(t *testing.T) {
			w := newNetwork(t)
			c, m := startOnSmallDisks(t, w.use)
			leader, short := c.roles()
			third := slices.DeleteFunc(slices.Clone(founders), func(name string) bool { return name == leader || name == short })[0]
			leaveRoom(c, m, short, -testReserve*4/5)
			c.eventually("the node to pause", func() bool { return c.node(short).directory.Disks().Floor > 0 })
			must(t, c.node(leader), Proposal{Command: publishCommand("a", "x")})
			if failed == "node" {
				c.stop(third)
			} else {
				w.hold(link{leader, third}, link{third, leader})
			}
			must(t, c.node(leader), Proposal{Command: (&proto.Purge{Topic: "a"}).AppendTo(nil)})
			w.hold()
		})
	}
}

func TestRoomIsThatOfAMajority(t *testing.T) {
	c, m := startOnSmallDisks(t)
	via := c.node("n1")
	for _, name := range []string{"n2", "n3"} {
		if room := directory.Room(via.voterDisks()); room < 1<<28 {
			t.Fatalf("a room of %d before %s is short", room, name)
		}
		m.logs[name].SetCapacity(testReserve / 2)
		c.eventually("the report of "+name, func() bool {
			status, _ := via.directory.Get(c.node(name).id)
			return status.DiskFull()
		})
	}
	if room := directory.Room(via.voterDisks()); room > 1<<20 {
		t.Errorf("a room of %d on two full disks", room)
	}
}
