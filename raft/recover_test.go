package raft

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/testing/memfs"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/wal/disk"
)

// Two zones are gone for good, under load: the third, whichever it is, has everything that was acknowledged with
// three zones, under another cluster id.
func TestRecoverFromEachZone(t *testing.T) {
	for _, survivor := range founders {
		t.Run(survivor, func(t *testing.T) {
			c := newCluster(t, nil)
			c.start(founders...)
			c.inSync(3)
			l := startLoad(t, 8, func() *Node { return c.node(survivor) })
			l.more(c, 300)
			for _, name := range founders {
				if name != survivor {
					c.stop(name)
				}
			}
			oldCluster := c.node(survivor).Status().ClusterID
			l.cancel()
			c.stop(survivor)
			acked := l.stop()
			for id, zones := range acked {
				if zones != 3 {
					delete(acked, id)
				}
			}
			// The node runs as another user than who recovers it, where the test can give files away.
			user := os.Geteuid()
			if user == 0 {
				user = 65534
			}
			each(t, c.dirs[survivor], func(path string) error { return os.Lchown(path, user, -1) })
			owned := func(path string) error {
				st, err := os.Lstat(path)
				if err == nil && int(st.Sys().(*syscall.Stat_t).Uid) != user {
					t.Errorf("%s has changed hands", path)
				}
				return err
			}
			dry, err := Recover(c.dirs[survivor], false)
			if err != nil || dry.ClusterID != oldCluster || len(dry.Lost) != 2 {
				t.Fatalf("without force: %+v, %v", dry, err)
			}
			each(t, c.dirs[survivor], owned)
			done, err := Recover(c.dirs[survivor], true)
			if err != nil || done.ClusterID == oldCluster || done.Last < done.Applied {
				t.Fatalf("with force: %+v, %v", done, err)
			}
			each(t, c.dirs[survivor], owned)
			c.tweak = func(cfg *Config) { cfg.Peers = nil }
			c.start(survivor)
			c.leader()
			c.inSync(1)
			s := c.node(survivor).Status()
			if s.ClusterID != done.ClusterID || len(s.Nodes) != 1 {
				t.Fatalf("recovered: %+v", s)
			}
			l.check(c, c.node(survivor))
			if r := must(t, c.node(survivor), Proposal{Command: publishCommand("load", "new")}); r.Zones != 1 {
				t.Fatalf("zones %d", r.Zones)
			}
			c.refusesAll(survivor, 1)
			// A node of the old cluster does not come back by itself.
			other := founders[0]
			if other == survivor {
				other = founders[1]
			}
			c.start(other)
			c.eventually("the old node to be refused", func() bool {
				return !c.node(other).mesh.Connected(peerID(c.node(survivor).id)) && c.node(other).Ready() != nil
			})
			if s := c.node(survivor).Status(); len(s.Nodes) != 1 {
				t.Fatalf("the old node was taken in: %+v", s)
			}
			// And the recovered one starts again as what it is.
			c.stop(survivor)
			c.start(survivor)
			c.eventually("a leader", func() bool { return c.node(survivor).Ready() == nil })
		})
	}
}

// each calls do with everything in a directory.
func each(t *testing.T, dir string, do func(path string) error) {
	t.Helper()
	if err := filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, do(path))
	}); err != nil {
		t.Fatal(err)
	}
}

// renames is a disk that tells of each file that takes the place of another, before it does.
type renames struct {
	disk.FS
	tell func(to string)
}

func (d renames) Rename(from, to string) error {
	d.tell(filepath.Base(to))
	return d.FS.Rename(from, to)
}

