package raft

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal"
)

// load publishes through the given node until stop is called, and returns what was acknowledged.
type load struct {
	t        *testing.T
	cancel   context.CancelFunc
	wg       sync.WaitGroup
	mu       sync.Mutex
	acked    map[string]int // body → zones
	unknown  atomic.Int64
	progress atomic.Int64
	paused   atomic.Bool
}

// loads counts the loads of this process, so that each has messages of its own.
var loads atomic.Int64

func startLoad(t *testing.T, publishers int, via func() *Node) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{t: t, cancel: cancel, acked: make(map[string]int)}
	body := strings.Repeat("x", 1<<10)
	number := loads.Add(1)
	for p := range publishers {
		l.wg.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				n := via()
				if n == nil || l.paused.Load() {
					<-time.After(time.Millisecond) // the node is being restarted
					continue
				}
				id := fmt.Sprintf("%d-%d-%d", number, p, i)
				r, err := n.Propose(testContext(t), Proposal{Command: publishCommand("load", id+body)})
				if err != nil {
					if errs.From(err).Outcome() == errs.Unknown {
						l.unknown.Add(1)
					}
					continue
				}
				if r.Code == errs.OK {
					l.mu.Lock()
					l.acked[id] = r.Zones
					l.mu.Unlock()
					l.progress.Add(1)
				}
			}
		})
	}
	testenv.Cleanup(t, func() { l.cancel(); l.wg.Wait() })
	return l
}

// more waits until n more publishes were acknowledged.
func (l *load) more(c *cluster, n int64) {
	l.t.Helper()
	from := l.progress.Load()
	c.eventually(fmt.Sprintf("%d more publishes", n), func() bool { return l.progress.Load() >= from+n })
}

// stop ends the load and returns the acknowledged bodies' ids.
func (l *load) stop() map[string]int {
	l.cancel()
	l.wg.Wait()
	return l.acked
}

// check browses a node's state for everything that was acknowledged.
func (l *load) check(c *cluster, n *Node) {
	l.t.Helper()
	stored := make(map[string]int)
	for from := uint64(0); ; {
		a, err := n.Query(testContext(l.t), proto.Query{Kind: proto.QueryBrowse, Topic: "load", From: from, Max: 500})
		if err != nil {
			l.t.Fatalf("browsing: %v", err)
		}
		for _, m := range a.Messages {
			id, _, _ := strings.Cut(string(m.Body), "x")
			stored[id]++
		}
		if a.Next == 0 {
			break
		}
		from = a.Next
	}
	for id := range l.acked {
		if stored[id] != 1 {
			l.t.Errorf("acknowledged message %s is stored %d times", id, stored[id])
		}
	}
}

// Draining the leader under load: no unknown outcome, and the others go on.
//
//tier:slow
func TestDrainOfTheLeader(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	rounds := 2
	if campaign() {
		rounds = 4
	}
	for round := range rounds {
		lead, stay := c.roles()
		l := startLoad(t, 8, func() *Node { return c.node(stay) })
		own := startLoad(t, 4, func() *Node {
			if n := c.node(lead); n != nil && n.Ready() == nil {
				return n
			}
			return c.node(stay)
		})
		l.more(c, 50)
		n := c.node(lead)
		term := n.Status().Term
		if err := n.Drain(testContext(t)); err != nil {
			t.Fatalf("round %d: drain: %v", round, err)
		}
		if s := n.Status(); s.Leader == lead && s.Term == term || !s.Draining { // a later election may choose it again
			t.Fatalf("round %d: after the drain %s leads, draining %v", round, s.Leader, s.Draining)
		}
		c.stop(lead)
		c.inSync(2)
		l.more(c, 50)
		c.start(lead)
		c.inSync(3)
		l.stop()
		own.stop()
		if u := l.unknown.Load() + own.unknown.Load(); u != 0 {
			t.Fatalf("round %d: %d unknown outcomes", round, u)
		}
	}
	c.agree()
}

