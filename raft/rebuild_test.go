package raft

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/repairlog"
	"tercet.dev/tercet/wal/disk"
)

// repairing is a cluster with Config.Repair that counts what it has acknowledged.
type repairing struct {
	*cluster
	rnd     *rand.Rand
	written int
}

func newRepairing(t *testing.T, tweak func(*Config)) *repairing {
	c := &repairing{rnd: rand.New(rand.NewPCG(testSeed(t), 29))}
	c.cluster = newCluster(t, func(cfg *Config) {
		cfg.Repair = true
		if tweak != nil {
			tweak(cfg)
		}
	})
	c.start(founders...)
	c.write(20)
	c.checkpoint()
	return c
}

func valueOf(i int) string { return fmt.Sprintf("value-%06d-%s", i, strings.Repeat("v", 2000)) }

// write stores n more messages and keys.
func (c *repairing) write(n int) {
	c.t.Helper()
	via := c.node(c.leader())
	for range n {
		must(c.t, via, Proposal{Command: publishCommand("kept", valueOf(c.written))})
		must(c.t, via, Proposal{Command: (&proto.StringSet{Key: fmt.Sprint("key", c.written), Value: []byte(valueOf(c.written))}).AppendTo(nil)})
		c.written++
	}
}

func (c *repairing) checkpoint() {
	c.t.Helper()
	c.agree()
	for _, n := range c.all() {
		if _, err := n.replica.Engine.Checkpoint(); err != nil {
			c.t.Fatal(err)
		}
	}
}

// verify waits for three voters, and reads every acknowledged message and key from each node's own store.
func (c *repairing) verify() {
	c.t.Helper()
	c.eventually("three voters", func() bool {
		return !slices.ContainsFunc(c.all(), func(n *Node) bool { return len(n.replica.Voters()) != 3 || !n.replica.IsVoter(n.id) })
	})
	c.write(1)
	c.agree()
	for _, n := range c.all() {
		for i := range c.written {
			a, err := n.replica.Engine.Query(proto.Query{Kind: proto.QueryString, Topic: fmt.Sprint("key", i)})
			if err != nil || a.Stream == nil || string(a.Stream.Value) != valueOf(i) {
				c.t.Fatalf("%s: key %d: %+v, %v", n.cfg.Name, i, a.Stream, err)
			}
		}
		read := 0
		for from, more := uint64(0), true; more; {
			a, err := n.replica.Engine.Query(proto.Query{Kind: proto.QueryBrowse, Topic: "kept", From: from, Max: 500})
			if err != nil {
				c.t.Fatal(err)
			}
			for _, m := range a.Messages {
				if string(m.Body) != valueOf(read) {
					c.t.Fatalf("%s: message %d is %.20q", n.cfg.Name, read, m.Body)
				}
				read++
			}
			from, more = a.Next, a.Next != 0
		}
		if read != c.written {
			c.t.Fatalf("%s has %d of %d messages", n.cfg.Name, read, c.written)
		}
	}
}

// The kinds of damage. at is an offset in the part of the file that is in use.
var damages = map[string]func(file string, data []byte, at int) error{
	"flip": func(file string, data []byte, at int) error {
		data[at] ^= 1 << (at % 8)
		return os.WriteFile(file, data, 0o600)
	},
	"zero": func(file string, data []byte, at int) error {
		page := at &^ 4095
		clear(data[page:min(page+4096, len(data))])
		return os.WriteFile(file, data, 0o600)
	},
	"truncate": func(file string, _ []byte, at int) error { return os.Truncate(file, int64(at)) },
	"remove":   func(file string, _ []byte, _ int) error { return os.Remove(file) },
}

const (
	currentFile  = "engine/CURRENT"
	tableFiles   = "engine/gen-*/*.sst"
	blobFiles    = "engine/gen-*/*.blob"
	segmentFiles = "wal/0*"
)

// damage damages the first file of a node that matches pattern.
func (c *repairing) damage(name, pattern, how string) {
	c.t.Helper()
	if pattern == segmentFiles {
		c.damageEntry(name, c.appendEntry(name), how)
		return
	}
	files, _ := filepath.Glob(filepath.Join(c.dirs[name], pattern))
	// Damage elsewhere in a table might stay unnoticed until a later round.
	value, inValue := []byte("vvvv"), pattern == tableFiles || pattern == blobFiles
	files = slices.DeleteFunc(files, func(file string) bool {
		data, _ := os.ReadFile(file)
		return inValue && !bytes.Contains(data, value)
	})
	if len(files) == 0 {
		c.t.Logf("%s has no %s", name, pattern)
		return
	}
	data, err := os.ReadFile(files[0])
	used := len(data)
	if used == 0 {
		how, used = "remove", 1
	}
	at := c.rnd.IntN(used)
	if inValue {
		at = max(bytes.Index(data, value), bytes.LastIndex(data[:at], value))
	}
	c.t.Logf("%s: %s at %d", how, files[0], at)
	if err := errors.Join(err, damages[how](files[0], data, at)); err != nil {
		c.t.Fatal(err)
	}
}

