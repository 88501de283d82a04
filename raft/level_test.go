package raft

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/directory"
)

// claiming returns a cluster whose nodes claim to support only the levels in a map, to play older releases.
func claiming(t *testing.T, levels map[string]uint32) *cluster {
	return newCluster(t, func(cfg *Config) {
		if level, older := levels[cfg.Name]; older {
			cfg.test.levelMax = &level
		}
	})
}

func (c *cluster) expectLevel(level uint32) {
	c.t.Helper()
	must(c.t, c.node(c.leader()), Proposal{Command: publishCommand("level", "x")})
	c.agree()
	for _, n := range c.all() {
		if got := n.Status().Level; got != level {
			c.t.Fatalf("%s is at level %d, want %d", n.cfg.Name, got, level)
		}
	}
}

// joinerConfig returns the configuration of a new node n4 that joins the cluster.
func (c *cluster) joinerConfig() Config {
	cfg := c.configOf("n3")
	cfg.Name, cfg.Dir, cfg.PeerAddr = "n4", c.t.TempDir(), freeAddr(c.t)
	cfg.Peers, cfg.Join = nil, []string{c.addrs["n1"], c.addrs["n2"]}
	return cfg
}

// Decision 15: a cluster in which one node runs an older release bootstraps at that node's level, and is finalized
// once all members support more. The older release then neither starts nor joins.
func TestFeatureLevel(t *testing.T) {
	levels := map[string]uint32{"n3": feature.Oldest}
	c := claiming(t, levels)
	c.start(founders...)
	c.inSync(3)
	stay := c.node("n1")
	c.eventually("the levels of all members", func() bool { return stay.Finalize(testContext(t)) == nil })
	c.expectLevel(feature.Oldest)

	// While a node is away, nobody knows with which release it will return.
	c.stop("n3")
	c.eventually("the member's status to be too old", func() bool {
		return errs.CodeOf(stay.Finalize(testContext(t))) == errs.Precondition
	})
	delete(levels, "n3")
	c.start("n3")
	c.inSync(3)
	c.expectLevel(feature.Oldest)
	follower := c.node(c.follower())
	c.eventually("the level to rise", func() bool { return follower.Finalize(testContext(t)) == nil })
	if got := follower.Status().Level; got != feature.Max {
		t.Errorf("the follower that has finalized shows level %d", got)
	}
	must(t, follower, Proposal{Command: publishCommand("t", "x")})
	c.expectLevel(feature.Max)

	c.stop("n3")
	levels["n3"] = feature.Oldest
	_, err := Start(testContext(t), c.configOf("n3"))
	if refusal, ok := errors.AsType[*StartError](err); !ok || !errors.Is(err, ErrForeign) || refusal.Remedy == "" {
		t.Fatalf("an older release started on newer state: %v", err)
	}
	c.members(stay.AddMember, "n4")
	if _, err := Start(testContext(t), c.joinerConfig()); !errors.Is(err, ErrRefused) {
		t.Fatalf("an older release joined: %v", err)
	}
}

// A leader raises a level below the oldest to exactly that one, before the first command of a client.
func TestLeaderRaisesAnOldLevel(t *testing.T) {
	const old = feature.Oldest - 1
	levels := map[string]uint32{"n1": old, "n2": old, "n3": old}
	c := claiming(t, levels)
	c.start(founders...)
	must(t, c.node("n1"), Proposal{Command: publishCommand("t", "before")})
	c.expectLevel(old)
	for _, name := range founders {
		c.stop(name)
	}
	clear(levels)

	c.start("n1", "n2")
	lead := c.node(c.leader())
	reply := must(t, lead, Proposal{Command: receiveCommand("t", "g", 10)})
	if len(reply.Deliveries) != 1 {
		t.Errorf("%d messages after the raise", len(reply.Deliveries))
	}
	var entry hraft.Log
	if err := lead.replica.Log.Store.GetLog(reply.Index, &entry); err != nil {
		t.Fatal(err)
	}
	if info, err := proto.InspectEntry(entry.Data); err != nil || info.Level != feature.Oldest {
		t.Errorf("the first command was logged at level %d, %v", info.Level, err)
	}
	c.start("n3")
	c.inSync(3)
	c.expectLevel(feature.Oldest)
}

func TestNoBootstrapBelowTheOldestLevel(t *testing.T) {
	c := claiming(t, map[string]uint32{"n2": feature.Oldest - 1, "n3": feature.Oldest - 1})
	ctx, cancel := context.WithCancel(testContext(t))
	var older sync.WaitGroup
	defer older.Wait()
	defer cancel()
	for _, name := range []string{"n2", "n3"} {
		cfg := c.configOf(name)
		older.Go(func() {
			if n, err := Start(ctx, cfg); err == nil {
				t.Errorf("%s has bootstrapped", name)
				n.Close()
			}
		})
	}
	if _, err := Start(ctx, c.configOf("n1")); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "before 0.9.0") {
		t.Errorf("beside older releases: %v", err)
	}
}

// The members support the oldest level, but have not been finalized. The node joins once they are.
func TestNoJoinBelowTheOldestLevel(t *testing.T) {
	const old = feature.Oldest - 1
	levels := map[string]uint32{"n1": old, "n2": old, "n3": old}
	c := newCluster(t, func(cfg *Config) { cfg.test.levelMax, cfg.test.levelMin = new(levels[cfg.Name]), old })
	c.start(founders...)
	c.inSync(3)
	c.expectLevel(old)
	for _, name := range founders {
		c.stop(name)
		levels[name] = feature.Oldest
	}
	c.start(founders...)
	c.inSync(3)
	c.members(c.node("n1").AddMember, "n4")

	cfg, waiting := c.joinerConfig(), make(chan string, 1)
	cfg.Zone, cfg.test.levelMax, cfg.test.levelMin = "n4", nil, 0
	cfg.Waiting = func(why string) {
		select {
		case waiting <- why:
		default:
		}
	}
	joined := make(chan error, 1)
	go func() {
		n, err := Start(testContext(t), cfg)
		if err == nil {
			err = n.Close()
		}
		joined <- err
	}()
	if why := <-waiting; !strings.Contains(why, fmt.Sprint("at feature level ", old)) {
		t.Errorf("the node waits because: %s", why)
	}
	c.eventually("the level to rise", func() bool { return c.node("n1").Finalize(testContext(t)) == nil })
	if err := <-joined; err != nil {
		t.Error(err)
	}
}

// A node of an older release that asked to join before the level rose is not admitted after it, and the level does not rise while
// somebody is.
func TestLevelRisesWhileANodeJoins(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	c.leader()
	n := c.node("n1")
	newer, older := proto.LevelMax(), proto.LevelMax()-1
	st := joiner{id: "n2.a", addr: c.addrs["n2"]}
	n.directory.Put(directory.Status{ID: st.id, Level: &older}, n.now())
	if n.admit(st) != nil {
		t.Error("an older release was admitted")
	}
	c.eventually("no other change", func() bool { return n.changing.CompareAndSwap(false, true) })
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
	defer cancel()
	if err := n.Finalize(ctx); errs.CodeOf(err) != errs.Conflict {
		t.Errorf("finalized beside another change: %v", err)
	}
	n.changing.Store(false)
	if err := n.Finalize(testContext(t)); err != nil {
		t.Error(err)
	}
	n.directory.Put(directory.Status{ID: st.id, Level: &newer}, n.now())
	if f := n.admit(st); f == nil || f.Error() != nil {
		t.Error("a node of this release was not admitted")
	}
}
