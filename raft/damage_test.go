package raft

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/wal"
	"tercet.dev/tercet/wal/disk"
)

func (c *repairing) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// appendEntry gives a stopped node's log an entry that no checkpoint covers, and returns its index.
func (c *repairing) appendEntry(name string) uint64 {
	w, err := wal.Open(wal.Options{Dir: filepath.Join(c.dirs[name], datadir.WALDirName), SegmentSize: 4 << 20, Prefill: -1})
	c.check(err)
	s := w.Shard(shard)
	index := max(s.Last(), s.Committed()) + 1
	_, err = s.Append([]wal.Entry{{Index: index, Data: []byte("needed")}})
	c.check(errors.Join(err, w.Close()))
	return index
}

// damageEntry damages an entry in a stopped node's log.
func (c *repairing) damageEntry(name string, index uint64, how string) {
	dir, file, at := filepath.Join(c.dirs[name], datadir.WALDirName), "", 0
	c.check(wal.Dump(nil, dir, func(r *wal.Record) error {
		if r.Kind == "entry" && r.Index == index {
			file, at = filepath.Join(dir, fmt.Sprintf("%016x.wal", r.Segment)), int(r.Offset+r.Bytes-1)
		}
		return nil
	}))
	data, err := os.ReadFile(file)
	c.check(err)
	c.check(damages[how](file, data, at))
}

func TestDamageBelowTheCheckpointStopsNoNode(t *testing.T) {
	c := newRepairing(t, nil)
	for _, n := range c.all() {
		c.check(n.replica.Log.Shard.Cover(n.replica.Engine.Durable().Index))
	}
	last := c.node("n3").replica.Engine.Durable().Index
	for _, name := range founders {
		c.stop(name)
	}
	c.damageEntry("n1", 10, "flip")
	c.damageEntry("n2", 20, "zero")
	c.damageEntry("n3", last, "flip")
	_, err := Recover(c.dirs["n1"], false)
	c.check(err)
	c.start(founders...)
	c.verify()
	for _, n := range c.all() {
		if r := n.dir.Repairs.Record().Repairs; len(r) > 0 {
			t.Errorf("%s needed %+v", n.cfg.Name, r)
		}
	}
}

func TestLeaderSendsASnapshotInPlaceOfADamagedEntry(t *testing.T) {
	testenv.Integration(t)
	c := newRepairing(t, nil)
	c.stop("n3")
	c.write(50) // more than the leader keeps in flight for n3
	c.checkpoint()
	for _, n := range c.all() {
		s := n.replica.Log.Shard
		c.check(s.Cover(n.replica.Engine.Durable().Index))
		s.Forget(s.Last(), 0)
		files, _ := filepath.Glob(filepath.Join(n.cfg.Dir, segmentFiles))
		data, err := os.ReadFile(files[0])
		c.check(err)
		f, err := os.OpenFile(files[0], os.O_WRONLY, 0)
		c.check(err)
		_, err = f.WriteAt([]byte("X"), int64(strings.Index(string(data), valueOf(c.written-1))))
		c.check(errors.Join(err, f.Close()))
	}
	c.start("n3")
	c.verify()
	if err := c.node("n3").replica.Log.GetLog(1, new(hraft.Log)); !errors.Is(err, hraft.ErrLogNotFound) {
		t.Errorf("n3 installed no snapshot: %v", err)
	}
}

// damageUnreadBlock damages a table block that only a scrub or a compaction will read.
func (c *repairing) damageUnreadBlock(name string) {
	tables, _ := filepath.Glob(filepath.Join(c.dirs[name], tableFiles))
	for _, table := range tables {
		data, _ := os.ReadFile(table)
		if at := strings.Index(string(data), valueOf(14)); at >= 0 {
			f, err := os.OpenFile(table, os.O_WRONLY, 0)
			c.check(err)
			_, err = f.WriteAt([]byte("X"), int64(at))
			c.check(errors.Join(err, f.Close()))
			return
		}
	}
	c.t.Fatalf("the value is in none of %v", tables)
}

func TestNodeOutlivesFailedCompactionsWhileTheQuorumNeedsIt(t *testing.T) {
	testenv.Integration(t)
	c := newRepairing(t, nil)
	c.stop("n3")
	c.makeLeader("n1")
	c.damageUnreadBlock("n2")
	n := c.node("n2")
	for checkpoints := range 60 {
		c.write(1)
		c.check(n.replica.WaitApplied(testContext(t), c.node("n1").Status().AppliedIndex))
		if _, err := n.replica.Engine.Checkpoint(); err != nil {
			t.Fatalf("after %d checkpoints: %v", checkpoints, err)
		}
	}
	c.write(1) // Pebble has stalled no write
	c.start("n3")
	c.restartForRepair("n2")
	c.repaired("n2", repairlog.Store)
	c.verify()
}

