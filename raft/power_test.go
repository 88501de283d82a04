package raft

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/memfs"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/wal"
	"tercet.dev/tercet/wal/disk/sim"
)

// campaign reports whether the long form of a randomised test was asked for.
func campaign() bool {
	return os.Getenv("TERCET_CAMPAIGN") != "" || os.Getenv("TERCET_TEST_ALL") == "1"
}

// testSeed returns a seed, and prints it.
func testSeed(t *testing.T) uint64 {
	t.Helper()
	return testenv.Seed(t)
}

// machines are the simulated disks under a cluster: one for the log, one for the store, per node; or one for both, so that messages stay
// in the log.
type machines struct {
	one bool
	// shortLog is testHooks.shortLog.
	shortLog bool
	kept     int // segments of the log that the store kept when the power failed
	mu       sync.Mutex
	logs     map[string]*sim.Disk
	store    map[string]*memfs.FS
	rnd      *rand.Rand
}

func newMachines(seed uint64) *machines {
	m := &machines{logs: make(map[string]*sim.Disk), store: make(map[string]*memfs.FS), rnd: rand.New(rand.NewPCG(seed, 7))}
	for i, name := range founders {
		m.logs[name] = sim.New(seed+uint64(i), sim.Options{Hang: true})
		m.store[name] = memfs.New()
	}
	return m
}

// use puts a node on its disks.
func (m *machines) use(cfg *Config) {
	m.mu.Lock()
	defer m.mu.Unlock()
	cfg.Dir = "/" + cfg.Name
	cfg.test.disk, cfg.test.fs, cfg.test.direct = m.logs[cfg.Name], m.store[cfg.Name], wal.Off
	if m.one {
		cfg.test.fs, cfg.test.oneDisk, cfg.test.inLogBytes = m.logs[cfg.Name].Store(), true, 1
	}
	cfg.test.checkpointLogBytes = 1 << 20
	cfg.test.keepLogBytes, cfg.test.shortLog = 1<<20, m.shortLog
	cfg.test.installGrace = time.Millisecond
	cfg.WALSegmentSize = 256 << 10
}

// powerLoss takes the power from a node: what its disks had not synced is gone, wholly or in part.
func (m *machines) powerLoss(c *cluster, names ...string) {
	m.mu.Lock()
	old := make([]*sim.Disk, 0, len(names))
	// All at once: no node may do anything after another has lost power that it could not have done before.
	for _, name := range names {
		d := m.logs[name]
		m.kept += keptSegments(d)
		old = append(old, d)
		m.logs[name] = d.Crash()
	}
	for _, name := range names {
		// The log first: what the store holds was in the log's synced part when it was applied.
		m.store[name] = m.store[name].CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: m.rnd.IntN(3) * 50, RNG: m.rnd})
	}
	m.mu.Unlock()
	for i, name := range names {
		c.mu.Lock()
		n := c.nodes[name]
		delete(c.nodes, name)
		c.mu.Unlock()
		old[i].Release()
		if n != nil {
			_ = n.Close() // it died of its disk
		}
	}
}

// keptSegments counts the packs that are segments of the log as well, or were.
func keptSegments(d *sim.Disk) (n int) {
	for _, name := range d.Names() {
		if strings.HasPrefix(filepath.Base(name), "pack-") && bytes.HasPrefix(d.ReadFile(name), []byte("TWB1")) {
			n++
		}
	}
	return n
}

// losePower takes the power from one, two or all founders, so many times, and has load do something before each.
func (m *machines) losePower(c *cluster, rnd *rand.Rand, times int, load func()) {
	for i := range times {
		load()
		names := slices.Clone(founders)
		rnd.Shuffle(3, func(i, j int) { names[i], names[j] = names[j], names[i] })
		names = names[:1+rnd.IntN(3)]
		c.t.Logf("loss %d: %v", i, names)
		m.powerLoss(c, names...)
		c.start(names...)
		c.leader()
	}
	c.inSync(3)
}

// Power losses of one, two and all three nodes under load: nothing acknowledged is lost, nothing that was
// acknowledged by a consumer comes back, and all states agree.
func TestPowerLosses(t *testing.T) {
	seed := testSeed(t)
	losses := 6
	if campaign() {
		losses = 200
	}
	rnd := rand.New(rand.NewPCG(seed, 1))
	m := newMachines(seed)
	m.one = true
	c := newCluster(t, m.use)
	c.start(founders...)
	c.inSync(3)
	c.tweak = func(cfg *Config) { m.use(cfg); cfg.Peers = nil }
	var turn atomic.Int64
	any := func() *Node { return c.node(founders[turn.Add(1)%3]) }
	l := startLoad(t, 6, any)
	consumed := startConsumers(t, any, any, any)
	load := func() { l.more(c, 60) }
	m.losePower(c, rnd, losses, load)
	load()
	l.stop()
	consumed.stop()
	c.agree()
	if m.kept == 0 {
		t.Error("no message stayed in the log")
	}
	l.check(c, c.node(c.follower()))
	consumed.check(c)
	t.Logf("%d publishes acknowledged, %d unknown; %d acknowledged by consumers", len(l.acked), l.unknown.Load(), len(consumed.done))
}