// restartForRepair waits until a node stops because of damage, and starts it again, as the daemon does.
func (c *repairing) restartForRepair(name string) {
	c.t.Helper()
	n := c.node(name)
	select {
	case <-n.Done():
	case <-time.After(testTimeout):
		c.t.Fatalf("%s did not stop", name)
	}
	if !errors.Is(n.Err(), ErrRepairPending) {
		c.t.Fatalf("%s stopped with %v", name, n.Err())
	}
	c.start(name)
}

// repaired checks a node's record of repairs and that it has kept the damaged files.
func (c *repairing) repaired(name string, kind repairlog.Kind) {
	c.t.Helper()
	if r := c.node(name).dir.Repairs.Record().Repairs; len(r) != 1 || r[0].Kind != kind || r[0].Source == "" || r[0].Source == name {
		c.t.Errorf("%s recorded %+v, want one repair of kind %s", name, r, kind)
	}
	pattern := map[repairlog.Kind]string{repairlog.Store: "damaged-*-engine", repairlog.Log: "damaged-*-wal"}[kind]
	if aside, _ := filepath.Glob(filepath.Join(c.dirs[name], pattern)); len(aside) != 1 {
		c.t.Errorf("%s set aside %v", name, aside)
	}
}

// Files are damaged on a stopped node, leader or follower, while the others take writes. A campaign tries every kind of damage on every kind of file.
//
//tier:slow
func TestRebuildAfterSeededDamage(t *testing.T) {
	c := newRepairing(t, nil)
	delayed := &proto.Publish{Topic: "later", Messages: []proto.NewMessage{{Retention: 2 * time.Hour, Delay: time.Hour, Body: []byte(valueOf(0))}}}
	must(t, c.node(c.leader()), Proposal{Command: delayed.AppendTo(nil)}) // its payload goes to a blob file
	patterns := []string{tableFiles, blobFiles, "engine/gen-*/MANIFEST-*", "engine/gen-*/OPTIONS-*", "engine/gen-*/marker.manifest.*",
		"engine/gen-*/marker.format-version.*", currentFile, "engine/DURABLE", datadir.MembersName, datadir.RepairsName, segmentFiles}
	c.rnd.Shuffle(len(patterns), func(i, j int) { patterns[i], patterns[j] = patterns[j], patterns[i] })
	if !campaign() {
		patterns = patterns[:4]
	}
	for _, pattern := range patterns {
		kinds := []string{"flip", "zero", "truncate", "remove"}
		if !campaign() {
			kinds = kinds[c.rnd.IntN(len(kinds)):][:1]
		}
		for _, how := range kinds {
			victim := founders[c.rnd.IntN(3)]
			c.checkpoint()
			id := c.node(victim).id
			c.stop(victim)
			c.damage(victim, pattern, how)
			if pattern != datadir.RepairsName {
				_ = os.Remove(filepath.Join(c.dirs[victim], datadir.RepairsName)) // or the disk would count as failing
			}
			c.write(2)
			c.start(victim)
			if _, _, err := c.node(victim).replica.Engine.FullHash(); err != nil {
				c.restartForRepair(victim)
			}
			if replaced := c.node(victim).id != id; replaced != (pattern == segmentFiles) {
				t.Fatalf("after damage to %s, %s became %s", pattern, id, c.node(victim).id)
			}
			c.verify()
		}
	}
}

