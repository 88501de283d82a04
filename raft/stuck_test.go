package raft

import (
	"strings"
	"sync"
	"testing"
	"time"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
)

//tier:unraced
func TestStuckLeaderIsReplaced(t *testing.T) {
	t.Parallel()
	for cause, obstruct := range map[string]func(t *testing.T, n *Node, block func()){
		"Raft's loop": func(_ *testing.T, n *Node, block func()) {
			n.replica.Raft.RegisterObserver(hraft.NewObserver(nil, false, func(o *hraft.Observation) bool {
				if _, vote := o.Data.(hraft.RequestVoteRequest); vote {
					block()
				}
				return false
			}))
			probe(n).Deliver(&hraft.RequestVoteRequest{ProtocolVersion: hraft.ProtocolVersionMax})
		},
		"the apply loop": func(t *testing.T, n *Node, block func()) {
			n.OnKeys(func([]string) { block() })
			propose(t, n, setK("old", 0))
		},
		"the engine's lock": func(t *testing.T, n *Node, block func()) {
			get := keyread.Command{Row: kv.Lookup([]byte("get")), Args: [][]byte{[]byte("get"), []byte("k")}}
			go n.LocalKeys().ReadKeys(t.Context(), &keyread.Run{Commands: []keyread.Command{get}, Stale: true,
				Reply: func(kv.Value) bool { block(); return true }})
		},
	} {
		t.Run(cause, func(t *testing.T) {
			// Only a leader gets stuck, so a busy machine must not cause an election before the watchdog does.
			c := newCluster(t, func(cfg *Config) { cfg.test.raftTimeout = 3 * time.Second })
			c.start(founders...)
			c.inSync(3)
			leader, follower := c.roles()
			n, other := c.node(leader), c.node(follower)
			blocked, released := make(chan struct{}), make(chan struct{})
			release := sync.OnceFunc(func() { close(released) })
			defer release()
			obstruct(t, n, sync.OnceFunc(func() { close(blocked); <-released }))
			<-blocked

			began := time.Now()
			must(t, other, Proposal{Command: publishCommand("t", "x")})
			t.Logf("a publish took %v", time.Since(began))
			for _, err := range []error{n.Live(), n.Ready()} {
				if err == nil || !strings.Contains(err.Error(), "is stuck") {
					t.Errorf("the stuck node's health: %v", err)
				}
			}
			if cause != "the engine's lock" {
				must(t, n, Proposal{Command: publishCommand("t", "forwarded")})
			}

			release()
			c.inSync(3)
			c.makeLeader(leader)
			must(t, n, setK("new", 0))
			c.agree()
		})
	}
}

//tier:unraced
func TestStoreWritesRestartTheWatchdogsTime(t *testing.T) {
	c := ruled(t, nil) // only a leader's loops get stuck
	n, released := c.node("n1"), make(chan struct{})
	defer close(released)
	wrote := make(chan time.Time, 1)
	n.OnKeys(func([]string) {
		time.Sleep(4 * time.Second) // the step's length is the experiment: half of what the apply loop may take
		wrote <- time.Now()
		<-released
	})
	n.Submit(setK("v", 0), func(Reply, error) {})
	at := <-wrote
	if _, err := n.replica.Engine.Checkpoint(); err != nil {
		t.Fatal(err)
	}
	c.eventually("the watchdog", func() bool { return n.replica.Stuck() != "" })
	if after := time.Since(at); after < 7*time.Second {
		t.Errorf("stuck %v after the store's last write", after)
	}
}

func TestLongScriptOnASlowDiskIsNotStuck(t *testing.T) {
	c := ruled(t, func(cfg *Config) { cfg.SyncDelay = 50 * time.Millisecond })
	n := c.node("n1")
	var once sync.Once
	n.OnScript(func(*engine.Speculation, []byte) []byte {
		once.Do(func() {
			for end := time.Now().Add(10 * time.Second); time.Now().Before(end); { // the script's length is the experiment
				if _, err := n.Propose(testContext(t), Proposal{Command: publishCommand("t", "x")}); err != nil || n.Live() != nil {
					t.Errorf("beside the script: %v, %v", err, n.Live())
					return
				}
			}
		})
		return []byte("ran")
	})
	term := n.replica.OpenTerm()
	must(t, n, Proposal{Command: (&proto.Script{}).AppendTo(nil)})
	if n.replica.OpenTerm() != term {
		t.Error("the leader has stepped aside")
	}
}