// Decision 2: the power fails at some moment of a snapshot's installation, again and again. Whatever the disk kept, the
// node starts, catches up, and has the others' state.
func TestPowerLossDuringInstall(t *testing.T) {
	testenv.Bulk(t)
	seed := testSeed(t)
	losses := 4
	if campaign() {
		losses = 100
	}
	rnd := rand.New(rand.NewPCG(seed, 5))
	m := newMachines(seed)
	m.one, m.shortLog = true, true
	c := newCluster(t, m.use)
	c.start(founders...)
	c.inSync(3)
	c.tweak = func(cfg *Config) { m.use(cfg); cfg.Peers = nil }
	lead, victim := c.roles()
	l := startLoad(t, 4, func() *Node { return c.node(lead) })
	installs := 0
	for range losses {
		last := c.node(victim).replica.Log.Last()
		m.powerLoss(c, victim)
		l.paused.Store(false)
		// More than is kept of the log: only a snapshot brings the node back.
		c.eventually("the log to be cut beyond the victim", func() bool { return c.node(lead).replica.Log.Shard.First() > last })
		l.paused.Store(true) // the state should not outgrow the test
		m.mu.Lock()
		d := m.logs[victim]
		m.mu.Unlock()
		c.start(victim)
		installing := false
		if rnd.IntN(4) > 0 {
			d.CrashAt(1 + rnd.IntN(600))
			c.eventually("the power to fail", func() bool {
				// The log of a node that only catches up is quiet soon: something has to be written.
				_, _ = c.node(lead).Propose(testContext(t), Proposal{Command: (&proto.Tick{}).AppendTo(nil)})
				installing = installing || c.node(victim).replica.Engine.Durable().Index > last
				return d.Crashed()
			})
		} else {
			c.eventually("the snapshot to be installed", func() bool { return c.node(victim).replica.Engine.Durable().Index > last })
			installing = true
		}
		if installing {
			installs++
		}
	}
	m.powerLoss(c, victim)
	c.start(victim)
	l.paused.Store(false)
	c.inSync(3)
	l.stop()
	c.agree()
	l.check(c, c.node(victim))
	t.Logf("%d losses, %d of them after the installation", losses, installs)
}

// consumers receive and acknowledge what a load publishes.
type consumers struct {
	t    *testing.T
	quit atomic.Bool
	wg   sync.WaitGroup
	mu   sync.Mutex
	// given holds the messages that were received, done those whose acknowledgement was confirmed.
	given, done map[proto.MessageID]bool
}

// startConsumers starts one consumer for each function, which says through which node.
func startConsumers(t *testing.T, via ...func() *Node) *consumers {
	s := &consumers{t: t, given: make(map[proto.MessageID]bool), done: make(map[proto.MessageID]bool)}
	// Leases outlive the test, so that no message may come twice.
	receive := &proto.Receive{Topic: "load", Group: "g", Max: 4, Visibility: time.Hour}
	cmd := receive.AppendTo(nil)
	for _, via := range via {
		s.wg.Go(func() {
			for !s.quit.Load() {
				n := via()
				if n == nil {
					<-time.After(time.Millisecond) // the node is being restarted
					continue
				}
				r, err := n.Propose(testContext(t), Proposal{Command: cmd, Wait: 100 * time.Millisecond})
				if err != nil || len(r.Deliveries) == 0 {
					continue
				}
				s.mu.Lock()
				for _, d := range r.Deliveries {
					switch {
					case s.done[d.ID]:
						t.Errorf("message %+v was delivered after its acknowledgement was confirmed", d.ID)
					case s.given[d.ID]:
						t.Errorf("message %+v was delivered within its lease", d.ID)
					}
					s.given[d.ID] = true
				}
				s.mu.Unlock()
				a, err := n.Propose(testContext(t), Proposal{Command: ackCommand("load", "g", r.Deliveries...)})
				if err != nil {
					continue
				}
				s.mu.Lock()
				for i, code := range a.Codes {
					if code == errs.OK {
						s.done[r.Deliveries[i].ID] = true
					}
				}
				s.mu.Unlock()
			}
		})
	}
	testenv.Cleanup(t, s.stop)
	return s
}

func (s *consumers) stop() {
	s.quit.Store(true)
	s.wg.Wait()
}

// check compares with what the group counted.
func (s *consumers) check(c *cluster) {
	s.t.Helper()
	a, err := c.node(c.leader()).Query(testContext(s.t), proto.Query{Kind: proto.QueryGroup, Topic: "load", Group: "g"})
	if err != nil || len(a.Groups) != 1 {
		s.t.Fatalf("%+v, %v", a, err)
	}
	if a.Groups[0].Acknowledged < uint64(len(s.done)) {
		s.t.Errorf("%d acknowledgements were confirmed, the group counts %d", len(s.done), a.Groups[0].Acknowledged)
	}
}

