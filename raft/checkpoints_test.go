package raft

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/wal/disk"
)

// leaveBehind stops n3, and has n2 lead with a log that begins behind what n3 has, whose last entry it returns. A leader that
// was there before would still have what n3 lacks on its way to it.
func (c *cluster) leaveBehind() (last uint64) {
	c.t.Helper()
	logs := c.node("n3").replica.Log
	c.stop("n3")
	last = logs.Last()
	c.elect("n2", "n1")
	c.outrun(c.node("n2"), last+2)
	return last
}

// outrun publishes through a node until its log begins at an entry or behind it.
func (c *cluster) outrun(n *Node, index uint64) {
	c.t.Helper()
	body := strings.Repeat("x", 64<<10)
	c.eventually("the log to be cut", func() bool {
		must(c.t, n, Proposal{Command: publishCommand("fill", body), Require: Majority})
		return n.replica.Log.Shard.First() >= index
	})
}

// What is written while a snapshot is on its way may be more than the log keeps otherwise. The follower goes on behind the
// snapshot all the same, and does not need another one.
//
//tier:slow
func TestOneSnapshotIsEnough(t *testing.T) {
	sent := &lineCounter{text: "sending a snapshot"}
	var lead atomic.Pointer[Node]
	release := make(chan struct{})
	goOn := sync.OnceFunc(func() { close(release) })
	t.Cleanup(goOn)
	c := ruled(t, func(cfg *Config) {
		cfg.test.installGrace = 0
		if cfg.Name != "n2" {
			return
		}
		cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: sent, Level: hclog.Info})
		cfg.test.dial = func(ctx context.Context, address string) (net.Conn, error) {
			// A snapshot has a connection of its own.
			if n := lead.Load(); n != nil {
				if _, sending := probe(n).SnapshotFloor(); sending {
					<-release
					ctx = context.Background()
				}
			}
			var d net.Dialer
			return d.DialContext(ctx, "tcp", address)
		}
	})
	c.leaveBehind()
	n := c.node("n2")
	lead.Store(n)
	c.start("n3")
	var from uint64
	c.eventually("a snapshot to be on its way", func() (sending bool) {
		from, sending = probe(n).SnapshotFloor()
		return sending
	})
	c.outrun(n, from)
	goOn()
	c.inSync(3)
	c.agree()
	if lines := sent.take(); len(lines) != 1 {
		t.Errorf("sent: %q", lines)
	}
}

// narrow is a disk with so much room as a test says.
type narrow struct {
	disk.FS
	free *atomic.Int64
}

func (d narrow) Free(string) (int64, error) { return d.free.Load(), nil }

// A snapshot that takes long holds on to a part of the free space, not to all of it: the disk would be full for those who publish.
func TestLogKeptForASnapshotIsBounded(t *testing.T) {
	free := new(atomic.Int64)
	free.Store(1 << 40)
	c := newCluster(t, func(cfg *Config) {
		cfg.Peers, cfg.test.keepLogBytes, cfg.test.disk = nil, 1, narrow{disk.OS(), free}
	})
	c.start("n1")
	c.leader()
	n := c.node("n1")
	must(t, n, Proposal{Command: publishCommand("t", "x")})
	probe(n).PretendSnapshot(1)
	applied, _ := n.replica.Engine.Applied()
	probe(n).SetMeter(applied, true) // the others were dropped
	if below := probe(n).KeptBelow(); below != 0 {
		t.Errorf("with room for all of it the log may be cut up to %d", below)
	}
	_, reserve := n.space()
	free.Store(reserve)
	if below := probe(n).KeptBelow(); below < applied {
		t.Errorf("without, it may be cut only up to %d", below)
	}
}

// Every node keeps the log for an absent member, and gives it up when its disk needs the room, even while it is idle.
func TestLogIsKeptForAnAbsentMember(t *testing.T) {
	free := new(atomic.Int64)
	free.Store(1 << 40)
	c := ruled(t, func(cfg *Config) {
		cfg.test.shortLog = false
		if cfg.Name == "n1" {
			cfg.test.disk = narrow{cfg.test.disk, free}
		}
	})
	n1, n2 := c.node("n1"), c.node("n2")
	fill := func(entries int) {
		for range entries {
			must(t, n1, Proposal{Command: publishCommand("fill", strings.Repeat("x", 64<<10)), Require: Majority})
		}
		c.agree()
	}
	fill(32)
	// A member reports entries that it has not synced, so a power loss can take it back this far.
	last := n1.replica.Log.Last()
	fill(8)
	reported := c.node("n3").replica.Log.Last()
	c.eventually("n3 to report its position", func() bool {
		return !slices.ContainsFunc(c.all(), func(n *Node) bool { s, _ := n.directory.Get(c.node("n3").id); return s.Applied < reported })
	})
	c.stop("n3")
	fill(100)
	for _, n := range c.all() {
		m, err := n.replica.Engine.Checkpoint()
		if err = errors.Join(err, probe(n).TruncateLog(m.Index)); err != nil || n.replica.Log.Shard.First() > last {
			t.Fatalf("the log of %s begins at %d, and n3 has %d: %v", n.cfg.Name, n.replica.Log.Shard.First(), last, err)
		}
	}
	_, reserve := n1.space()
	free.Store(reserve + 3<<20)
	c.eventually("the log to give way", func() bool { return n1.replica.Log.Shard.First() > reported+1 })

	c.elect("n2", "n1")
	c.start("n3")
	c.inSync(3)
	c.agree()
	if _, sent := probe(n2).SnapshotFloor(); sent {
		t.Error("n3 has needed a snapshot")
	}
}