// Damage that a read finds on a running leader.
//
//tier:slow
func TestRebuildOfARunningNode(t *testing.T) {
	t.Parallel()
	for pattern, kind := range map[string]repairlog.Kind{tableFiles: repairlog.Store, segmentFiles: repairlog.Log} {
		t.Run(string(kind), func(t *testing.T) {
			c := newRepairing(t, nil)
			c.stop("n1")
			c.start("n1") // with empty caches
			c.makeLeader("n1")
			value := valueOf(10)
			if kind == repairlog.Log {
				value = valueOf(c.written) // above the checkpoint
				c.write(1)
				c.agree()
				log := c.node("n1").replica.Log
				log.Shard.Forget(log.Last(), 0)
			}
			files, _ := filepath.Glob(filepath.Join(c.dirs["n1"], pattern))
			for _, file := range files {
				data, err := os.ReadFile(file)
				if at := bytes.Index(data, []byte(value)); at >= 0 {
					err = damages["flip"](file, data, at)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			r := c.node("n1").replica
			_, _, err := r.Engine.FullHash()
			for i := r.Log.Shard.First(); err == nil && i <= r.Log.Last(); i++ {
				err = r.Log.Store.GetLog(i, new(hraft.Log))
			}
			if err == nil {
				t.Fatal("no read found the damage")
			}
			c.restartForRepair("n1")
			c.repaired("n1", kind)
			c.verify()
		})
	}
}

// Two stores are rebuilt from the third node, which has no quorum. The nodes keep their incarnations, votes and logs.
//
//tier:unraced
func TestRebuildOfTwoStores(t *testing.T) {
	c := newRepairing(t, func(cfg *Config) { cfg.test.keepLogBytes, cfg.test.shortLog = 1, true })
	c.makeLeader("n1")
	c.write(2)
	c.checkpoint()
	n := c.node("n1")
	if err := probe(n).TruncateLog(n.replica.Engine.Durable().Index); err != nil {
		t.Fatal(err)
	}
	c.stop("n2")
	c.stop("n3")
	id, last := n.id, n.replica.Log.Last()
	vote, _ := n.replica.Log.GetUint64([]byte("LastVoteTerm"))
	c.stop("n1")
	c.damage("n1", currentFile, "flip")
	c.damage("n2", tableFiles, "truncate")
	c.tweak = func(cfg *Config) { cfg.Repair, cfg.test.raftTimeout = true, time.Hour }
	c.start(founders...)
	n = c.node("n1")
	if now, _ := n.replica.Log.GetUint64([]byte("LastVoteTerm")); n.id != id || now != vote || vote == 0 || n.replica.Log.Last() < last {
		t.Errorf("%s voted in term %d and had entry %d; %s voted in term %d and has entry %d", id, vote, last, n.id, now, n.replica.Log.Last())
	}
	c.repaired("n1", repairlog.Store)
	c.repaired("n2", repairlog.Store)
	c.tweak = nil
	for _, name := range founders {
		c.stop(name)
	}
	c.start(founders...)
	c.verify()
}

// A node whose new store is ahead of its log continues from there, without a second snapshot.
//
//tier:unraced
func TestRebuildAheadOfTheLog(t *testing.T) {
	c := newRepairing(t, nil)
	victim := c.follower()
	c.stop(victim)
	c.write(30)
	c.damage(victim, currentFile, "remove")
	c.start(victim)
	c.verify()
	if current, _ := os.ReadFile(filepath.Join(c.dirs[victim], currentFile)); string(current) != "gen-000002\n" {
		t.Errorf("the store is at %q", current)
	}
}

// refused starts a node that cannot be repaired, and checks that it has moved nothing.
func (c *repairing) refused(name string, tweak func(*Config)) {
	c.t.Helper()
	identity := filepath.Join(c.dirs[name], datadir.IdentityName)
	before, _ := os.ReadFile(identity)
	cfg := c.configOf(name)
	tweak(&cfg)
	if err := c.startWith(cfg); !errors.Is(err, ErrDamaged) || errors.Is(err, ErrRepairPending) {
		c.t.Fatalf("got %v", err)
	}
	after, _ := os.ReadFile(identity)
	if aside, _ := filepath.Glob(filepath.Join(c.dirs[name], "damaged-*")); len(aside) > 0 || !bytes.Equal(before, after) {
		c.t.Fatalf("%s set aside %v, and its identity is %s", name, aside, after)
	}
}

// The in-sync set is n1 and n2 when n2's log is damaged. n2 may rejoin only when n3 is back, and then nothing is lost.
//
//tier:slow
func TestRejoinNeedsAQuorum(t *testing.T) {
	c := newRepairing(t, nil)
	impatient := func(cfg *Config) { cfg.test.repairPatience = time.Millisecond }
	c.stop("n3")
	c.write(10)
	c.stop("n2")
	c.damage("n2", segmentFiles, "flip")
	c.refused("n2", impatient)
	c.start("n3")
	c.leader()
	c.refused("n2", func(cfg *Config) { cfg.Repair = false })
	c.start("n2")
	c.repaired("n2", repairlog.Log)
	c.verify()

	// Two damaged logs: neither node may leave.
	c.stop("n1")
	c.stop("n3")
	for _, name := range []string{"n1", "n3"} {
		c.damage(name, segmentFiles, "zero")
		c.refused(name, impatient)
	}
	cfg := c.configOf("n1")
	impatient(&cfg)
	if e, ok := errors.AsType[*StartError](c.startWith(cfg)); !ok || !strings.Contains(e.Remedy, "cluster recover") {
		t.Errorf("no remedy that works without a quorum: %v", e)
	}
	if voters := c.node("n2").replica.Voters(); len(voters) != 3 {
		t.Errorf("the voters are %v", voters)
	}
}

// A log without its newest segment, or without any, has lost votes and acknowledged entries.
func TestRejoinAfterLosingTheEndOfTheLog(t *testing.T) {
	c := newRepairing(t, nil)
	victim := c.follower()
	dir := filepath.Join(c.dirs[victim], datadir.WALDirName)
	if err := c.node(victim).wal.Rotate(); err != nil {
		t.Fatal(err)
	}
	c.write(2)
	c.agree()
	c.stop(victim)
	heads, _ := filepath.Glob(filepath.Join(dir, "head-*"))
	if len(heads) != 1 {
		t.Fatalf("the head files are %v", heads)
	}
	if err := os.Remove(filepath.Join(dir, strings.TrimPrefix(filepath.Base(heads[0]), "head-")+".wal")); err != nil {
		t.Fatal(err)
	}
	strict := func(cfg *Config) { cfg.Repair = false }
	c.refused(victim, strict)
	if err := os.Rename(dir, dir+".kept"); err != nil {
		t.Fatal(err)
	}
	c.refused(victim, strict)
	if err := errors.Join(os.RemoveAll(dir), os.Rename(dir+".kept", dir)); err != nil {
		t.Fatal(err)
	}
	c.start(victim)
	c.repaired(victim, repairlog.Log)
	c.verify()
}

func TestRebuildRefusals(t *testing.T) {
	c := newRepairing(t, nil)
	n := c.node("n1")
	for range 4 {
		if err := n.dir.Repairs.Add(repairlog.Repair{Kind: repairlog.Store}); err != nil {
			t.Fatal(err)
		}
	}
	c.stop("n1")
	c.damage("n1", currentFile, "zero")
	c.refused("n1", func(*Config) {}) // the disk is failing

	// A node that an operator has removed does not invite itself.
	_ = os.Remove(filepath.Join(c.dirs["n1"], datadir.RepairsName))
	c.members(c.node(c.leader()).RemoveMember, "n1")
	c.damage("n1", segmentFiles, "flip")
	c.refused("n1", func(*Config) {})

	c.stop("n2")
	c.damage("n2", datadir.IdentityName, "zero")
	c.refused("n2", func(*Config) {})
}

var errKilled = errors.New("killed")

// dying is a disk that allows a number of renames and removals in one directory. Then they fail, as if the process had been killed.
type dying struct {
	disk.FS
	dir  string
	left *atomic.Int64
}

func (d dying) step(name string, do func() error) error {
	if filepath.Dir(name) == d.dir && !strings.HasSuffix(name, ".tmp") && d.left.Add(-1) < 0 {
		return errKilled
	}
	return do()
}

func (d dying) Rename(from, to string) error {
	return d.step(to, func() error { return d.FS.Rename(from, to) })
}

func (d dying) Remove(name string) error {
	return d.step(name, func() error { return d.FS.Remove(name) })
}

// The node is killed after each durable step of a repair.
//
//tier:slow
func TestKillsDuringRebuild(t *testing.T) {
	t.Parallel()
	for pattern, kind := range map[string]repairlog.Kind{currentFile: repairlog.Store, segmentFiles: repairlog.Log} {
		t.Run(string(kind), func(t *testing.T) {
			c := newRepairing(t, nil)
			victim := c.follower()
			c.stop(victim)
			c.damage(victim, pattern, "flip")
			for kills := 0; ; kills++ {
				cfg, left := c.configOf(victim), new(atomic.Int64)
				left.Store(int64(1 + kills/8)) // the last steps are repeated together
				cfg.test.disk = dying{disk.OS(), cfg.Dir, left}
				if _, err := os.Stat(filepath.Join(cfg.Dir, "rebuild.json")); kills > 0 && err != nil {
					t.Logf("%d kills", kills)
					break
				}
				if err := c.startWith(cfg); err == nil {
					_ = c.node(victim).Close()
				} else if !errors.Is(err, errKilled) {
					t.Fatal(err)
				}
			}
			c.start(victim)
			c.repaired(victim, kind)
			c.verify()
		})
	}
}