// A drained follower leaves the in-sync set before it stops.
func TestDrainOfAFollower(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	leaver := c.follower()
	if err := c.node(leaver).Drain(testContext(t)); err != nil {
		t.Fatal(err)
	}
	c.inSync(2)
	_, err := c.node(leaver).Propose(testContext(t), Proposal{Command: publishCommand("a", "x")})
	if errs.CodeOf(err) != errs.Draining {
		t.Fatalf("a drained node took a publish: %v", err)
	}
	c.stop(leaver)
	if r := must(t, c.node(c.leader()), Proposal{Command: publishCommand("a", "x")}); r.Zones != 2 {
		t.Fatalf("zones %d", r.Zones)
	}
}

// A node that is stopping does not return to the in-sync set, however long it stays.
func TestStoppingZoneStaysOut(t *testing.T) {
	c := ruled(t, nil)
	lead, leaver := c.node("n1"), c.node("n2")
	mayReturn := func() bool { return probe(lead).View(leaver.id).Connected }
	c.eventually("n2 to be connected", mayReturn)
	if err := leaver.Leave(testContext(t)); err != nil {
		t.Fatal(err)
	}
	c.eventually("n2 to be on its way out", func() bool { return !mayReturn() })
}

// A node whose directory was emptied is refused under its old identity, with the remedy; the remedy works, under
// load, with a snapshot, and all states agree afterwards.
//
//tier:slow
func TestReplaceAWipedNodeUnderLoad(t *testing.T) {
	small := func(cfg *Config) {
		cfg.WALSegmentSize = 1 << 20
		cfg.test.checkpointLogBytes = 2 << 20
		cfg.test.keepLogBytes, cfg.test.shortLog = 1<<20, true
	}
	c := newCluster(t, small)
	c.start(founders...)
	c.inSync(3)
	lead, victim := c.roles()
	l := startLoad(t, 8, func() *Node { return c.node(lead) })
	c.eventually("the log to be cut", func() bool { // the joiner needs a snapshot, whoever leads then
		for _, n := range c.all() {
			if n.replica.Log.Shard.First() == 1 {
				return false
			}
		}
		return true
	})
	old := c.node(victim).Status().Incarnation
	c.stop(victim)
	if err := os.RemoveAll(c.dirs[victim]); err != nil {
		t.Fatal(err)
	}
	err := c.startWith(c.configOf(victim))
	if !errors.Is(err, ErrWiped) || !strings.Contains(err.Error(), "tercet cluster replace "+victim) {
		t.Fatalf("the wiped node under its old identity: %v", err)
	}
	joining := c.configOf(victim)
	joining.Peers = nil
	joining.Join = []string{c.addrs[c.follower()]}
	if err := c.startWith(joining); !errors.Is(err, ErrWiped) {
		t.Fatalf("joining before being replaced: %v", err)
	}
	c.members(c.node(lead).ReplaceMember, victim)
	// As it was started before: there is a cluster to join now.
	if err := c.startWith(c.configOf(victim)); err != nil {
		t.Fatalf("joining: %v", err)
	}
	c.inSync(3)
	l.more(c, 200)
	l.stop()
	s := c.node(victim).Status()
	if s.Incarnation == old || s.Role != Follower && s.Role != Leader {
		t.Fatalf("after the replacement: %+v", s)
	}
	if first := c.node(victim).replica.Log.Shard.First(); first == 1 {
		t.Fatal("the joiner got the whole log: no snapshot was installed")
	}
	c.agree()
	l.check(c, c.node(victim))
	// It also starts again from what it was sent.
	c.tweak = func(cfg *Config) { small(cfg); cfg.Peers = nil }
	c.stop(victim)
	c.start(victim)
	c.inSync(3)
	c.agree()
}

