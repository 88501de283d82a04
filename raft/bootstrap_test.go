package raft

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/datadir"
	"tercet.dev/tercet/raft/internal/logstore"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/replica"
	"tercet.dev/tercet/wal"
	"tercet.dev/tercet/wal/disk"
)

// breakOff leaves in a node's directory what a founding leaves that was killed between its two writes: a term, and no entry.
// With entries it is what a node has that was killed when it had been sent these.
func (c *cluster) breakOff(name string, entries ...*hraft.Log) {
	c.t.Helper()
	check := func(err error) {
		c.t.Helper()
		if err != nil {
			c.t.Fatal(err)
		}
	}
	for _, sub := range []string{datadir.WALDirName, datadir.StoreDirName} {
		check(os.RemoveAll(filepath.Join(c.dirs[name], sub)))
	}
	d, err := datadir.Open(disk.OS(), c.dirs[name], name)
	check(err)
	id := d.Identity
	id.Cluster = ""
	check(d.SetIdentity(id))
	w, err := wal.Open(wal.Options{Dir: d.Join(datadir.WALDirName), SegmentSize: 4 << 20, Prefill: -1})
	check(err)
	log, err := logstore.Open(logstore.Options{WAL: w, Shard: w.Shard(shard)})
	check(err)
	check(log.SetUint64(replica.CurrentTerm, 1))
	check(log.StoreLogs(entries))
	check(log.Close())
	check(w.Close())
	check(d.Close())
}

// A node that was killed while it founded takes part all the same: it founds, or does what the others have done.
func TestFoundingThatWasBrokenOff(t *testing.T) {
	t.Run("alone", func(t *testing.T) {
		c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
		c.breakOff("n1")
		c.start("n1")
		c.leader()
		must(t, c.node("n1"), Proposal{Command: publishCommand("t", "x")})
	})
	t.Run("before the others", func(t *testing.T) {
		c := newCluster(t, nil)
		c.breakOff("n1")
		c.start(founders...)
		c.inSync(3)
		c.agree()
	})
	t.Run("after the others", func(t *testing.T) {
		c := newCluster(t, nil)
		c.start(founders...)
		c.inSync(3)
		c.stop("n1")
		c.breakOff("n1")
		c.addrs["n1"] = freeAddr(t) // the members need not be what they were
		c.start("n1")
		c.inSync(3)
		c.agree()
	})
}

// A node that has asked for admission founds no cluster by itself, and one together with others that have none.
func TestFoundingAfterAskingToJoin(t *testing.T) {
	c := newCluster(t, nil)
	cfg := c.configOf("n1")
	cfg.Peers, cfg.Join = nil, []string{c.addrs["n2"]}
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	if _, err := Start(ctx, cfg); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("joining nobody: %v", err)
	}
	// Nor does it go on with a log that does not name the cluster: it asks again whom that belongs to.
	members := hraft.Configuration{Servers: []hraft.Server{{ID: "n9.x", Address: "127.0.0.1:1"}}}
	for what, cfg := range map[string]Config{"--join": cfg, "--peers": c.configOf("n1")} {
		c.breakOff("n1", &hraft.Log{Index: 1, Term: 1, Type: hraft.LogConfiguration, Data: hraft.EncodeConfiguration(members)})
		if n, err := Start(ctx, cfg); err == nil {
			t.Errorf("%s: started with the beginning of a log: %v", what, n.Close())
		} else if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s, with the beginning of a log: %v", what, err)
		}
	}
	c.breakOff("n1")
	cfg.Join = nil
	if err := c.startWith(cfg); !errors.Is(err, ErrRefused) {
		t.Fatalf("alone: %v", err)
	}
	c.start(founders...)
	c.inSync(3)
}

// Two founders have asked for admission before, and the third has bootstrapped first. It has no quorum to admit them.
func TestFoundersThatHaveAskedToJoinFollowTheFirst(t *testing.T) {
	c := newCluster(t, nil)
	var members hraft.Configuration
	for _, name := range founders {
		d, err := datadir.Open(disk.OS(), c.dirs[name], name)
		if err != nil {
			t.Fatal(err)
		}
		id := d.Identity
		id.Joins = name != "n1"
		if err := errors.Join(d.SetIdentity(id), d.Close()); err != nil {
			t.Fatal(err)
		}
		members.Servers = append(members.Servers, hraft.Server{ID: hraft.ServerID(id.ID()), Address: hraft.ServerAddress(c.addrs[name])})
	}
	c.breakOff("n1", &hraft.Log{Index: 1, Term: 1, Type: hraft.LogConfiguration, Data: hraft.EncodeConfiguration(members)})
	c.start("n1")
	c.start("n2", "n3")
	c.inSync(3)
	c.agree()
}

// A node that advertises a running member's address is told to change its own.
func TestJoiningAtAnAddressThatIsTaken(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	said := &lineCounter{text: "start this node with another --peer address"}
	cfg := c.configOf("n2")
	cfg.PeerAddr, cfg.PeerListeners, cfg.Join = c.addrs["n1"], []net.Listener{l}, []string{c.addrs["n1"]}
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: said})
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := Start(ctx, cfg)
		ended <- err
	}()
	c.eventually("the node to say who is listed there", func() bool { return len(said.take()) > 0 })
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

// A node is emptied when the others know it already, and wait for it to agree: they found with the one that comes back.
func TestFoundingWithANodeThatWasEmptied(t *testing.T) {
	c := newCluster(t, nil)
	l, err := net.Listen("tcp", c.addrs["n3"])
	if err != nil {
		t.Fatal(err)
	}
	var waiting sync.Map
	before := peer.New(peer.Options{ID: "n3.old", Zone: "zone-n3", Listener: l,
		Introduce: func(_ context.Context, from peer.Remote, body []byte) ([]byte, error) {
			var q introduction
			if err := json.Unmarshal(body, &q); err != nil {
				return nil, err
			}
			if q.View != nil {
				waiting.Store(from.ID.Name(), true)
			}
			return json.Marshal(introduction{ID: "n3.old", Zone: "zone-n3", Addr: c.addrs["n3"], Level: new(proto.LevelMax())})
		}})
	before.Start()
	started := make(chan error, 2)
	for _, name := range []string{"n1", "n2"} {
		go func() { started <- c.startWith(c.configOf(name)) }()
	}
	c.eventually("both to know the third", func() bool {
		_, n1 := waiting.Load("n1")
		_, n2 := waiting.Load("n2")
		return n1 && n2
	})
	if err := before.Close(); err != nil {
		t.Fatal(err)
	}
	c.start("n3")
	if err := errors.Join(<-started, <-started); err != nil {
		t.Fatal(err)
	}
	c.inSync(3)
}