// The survivor starts again whenever its power fails, and however often it was recovered before it ran: the identity
// forgets the old cluster only when the state on disk has.
func TestRecoveredIdentityFitsTheState(t *testing.T) {
	store := memfs.New()
	changed := make(chan *memfs.FS, 1)
	c := newCluster(t, func(cfg *Config) { cfg.Peers, cfg.test.fs = nil, store })
	c.start("n1")
	c.leader()
	must(t, c.node("n1"), Proposal{Command: publishCommand("a", "x")})
	c.stop("n1")
	first, err := recoverDir(disk.OS(), store, c.dirs["n1"], true)
	if err != nil {
		t.Fatal(err)
	}
	again, err := recoverDir(disk.OS(), store, c.dirs["n1"], true)
	if err != nil || again.ClusterID != first.ClusterID {
		t.Fatalf("recovered as %s, then as %s: %v", first.ClusterID, again.ClusterID, err)
	}
	c.tweak = func(cfg *Config) {
		cfg.Peers, cfg.test.fs = nil, store
		cfg.test.disk = renames{disk.OS(), func(to string) {
			if to == datadir.IdentityName {
				changed <- store.CrashClone(vfs.CrashCloneCfg{})
			}
		}}
	}
	c.start("n1")
	eng, err := engine.Open(engine.Options{Dir: filepath.Join(c.dirs["n1"], datadir.StoreDirName), FS: <-changed, Shard: shard})
	if err != nil {
		t.Fatal(err)
	}
	if id := eng.ClusterID(); id != first.ClusterID {
		t.Errorf("a power loss would leave the identity of cluster %s and the state of cluster %s", first.ClusterID, id)
	}
	if err := eng.Close(); err != nil {
		t.Error(err)
	}
	c.leader()
	c.stop("n1")
	c.start("n1")
	if id := c.node("n1").Status().ClusterID; id != first.ClusterID {
		t.Errorf("started again as a node of cluster %s", id)
	}
}