// A fourth node comes in as a non-voter, becomes a voter, and can be removed again.
//
//tier:slow
func TestAddAndRemoveAMember(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	via := c.node(c.follower())
	c.addrs["n4"] = freeAddr(t)
	c.dirs["n4"] = filepath.Join(t.TempDir(), "n4")
	cfg := c.configOf("n4")
	cfg.Peers, cfg.Join = nil, []string{c.addrs["n1"]}
	ctx, cancel := context.WithTimeout(context.Background(), 1500*time.Millisecond)
	defer cancel()
	if n, err := Start(ctx, cfg); err == nil {
		_ = n.Close()
		t.Fatal("a node joined that nobody invited")
	}
	c.members(via.AddMember, "n4")
	if err := via.AddMember(testContext(t), "n1"); errs.CodeOf(err) != errs.Conflict {
		t.Fatalf("adding a member: %v", err)
	}
	if err := c.startWith(cfg); err != nil {
		t.Fatal(err)
	}
	c.inSync(4)
	c.allZones(c.node("n4"), 4)
	c.agree()
	c.members(via.RemoveMember, "n4")
	c.stop("n4")
	c.inSync(3)
	c.setZones(via, 3)
	c.allZones(via, 3)
	if err := via.RemoveMember(testContext(t), "n9"); errs.CodeOf(err) != errs.NotFound {
		t.Fatalf("removing a stranger: %v", err)
	}
}

// A node that was emptied while it waited for admission is taken in as what it is now.
func TestLatestIncarnationJoins(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	n := c.node("n1")
	var waiting []joiner
	c.eventually("somebody to wait", func() bool {
		for _, id := range []proto.NodeID{"n2.a", "n2.b", "n2.c"} {
			question, err := json.Marshal(introduction{Want: "join", ID: id, Zone: "zone-n2", Addr: c.addrs["n2"]})
			if err != nil {
				t.Fatal(err)
			}
			if _, err := n.introduce(testContext(t), peer.Remote{ID: peerID(id)}, question); err != nil {
				t.Fatal(err)
			}
		}
		waiting = n.pendingJoiners(n.now())
		return len(waiting) > 0
	})
	if len(waiting) != 1 || waiting[0].id != "n2.c" {
		t.Errorf("waiting: %+v", waiting)
	}
}

// A leader that is cut off tells no joiner that it is a member: the others may decide otherwise, and it would not ask again.
func TestAdmittedWhenCommitted(t *testing.T) {
	w := newNetwork(t)
	c := ruled(t, func(cfg *Config) { w.use(cfg); cfg.ZoneTimeout = time.Hour })
	lead := c.node("n1")
	const id = "n4.a"
	admitted := func() bool {
		question, err := json.Marshal(introduction{Want: "join", ID: id, Zone: "zone-n4", Addr: "127.0.0.1:1"})
		if err != nil {
			t.Fatal(err)
		}
		answer, err := lead.introduce(testContext(t), peer.Remote{ID: id}, question)
		if err != nil {
			t.Fatal(err)
		}
		var a introduction
		if err := json.Unmarshal(answer, &a); err != nil || !a.Bootstrapped {
			t.Fatalf("%s: %v", answer, err)
		}
		return a.Admitted
	}
	w.hold(around("n1")...)
	lead.directory.Invite("n4", lead.now().Add(time.Hour))
	told := false
	c.eventually("the change of the members", func() bool {
		told = told || admitted()
		_, ok := lead.memberID("n4")
		return ok
	})
	if told || admitted() {
		t.Error("admitted by what is not committed")
	}
	w.hold()
	c.eventually("its admission", admitted)
}

// A zone that has a voter gets no second one: the joiner stays a non-voter until the first is gone.
func TestOneVoterInAZone(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, taken := c.roles()
	via := c.node(lead)
	c.addrs["n4"] = freeAddr(t)
	c.dirs["n4"] = filepath.Join(t.TempDir(), "n4")
	cfg := c.configOf("n4")
	cfg.Zone = "zone-" + taken
	cfg.Peers, cfg.Join = nil, []string{c.addrs["n1"]}
	c.members(via.AddMember, "n4")
	if err := c.startWith(cfg); err != nil {
		t.Fatal(err)
	}
	role := func() Role {
		for _, m := range via.Status().Nodes {
			if m.ID == "n4" {
				return m.Role
			}
		}
		return Outsider
	}
	c.eventually("the joiner to catch up", func() bool {
		l := c.node(c.leader()) // who knows how far the others are
		id, ok := l.memberID("n4")
		return ok && l.replica.Match(id) > 0 && l.replica.Match(id) == l.replica.Log.Last()
	})
	if r := role(); r != NonVoter {
		t.Fatalf("n4 is a %s", r)
	}
	// Its turn may come long after the invitation by which it joined is over.
	c.eventually("the end of the invitation", func() bool {
		over := true
		for _, n := range c.all() {
			over = over && !n.directory.Invited("n4", n.now())
			n.directory.Uninvite("n4")
		}
		return over
	})
	c.stop(taken)
	c.members(via.RemoveMember, taken)
	c.eventually("the joiner to vote", func() bool { return role() == Follower })
	c.inSync(3)
}