// scrubReports runs a pass on the named nodes, each of which must keep running and report a problem.
func (c *repairing) scrubReports(problem string, names ...string) {
	c.t.Helper()
	for _, name := range names {
		scrubStatus(c.t, c.node(name), repairlog.Start)
	}
	for _, name := range names {
		n := c.node(name)
		c.eventually("the scrub of "+name, func() bool {
			return n.Err() != nil || !n.dir.Repairs.Record().LastScrub.Finished.IsZero()
		})
		if pass := n.dir.Repairs.Record().LastScrub; n.Err() != nil || !strings.Contains(pass.Problem, problem) {
			c.t.Fatalf("%s: %+v, %v", name, pass, n.Err())
		}
	}
}

func TestScrubStopsNoNodeIfAllStoresAreDamaged(t *testing.T) {
	c := newRepairing(t, nil)
	for _, name := range founders {
		c.damageUnreadBlock(name)
	}
	c.scrubReports("no member can supply a snapshot", founders...)
	c.allZones(c.node("n1"), 3)
}

func TestRebuildWaitsUntilTheQuorumCanSpareTheNode(t *testing.T) {
	testenv.Integration(t)
	c := newRepairing(t, nil)
	c.stop("n1")
	c.makeLeader("n2")
	c.damageUnreadBlock("n2")
	c.scrubReports("the quorum needs this node", "n2")
	c.write(1)
	c.start("n1")
	c.restartForRepair("n2")
	c.repaired("n2", repairlog.Store)
	c.verify()
	c.eventually("a clean scrub", func() bool { return c.node("n2").dir.Repairs.Record().LastScrub.Damaged == 0 })
}

func TestOnlyOneOfTwoDamagedNodesStops(t *testing.T) {
	c := newRepairing(t, nil)
	c.eventually("a node to stop", func() bool {
		results := make(chan error)
		for _, name := range founders[:2] {
			go func() { results <- c.node(name).stopIfSpare(t.Context(), errKilled) }()
		}
		a, b := <-results, <-results
		if a == nil && b == nil {
			t.Fatal("both have stopped")
		}
		return a == nil || b == nil || c.node("n1").stopIfSpare(t.Context(), errKilled) == nil
	})
}

func TestLogRepairLeavesNoSingleVoter(t *testing.T) {
	c := newRepairing(t, nil)
	c.makeLeader("n1")
	c.members(c.node("n1").RemoveMember, "n3")
	c.stop("n3")
	c.stop("n1")
	c.stop("n2")
	// n1 keeps leading without n2, as it does until its lease ends.
	c.tweak = func(cfg *Config) { cfg.Repair, cfg.test.raftTimeout = true, time.Hour }
	c.start("n1", "n2")
	c.elect("n1", "n2")
	c.leader()
	c.stop("n2")
	c.damage("n2", segmentFiles, "flip")
	cfg := c.configOf("n2")
	cfg.test.repairPatience = 500 * time.Millisecond
	if err := c.startWith(cfg); !errors.Is(err, repairlog.ErrWaiting) || !strings.Contains(err.Error(), "alone") {
		t.Errorf("got %v", err)
	}
	if voters := c.node("n1").replica.Voters(); len(voters) != 2 {
		t.Errorf("the voters are %v", voters)
	}
}

// fullVolume is a disk on which one directory has no free space.
type fullVolume struct {
	disk.FS
	dir string
}

func (v fullVolume) Free(dir string) (int64, error) {
	if dir == v.dir {
		return 0, nil
	}
	return v.FS.Free(dir)
}

// moveToVolumes makes a stopped node's store and log symbolic links.
func (c *repairing) moveToVolumes(name string) (links []string) {
	for _, sub := range []string{datadir.StoreDirName, datadir.WALDirName} {
		link := filepath.Join(c.dirs[name], sub)
		volume := c.dirs[name] + "-" + sub
		c.check(errors.Join(os.Rename(link, volume), os.Symlink(volume, link)))
		links = append(links, link)
	}
	return links
}

//tier:slow
func TestRepairsStayOnTheirVolumesAndCheckThemForRoom(t *testing.T) {
	t.Parallel()
	for pattern, kind := range map[string]repairlog.Kind{currentFile: repairlog.Store, segmentFiles: repairlog.Log} {
		t.Run(string(kind), func(t *testing.T) {
			c := newRepairing(t, nil)
			victim := c.follower()
			id := c.node(victim).id
			c.stop(victim)
			links := c.moveToVolumes(victim)
			c.damage(victim, pattern, "flip")
			c.refused(victim, func(cfg *Config) {
				cfg.test.disk, cfg.test.repairPatience = fullVolume{disk.OS(), links[0]}, 300*time.Millisecond
			})
			if !slices.Contains(c.node(c.leader()).replica.Voters(), id) {
				t.Fatal("the node gave up its vote for a repair that cannot finish")
			}
			c.start(victim)
			c.verify()
			for _, link := range links {
				_, err := os.Readlink(link)
				c.check(err)
			}
			if aside, _ := filepath.Glob(filepath.Join(links[0], "damaged-*-engine", "gen-*")); len(aside) != 1 {
				t.Errorf("set aside: %v", aside)
			}
		})
	}
}