func TestStartRefusals(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	must(t, c.node("n1"), Proposal{Command: publishCommand("a", "x")})
	t.Run("in use", func(t *testing.T) {
		cfg := c.configOf("n1")
		cfg.PeerAddr = freeAddr(t)
		if err := c.startWith(cfg); !errors.Is(err, ErrLocked) {
			t.Fatalf("got %v", err)
		}
	})
	c.stop("n1")
	t.Run("another node's", func(t *testing.T) {
		cfg := c.configOf("n1")
		cfg.Name = "n2"
		if err := c.startWith(cfg); !errors.Is(err, ErrForeign) {
			t.Fatalf("got %v", err)
		}
	})
	identity := filepath.Join(c.dirs["n1"], datadir.IdentityName)
	raw, err := os.ReadFile(identity)
	if err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{
		"a newer release's": `{"format":2,"name":"n1","incarnation":"00"}`,
		"another cluster's": `{"format":1,"name":"n1","incarnation":"00","cluster":"other"}`,
	} {
		t.Run(name, func(t *testing.T) {
			if err := os.WriteFile(identity, []byte(content), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := c.startWith(c.configOf("n1")); !errors.Is(err, ErrForeign) {
				t.Fatalf("got %v", err)
			}
		})
	}
	t.Run("no identity", func(t *testing.T) {
		if err := os.Remove(identity); err != nil {
			t.Fatal(err)
		}
		if err := c.startWith(c.configOf("n1")); !errors.Is(err, ErrDamaged) {
			t.Fatalf("got %v", err)
		}
	})
	if err := os.WriteFile(identity, raw, 0o600); err != nil {
		t.Fatal(err)
	}
	t.Run("modes", func(t *testing.T) {
		for name, want := range map[string]os.FileMode{"": 0o700, datadir.WALDirName: 0o700, datadir.StoreDirName: 0o700, datadir.IdentityName: 0o600} {
			st, err := os.Stat(filepath.Join(c.dirs["n1"], name))
			if err != nil || st.Mode().Perm()&^want != 0 {
				t.Errorf("%q: %v, %v", name, st.Mode(), err)
			}
		}
	})
	t.Run("emptied but for the identity", func(t *testing.T) {
		for _, sub := range []string{datadir.WALDirName, datadir.StoreDirName} {
			if err := os.RemoveAll(filepath.Join(c.dirs["n1"], sub)); err != nil {
				t.Fatal(err)
			}
		}
		for _, join := range [][]string{nil, {freeAddr(t)}} {
			cfg := c.configOf("n1")
			cfg.Join = join
			if err := c.startWith(cfg); !errors.Is(err, ErrWiped) {
				t.Fatalf("joining %v: got %v", join, err)
			}
		}
	})
}

func TestConfigChecks(t *testing.T) {
	good := func() Config {
		return Config{Name: "n1", Dir: "d", PeerAddr: "127.0.0.1:1", Peers: []Peer{{"n1", "127.0.0.1:1"}, {"n2", "127.0.0.1:2"}}}
	}
	if c := good(); c.fill() != nil {
		t.Fatal("a good configuration is refused")
	}
	for what, spoil := range map[string]func(*Config){
		"no name":        func(c *Config) { c.Name = "" },
		"bad name":       func(c *Config) { c.Name = "a/b" },
		"no directory":   func(c *Config) { c.Dir = "" },
		"no address":     func(c *Config) { c.PeerAddr = "" },
		"peers and join": func(c *Config) { c.Join = []string{"x:1"} },
		"not listed":     func(c *Config) { c.Name = "n3" },
		"name twice":     func(c *Config) { c.Peers[1].Name = "n1" },
		"address twice":  func(c *Config) { c.Peers[1].Addr = c.Peers[0].Addr },
	} {
		c := good()
		spoil(&c)
		if c.fill() == nil {
			t.Errorf("%s: accepted", what)
		}
	}
	if d, err := ParseDurability("all"); err != nil || d != All || d.String() != "all" {
		t.Errorf("all: %v, %v", d, err)
	}
	if _, err := ParseDurability("some"); err == nil {
		t.Error("durability some: accepted")
	}
}

// recoverAndJoin makes n1 a recovered cluster whose log still begins with the old cluster's bootstrap, and adds n2, which
// replays that log in several batches. It returns the old and the new cluster ID.
func recoverAndJoin(t *testing.T) (c *cluster, before, after string) {
	t.Helper()
	c = newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	for range 200 {
		must(t, c.node("n1"), Proposal{Command: publishCommand("a", "x")})
	}
	before = c.node("n1").Status().ClusterID
	c.stop("n1")
	report, err := Recover(c.dirs["n1"], true)
	if err != nil {
		t.Fatal(err)
	}
	c.start("n1")
	c.leader()
	c.members(c.node("n1").AddMember, "n2")
	cfg := c.configOf("n2")
	cfg.Join = []string{c.addrs["n1"]}
	if err := c.startWith(cfg); err != nil {
		t.Fatal(err)
	}
	c.inSync(2)
	return c, before, report.ClusterID
}

// restartsAs restarts n2 and checks that it is a working member of the cluster with this ID.
func restartsAs(t *testing.T, c *cluster, id string) {
	t.Helper()
	c.start("n2")
	c.allZones(c.node("n2"), 2)
	if got := c.node("n2").Status().ClusterID; got != id {
		t.Errorf("n2 is in cluster %s, want %s", got, id)
	}
	c.agree()
	c.stop("n2")
}

//tier:slow
func TestNodeThatJoinedARecoveredClusterRestarts(t *testing.T) {
	c, _, after := recoverAndJoin(t)
	if got := c.node("n2").Status().ClusterID; got != after {
		t.Errorf("n2 joined cluster %s, want %s", got, after)
	}
	c.stop("n2")
	restartsAs(t, c, after)
}

// Earlier releases left the old cluster's ID in node.json of such a node.
//
//tier:slow
func TestStaleClusterIDIsCorrected(t *testing.T) {
	c, before, after := recoverAndJoin(t)
	c.stop("n2")
	file := filepath.Join(c.dirs["n2"], datadir.IdentityName)
	good, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	stale := bytes.ReplaceAll(good, []byte(after), []byte(before))
	if bytes.Equal(stale, good) {
		t.Fatalf("%s does not name cluster %s: %s", datadir.IdentityName, after, good)
	}
	if err := os.WriteFile(file, stale, 0o600); err != nil {
		t.Fatal(err)
	}
	restartsAs(t, c, after)
	if now, err := os.ReadFile(file); err != nil || !bytes.Equal(now, good) {
		t.Errorf("%s holds %s (%v), want %s", datadir.IdentityName, now, err, good)
	}
}