// While a node is away, no other one can be removed whose vote is needed: the cluster would stand still, and could not take
// the node back that was removed.
func TestRemoveKeepsAMajority(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, lost := c.roles()
	via, id := c.node(lead), c.node(lost).id
	c.stop(lost)
	c.eventually("the lost node to be missed", func() bool {
		return !slices.ContainsFunc(c.all(), func(n *Node) bool { return n.mesh.Connected(peerID(id)) })
	})
	for _, name := range founders {
		if name == lost {
			continue
		}
		for what, change := range map[string]func(context.Context, string) error{"remove": via.RemoveMember, "replace": via.ReplaceMember} {
			err := change(testContext(t), name)
			if errs.CodeOf(err) != errs.Precondition || !strings.Contains(err.Error(), lost+" is unreachable") {
				t.Errorf("%s %s: %v", what, name, err)
			}
		}
	}
	must(t, via, Proposal{Command: publishCommand("t", "x")})
	c.members(via.RemoveMember, lost)
	must(t, via, Proposal{Command: publishCommand("t", "x")})
	if voters := via.replica.Voters(); len(voters) != 2 {
		t.Errorf("voters: %v", voters)
	}
}

// Leadership goes where it is sent.
func TestTransferLeadership(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	l := startLoad(t, 4, func() *Node { return c.node("n1") })
	for _, name := range []string{"n1", "n2", "n3", "n1"} {
		l.more(c, 20)
		c.makeLeader(name)
	}
	l.stop()
	if u := l.unknown.Load(); u != 0 {
		t.Fatalf("%d unknown outcomes", u)
	}
	l.check(c, c.node("n3"))
}

// A member that comes back at another address is found there, also when the quorum needs it.
func TestMemberThatMoved(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	stays, moved := c.roles()
	for _, name := range founders {
		if name != stays {
			c.stop(name)
		}
	}
	c.addrs[moved] = freeAddr(t)
	c.start(moved)
	for _, name := range []string{stays, moved} {
		must(t, c.node(name), Proposal{Command: publishCommand("t", "x")})
	}
	c.makeLeader(stays)
	c.eventually("its address in the status", func() bool {
		return slices.ContainsFunc(c.node(stays).Status().Nodes, func(s NodeStatus) bool { return s.Peer == c.addrs[moved] })
	})
	if n := c.node(moved); !n.replica.IsVoter(n.id) {
		t.Errorf("%s does not vote any more", moved)
	}
}

// All nodes may move at once, if Config.Peers says where to.
func TestAllNodesMoved(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	for _, name := range founders {
		c.stop(name)
		c.addrs[name] = freeAddr(t)
	}
	c.start(founders...)
	for _, name := range founders {
		must(t, c.node(name), Proposal{Command: publishCommand("t", "x")})
	}
}

// A node that began alone, on an address of its machine's, is started with another one before others join.
func TestLoneNodeThatMoved(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	c.stop("n1")
	c.addrs["n1"] = freeAddr(t)
	c.start("n1")
	c.leader()
	c.members(c.node("n1").AddMember, "n2")
	cfg := c.configOf("n2")
	cfg.Join = []string{c.addrs["n1"]}
	if err := c.startWith(cfg); err != nil {
		t.Fatal(err)
	}
	must(t, c.node("n2"), Proposal{Command: publishCommand("t", "x")})
	if n := c.node("n1"); !n.replica.IsVoter(n.id) {
		t.Error("n1 does not vote any more")
	}
}

