package raft

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/directory"
	"tercet.dev/tercet/raft/repairlog"
)

// narrowStore is a store's file system with as much room as a test says.
type narrowStore struct {
	vfs.FS
	free *atomic.Uint64
}

func (fs narrowStore) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: fs.free.Load()}, nil
}

func TestStatusNamesANodeWithoutRoomToCatchUp(t *testing.T) {
	testenv.Integration(t)
	free := new(atomic.Uint64)
	c := newRepairing(t, func(cfg *Config) {
		if cfg.Name == "n3" {
			cfg.test.fs = narrowStore{vfs.Default, free}
		}
	})
	for range 12 { // a small log has no spare segments
		must(t, c.node(c.leader()), Proposal{Command: publishCommand("large", strings.Repeat("x", 1<<20))})
	}
	c.agree()
	c.stop("n3")
	c.write(50) // more than the leader keeps in flight for n3
	(&scrubbed{cluster: c.cluster}).discardLogs()
	c.start("n3")
	c.eventually("the cause in the status", func() bool {
		return strings.Contains(c.node("n1").Status().Hint, "n3 cannot catch up, because its snapshot needs")
	})
	spares := func() int {
		files, _ := filepath.Glob(filepath.Join(c.dirs["n3"], "wal", "*.free"))
		return len(files)
	}
	c.eventually("the log to give up its spare segments", func() bool { return spares() == 0 })
	free.Store(1 << 40)
	c.verify()
	c.eventually("new spare segments", func() bool { return spares() > 0 })
	c.eventually("a healthy cluster", func() bool { return c.node("n1").Status().Health == Healthy })
}

func TestWhichNodeIsIntact(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	n := c.node("n1")
	check := func(what string, err error, want bool) {
		t.Helper()
		if err != nil || n.intact() != want {
			t.Errorf("%s: intact is %t, %v", what, !want, err)
		}
	}
	journal := n.dir.Repairs
	pass := func(damaged int) error {
		return journal.SetScrub(repairlog.Scrub{Started: time.Now(), Finished: time.Now(), Damaged: damaged})
	}
	check("a new node", nil, true)
	check("after a repair", journal.Add(repairlog.Repair{Kind: repairlog.Payload, Time: time.Now()}), false)
	check("after a clean scrub", pass(0), true)
	check("after a scrub with damage", pass(1), false)
	check("after another clean one", pass(0), true)
	check("during a rebuild", journal.BeginRebuild("damage"), false)
}

// replace gives a stopped node a new incarnation and an empty directory.
func (c *scrubbed) replace(name string) {
	c.t.Helper()
	if err := os.RemoveAll(c.dirs[name]); err != nil {
		c.t.Fatal(err)
	}
	c.members(c.node(c.leader()).ReplaceMember, name)
	c.start(name)
	c.inSync(3)
}

func TestNodeJoinsWhileAPackIsMissingEverywhere(t *testing.T) {
	testenv.Integration(t)
	c := newScrubbed(t, true)
	c.discardLogs()
	var file string
	c.restart(func() {
		file = c.damage("n1", 1, "none")
		if err := os.Rename(file, file+".away"); err != nil {
			t.Fatal(err)
		}
		c.damage("n2", 1, "remove")
		c.damage("n3", 1, "remove")
	})
	c.stop("n3")
	c.replace("n3")
	if s := scrubStatus(t, c.node("n3"), ""); len(s.Damaged) != 1 {
		t.Fatalf("%+v", s)
	}
	if err := os.Rename(file+".away", file); err != nil {
		t.Fatal(err)
	}
	if s := c.scrub()["n3"]; s.Totals[repairlog.Payload] != 0 {
		t.Errorf("the new node's disk is blamed: %+v", s)
	}
	c.sound()
	c.makeLeader("n3")
	c.readAll()
}

// The follower asks the leader for payloads, although its own configuration does not list that one.
func TestCatchUpFromALeaderThatJoinedMeanwhile(t *testing.T) {
	testenv.Integration(t)
	c := newScrubbed(t, true)
	c.stop("n3")
	c.members(c.node(c.leader()).AddMember, "n4")
	c.addrs["n4"], c.dirs["n4"] = freeAddr(t), t.TempDir()
	cfg := c.configOf("n4")
	cfg.Peers, cfg.Join = nil, []string{c.addrs["n1"], c.addrs["n2"]}
	if err := c.startWith(cfg); err != nil {
		t.Fatal(err)
	}
	c.inSync(3)
	c.discardLogs()
	c.makeLeader("n4")
	c.start("n3")
	c.inSync(4)
	c.agree()
}

// withManyKeys returns a cluster with 24 MiB of keys, whose n3 has 4 MiB of room for snapshots.
func withManyKeys(t *testing.T) (c *repairing, free *atomic.Uint64, setKeys func(b byte)) {
	free = new(atomic.Uint64)
	c = newRepairing(t, func(cfg *Config) {
		if cfg.Name == "n3" {
			cfg.test.fs = narrowStore{vfs.Default, free}
		}
	})
	free.Store(uint64(directory.StoreRoom(c.node("n3").cfg.DiskReserve)) + 4<<20)
	setKeys = func(b byte) {
		for i := range 48 {
			set := proto.StringSet{Key: fmt.Sprint("large", i), Value: bytes.Repeat([]byte{b}, 512<<10)}
			must(t, c.node(c.leader()), Proposal{Command: set.AppendTo(nil)})
		}
	}
	setKeys('a')
	c.checkpoint()
	return c, free, setKeys
}

func TestCatchUpAndLogRepairNeedNoRoomForUnchangedKeys(t *testing.T) {
	testenv.Integration(t)
	c, _, _ := withManyKeys(t)
	c.stop("n3")
	c.write(50)
	(&scrubbed{cluster: c.cluster}).discardLogs()
	c.start("n3")
	c.verify()

	c.stop("n3")
	c.check(os.RemoveAll(filepath.Join(c.dirs["n3"], "wal")))
	c.start("n3")
	c.verify()
	c.repaired("n3", repairlog.Log)
}

func TestNodeThatMissedMoreThanFitsKeepsItsStateUntilItIsReplaced(t *testing.T) {
	testenv.Integration(t)
	c, free, setKeys := withManyKeys(t)
	c.stop("n3")
	c.write(50)
	setKeys('b')
	s := &scrubbed{cluster: c.cluster}
	s.discardLogs()
	c.start("n3")
	c.eventually("the remedy in the status", func() bool {
		return strings.Contains(c.node("n1").Status().Hint, "off the volume and run: tercet cluster replace n3")
	})
	a, err := c.node("n3").replica.Engine.Query(proto.Query{Kind: proto.QueryString, Topic: "large47"})
	if err != nil || a.Stream.Value[0] != 'a' {
		t.Fatal("the old state is gone:", err)
	}
	c.stop("n3")
	free.Add(64 << 20) // its store and log
	s.replace("n3")
	c.verify()
}