// Decision 5: the leader's disk freezes. Another node leads, requests that clients hold on any node are done there,
// and after the thaw the old leader follows with an equal state. Silence would drop no zone here: that the frozen node
// says what is the matter has to be enough.
//
//tier:slow
func TestFrozenDiskOfTheLeader(t *testing.T) {
	seed := testSeed(t)
	m := newMachines(seed)
	c := newCluster(t, func(cfg *Config) { m.use(cfg); cfg.ZoneTimeout = time.Hour })
	c.start(founders...)
	c.inSync(3)
	lead := c.leader()
	l := startLoad(t, 6, func() *Node { return c.node(founders[rand.IntN(3)]) })
	l.more(c, 100)
	frozen := m.logs[lead]
	frozen.Freeze()
	thaw := sync.OnceFunc(frozen.Thaw)
	t.Cleanup(thaw)
	c.eventually("another leader that is open", func() bool {
		for _, name := range founders {
			if name != lead && c.node(name).replica.OpenTerm() != 0 {
				return true
			}
		}
		return false
	})
	l.more(c, 300)
	if c.node(lead).replica.OpenTerm() != 0 {
		t.Error("the node with the frozen disk is still open for service")
	}
	thaw()
	c.inSync(3)
	l.more(c, 100)
	l.stop()
	if u := l.unknown.Load(); u != 0 {
		t.Errorf("%d unknown outcomes, though every client's node lived", u)
	}
	c.agree()
	l.check(c, c.node(lead))
}

// Two disks below their reserves: publishes are refused with nothing stored, while
// acknowledgements and reads go on; when there is room again, so do publishes.
func TestDiskReserve(t *testing.T) {
	seed := testSeed(t)
	m := newMachines(seed)
	c := newCluster(t, func(cfg *Config) { m.use(cfg); cfg.DiskReserve = 8 << 20 })
	c.start(founders...)
	c.inSync(3)
	lead, full := c.roles()
	via := c.node(lead)
	must(t, via, Proposal{Command: publishCommand("a", "x")})
	must(t, via, Proposal{Command: callOf("rpush list a b c").AppendTo(nil)})
	resize := func(capacity int64) {
		for _, name := range founders {
			if name != lead {
				m.logs[name].SetCapacity(capacity)
			}
		}
	}
	resize(4 << 20)
	var refusal *errs.Error
	c.eventually("publishes to be refused", func() bool {
		_, err := via.Propose(testContext(t), Proposal{Command: publishCommand("b", "y")})
		refusal = errs.From(err)
		return errs.CodeOf(err) == errs.DiskFull
	})
	if refusal.Outcome() != errs.None || refusal.RetryAfter <= 0 {
		t.Fatalf("refused with %+v", refusal)
	}
	if _, err := via.Propose(testContext(t), Proposal{Command: callOf("rpush list d").AppendTo(nil)}); errs.CodeOf(err) != errs.DiskFull {
		t.Fatalf("RPUSH: %v", err)
	}
	for _, removal := range [][]byte{callOf("lpop list").AppendTo(nil), popCommand("blpop list 0"), callOf("lmove list active left left").AppendTo(nil), callOf("del list").AppendTo(nil)} {
		must(t, via, Proposal{Command: removal})
	}
	if s := via.Status(); s.Health != Degraded || !slices.ContainsFunc(s.Nodes, func(n NodeStatus) bool { return n.ID == full && n.DiskFull }) {
		t.Errorf("status with a full disk: %+v", s)
	}
	// The disk is exhausted, so a worker may move a job and not record anything about it.
	fetch := &proto.Exec{Ops: []proto.ExecOp{{Command: callOf("lmove active list left left")}, {Command: callOf("hset job state active")}}}
	resize(1 << 20)
	c.eventually("a growing fetch to be refused", func() bool {
		_, err := via.Propose(testContext(t), Proposal{Command: fetch.AppendTo(nil)})
		return errs.CodeOf(err) == errs.DiskFull
	})
	must(t, via, Proposal{Command: callOf("rpoplpush active list").AppendTo(nil)})
	resize(7 << 20)
	c.eventually("a growing fetch to be accepted below the reserve", func() bool {
		_, err := via.Propose(testContext(t), Proposal{Command: fetch.AppendTo(nil)})
		return err == nil
	})
	got := must(t, via, Proposal{Command: receiveCommand("a", "g", 1)})
	must(t, via, Proposal{Command: ackCommand("a", "g", got.Deliveries...)})
	if _, err := via.Query(testContext(t), proto.Query{Kind: proto.QueryTopic, Topic: "a"}); err != nil {
		t.Fatal(err)
	}
	resize(0)
	c.eventually("publishes to be taken again", func() bool {
		_, err := via.Propose(testContext(t), Proposal{Command: publishCommand("b", "z")})
		return err == nil
	})
	c.agree()
}