// Leadership is not sent to a node that is away: who asks is told so, and who could lead.
func TestTransferToAnAbsentNode(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, away := c.roles()
	other := founders[slices.IndexFunc(founders, func(name string) bool { return name != lead && name != away })]
	gone := c.node(away).id
	c.stop(away)
	n := c.node(lead)
	c.eventually("it to be missed", func() bool { return probe(n).Unfit(gone) != "" && probe(n).Unfit(c.node(other).id) == "" })
	for range 2 {
		err := n.TransferLeadership(testContext(t), away)
		if e := errs.From(err); errs.CodeOf(err) != errs.Precondition || !strings.Contains(e.Error(), "is unreachable") || !strings.Contains(e.Hint, other) {
			t.Errorf("transfer to %s: %v", away, err)
		}
	}
	// One that goes after it was chosen takes nothing with it, and one that the leader has never reached neither.
	c.makeLeader(other)
	n = c.node(other)
	for range 2 {
		if err := probe(n).TransferTo(testContext(t), gone); err == nil {
			t.Errorf("%s took over", away)
		}
	}
	// One at a time: the first to fail would open the service under the other.
	c.eventually("somebody to transfer to", func() bool { return probe(n).Unfit(c.node(lead).id) == "" })
	term := n.replica.OpenTerm()
	if probe(n).Serve(term, proposal.Paused) {
		if err := n.replica.Transfer(testContext(t), ""); errs.CodeOf(err) != errs.NotLeader {
			t.Errorf("a transfer beside another: %v", err)
		}
		probe(n).Serve(term, proposal.Open)
	}
	must(t, n, Proposal{Command: publishCommand("t", "x")})
}

// A successor is waited for although its disk takes more than a second for each sync: what the leader took meanwhile would cost it the votes.
func TestTransferToASlowDisk(t *testing.T) {
	m := newMachines(1)
	c := newCluster(t, m.use)
	c.start(founders...)
	for tries := 1; ; tries++ {
		c.inSync(3)
		lead, slow := c.roles()
		n := c.node(slow)
		began := time.Now()
		m.logs[slow].Freeze()
		done := make(chan error, 1)
		go func() { done <- c.node(lead).TransferLeadership(testContext(t), slow) }()
		c.eventually("a sync to take its time", func() bool {
			_, since := probe(n).Unsynced()
			return since > 1100*time.Millisecond || len(done) > 0
		})
		m.logs[slow].Thaw()
		err := <-done
		if err == nil {
			return
		}
		// Anything else happens when this process stands still.
		if errs.CodeOf(err) == errs.Conflict && time.Since(began) < 2*time.Second || tries == 10 {
			t.Fatal(err)
		}
	}
}

// A leader that is about to stop stays until another one is elected: it might be elected again itself.
func TestLeaveWaitsForTheNextLeader(t *testing.T) {
	m := newMachines(1)
	c := ruled(t, m.use)
	for _, d := range m.logs {
		d.SetSyncLatency(func() time.Duration { return 30 * time.Millisecond }) // an election takes several
	}
	n := c.node("n1")
	if err := n.Leave(testContext(t)); err != nil {
		t.Fatal(err)
	}
	if l := n.replica.LeaderNow(); l == "" || l == n.id {
		t.Errorf("left while the leader is %q", l)
	}
}

// A node that is about to stop serves for as long as it leads, since nobody else does.
func TestStoppingLeaderServes(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead, follower := c.roles()
	n := c.node(lead)
	n.draining.Store(true)
	probe(n).Reopen()
	must(t, c.node(follower), Proposal{Command: publishCommand("t", "x")})
}

// A node whose others are silent stops without waiting for them, and answers what nobody decides any more.
func TestDrainAmongSilentNodes(t *testing.T) {
	w := newNetwork(t)
	c := newCluster(t, func(cfg *Config) { w.use(cfg); cfg.ZoneTimeout = 500 * time.Millisecond })
	c.start(founders...)
	c.inSync(3)
	n := c.node(c.follower())
	w.hold(around(n.cfg.Name)...)
	got := make(chan error, 1)
	n.Submit(Proposal{Command: publishCommand("t", "x")}, func(_ Reply, err error) { got <- err })
	if err := n.Drain(testContext(t)); !errors.Is(err, ErrNoMajority) {
		t.Errorf("drained with %v", err)
	}
	select {
	case err := <-got:
		if err == nil {
			t.Error("a request was done without a majority")
		}
	default:
		t.Error("a request is left without an answer")
	}
	w.hold()
}