// The log after a snapshot is kept until its receiver has replayed it, however long ago the transfer has ended.
func TestLogIsKeptWhileAMemberReplays(t *testing.T) {
	w := newNetwork(t)
	c := ruled(t, func(cfg *Config) {
		w.use(cfg)
		cfg.test.shortLog = false
	})
	lead := c.node("n2")
	c.stop("n3")
	c.elect("n2", "n1")
	must(t, lead, Proposal{Command: publishCommand("t", "x"), Require: Majority})
	c.members(lead.ReplaceMember, "n3")
	c.eventually("the hint for an invited node", func() bool { return strings.HasSuffix(lead.Status().Hint, "waits for n3 to join") })
	c.outrun(lead, lead.replica.Log.Last())
	founded := c.tweak
	c.tweak = func(cfg *Config) {
		founded(cfg)
		cfg.Dir = "/replacement"
	}
	c.start("n3")
	c.inSync(3)
	n3 := c.node("n3")
	c.eventually("the leader to know where n3 is", func() bool {
		status, _ := lead.directory.Get(n3.id)
		return status.Applied > 0 && status.Install.Index == 0
	})
	w.hold(around("n3")...)
	last := n3.replica.Log.Last()
	for range 100 {
		must(t, lead, Proposal{Command: publishCommand("fill", strings.Repeat("x", 64<<10)), Require: Majority})
	}
	if _, sending := probe(lead).SnapshotFloor(); sending || probe(lead).KeptBelow() >= last {
		t.Errorf("n3 has entry %d, and the log may be cut up to %d", last, probe(lead).KeptBelow())
	}
}

// A node that got a snapshot knows the members from it, though its own log began with the cluster's first entry. It can lead:
// zones that go are left out, and reads are answered.
//
//tier:slow
func TestLeadingAfterAnInstall(t *testing.T) {
	c := ruled(t, func(cfg *Config) { cfg.test.installGrace = 0 })
	if first := c.node("n3").replica.Log.Shard.First(); first != 1 {
		t.Fatalf("the log begins at %d", first)
	}
	last := c.leaveBehind()
	c.start("n3")
	next := c.node("n3")
	c.inSync(3)
	if first := next.replica.Log.Shard.First(); first <= last+1 {
		t.Fatalf("no snapshot was installed: the log begins at %d", first)
	}
	if index, config := next.replica.Log.Configuration(); len(config.Servers) != 3 || index == 0 || len(next.Status().Nodes) != 3 {
		t.Errorf("entry %d has %+v", index, config)
	}
	c.elect("n3", "n1")
	c.stop("n2")
	if r := must(t, next, Proposal{Command: publishCommand("t", "x")}); r.Zones != 2 {
		t.Errorf("%d zones", r.Zones)
	}
	if got := count(t, next, "t"); got != 1 {
		t.Errorf("%d messages", got)
	}
}

// The engine has more after a start than raft knows of: raft hands it over once more, and needs the log for that.
func TestLogIsKeptForRaft(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	for range 20 {
		must(t, c.node("n1"), Proposal{Command: publishCommand("t", "x")})
	}
	c.agree()
	for _, name := range founders {
		c.stop(name)
	}
	c.tweak = func(cfg *Config) { cfg.test.keepLogBytes, cfg.test.shortLog = 1, true }
	c.start("n1")
	n := c.node("n1")
	if err := n.replica.Log.Set([]byte("written"), []byte("since the start")); err != nil {
		t.Fatal(err)
	}
	applied, _ := n.replica.Engine.Applied()
	probe(n).SetMeter(applied, false) // as if it were far back
	if probe(n).KeptBelow() < applied || n.replica.Raft.AppliedIndex() >= applied {
		t.Fatalf("the engine has applied %d, raft %d; the others need nothing up to %d", applied, n.replica.Raft.AppliedIndex(), probe(n).KeptBelow())
	}
	m, err := n.replica.Engine.Checkpoint()
	if err != nil {
		t.Fatal(err)
	}
	if err := probe(n).TruncateLog(m.Index); err != nil {
		t.Fatal(err)
	}
	c.tweak = nil
	c.start("n2", "n3")
	c.inSync(3)
	c.agree()
	a, err := n.Query(testContext(t), proto.Query{Kind: proto.QueryTopic, Topic: "t"})
	if err != nil || a.Topics[0].Next != 20 {
		t.Errorf("%+v, %v", a, err)
	}
}

// The log of a leader is cut up to a checkpoint of all that was applied. The followers, who have no more than that, go on behind it.
func TestLogIsKeptForTheNextEntry(t *testing.T) {
	c := ruled(t, func(cfg *Config) { cfg.test.keepLogBytes = 1 })
	n := c.node("n1")
	m, err := n.replica.Engine.Checkpoint()
	if err != nil {
		t.Fatal(err)
	}
	probe(n).SetMeter(m.Index, false) // as if much had been written behind it
	if probe(n).KeptBelow() < m.Index {
		t.Fatalf("the log is kept from entry %d on, and the checkpoint is at %d", probe(n).KeptBelow()+1, m.Index)
	}
	if err := probe(n).TruncateLog(m.Index); err != nil {
		t.Fatal(err)
	}
	must(t, n, Proposal{Command: publishCommand("t", "x")})
}