// All nodes are stopped at the same time, as an operator does who stops the cluster: none waits for a majority that will
// not be there, and each stops as soon as its own requests are done.
func TestDrainOfAllNodesAtOnce(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	must(t, c.node("n1"), Proposal{Command: publishCommand("t", "x")})
	ctx := testContext(t)
	var wg sync.WaitGroup
	for _, name := range founders {
		n := c.node(name)
		wg.Go(func() {
			if err := n.Drain(ctx); err != nil && ctx.Err() != nil {
				t.Errorf("draining %s: %v", name, err)
			}
			c.stop(name)
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		t.Error("a node waited for the others")
	}
	c.start(founders...)
	c.inSync(3)
	if a := must(t, c.node(c.leader()), Proposal{Command: receiveCommand("t", "g", 1)}); len(a.Deliveries) != 1 {
		t.Errorf("after the restart: %+v", a)
	}
}

// The last node that runs stops although it can hand over to nobody, with a request that nobody will decide.
func TestDrainOfTheLastNode(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	lead := c.leader()
	var last *Node
	for _, name := range founders {
		switch {
		case name == lead || last != nil:
			c.stop(name)
		default:
			last = c.node(name)
		}
	}
	got := make(chan error, 1)
	last.Submit(Proposal{Command: publishCommand("t", "x")}, func(_ Reply, err error) { got <- err })
	ctx := testContext(t)
	if err := last.Drain(ctx); err == nil || ctx.Err() != nil {
		t.Errorf("drained with %v", err)
	}
	if err := last.Close(); err != nil {
		t.Error(err)
	}
	if err := <-got; err == nil {
		t.Error("a request was done without a majority")
	}
}

// TestUnheard: what is tried for a member that is not where the configuration says, before it has been heard.
func TestUnheard(t *testing.T) {
	even, odd := time.Unix(2, 0), time.Unix(3, 0)
	for _, c := range []struct{ told, listed, even, odd string }{
		{"", "", "", ""},
		{"", "listed", "listed", "listed"},
		{"told", "", "told", "told"},
		{"configured", "listed", "listed", "listed"},
		{"told", "listed", "listed", "told"},
	} {
		if e, o := chooseAddr("configured", c.told, c.listed, even), chooseAddr("configured", c.told, c.listed, odd); e != c.even || o != c.odd {
			t.Errorf("told %q and listed %q: %q, then %q", c.told, c.listed, e, o)
		}
	}
}

// Two members swap their addresses, and each learns the other's from the third. One is then replaced
// at an address that the configuration has for the other.
func TestSwappedAddresses(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	configured := c.node("n2").replica.Configuration().Servers
	c.stop("n1")
	c.stop("n3")
	c.addrs["n1"], c.addrs["n3"] = c.addrs["n3"], c.addrs["n1"]
	c.tweak = func(cfg *Config) { cfg.Peers, cfg.Join = nil, []string{c.addrs["n2"]} }
	c.start("n1", "n3")
	current := func() bool {
		return !slices.ContainsFunc(c.all(), func(n *Node) bool {
			return slices.ContainsFunc(n.Status().Nodes, func(s NodeStatus) bool { return s.Peer != c.addrs[s.ID] || s.Unreachable })
		})
	}
	c.eventually("all nodes to know the new addresses", current)
	if now := c.node("n2").replica.Configuration().Servers; !slices.Equal(now, configured) {
		t.Errorf("Raft's configuration has changed from %v to %v", configured, now)
	}
	c.stop("n3")
	(&scrubbed{cluster: c}).replace("n3")
	c.eventually("the new node to know them", current)

	c.eventually("the addresses to be saved", func() bool {
		return directory.Open(c.node("n3").dir).ReachedAt(c.node("n1").id) == c.addrs["n1"]
	})
	for _, name := range founders {
		c.stop(name)
	}
	c.start("n1", "n3")
	c.leader()
}
