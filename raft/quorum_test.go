package raft

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

func gaugeOf(t *testing.T, n *Node, name string) float64 {
	t.Helper()
	families, err := n.Gatherer().Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == name {
			return f.GetMetric()[0].GetGauge().GetValue()
		}
	}
	t.Fatalf("no metric %s", name)
	return 0
}

// A node that loses both others says so in its status, metrics and errors, whether their ports close or they fall silent.
func TestLostQuorumIsReported(t *testing.T) {
	for _, how := range []string{"killed", "silent"} {
		t.Run(how, func(t *testing.T) {
			w := newNetwork(t)
			c := newCluster(t, w.use)
			c.start(founders...)
			n := c.node("n1")
			c.eventually("a healthy cluster", func() bool { return n.Status().Health == Healthy })
			if how == "killed" {
				c.stop("n2")
				c.stop("n3")
			} else {
				w.hold(around("n1")...)
			}
			c.eventually("no quorum", func() bool { return n.Status().Health == NoQuorum })
			s := n.Status()
			if s.Leader != "" || !slices.Equal(s.InSync, []string{"zone-n1"}) || !strings.Contains(s.Hint, "tercet cluster recover") {
				t.Errorf("status: %+v", s)
			}
			for _, m := range s.Nodes {
				if lost := m.ID != "n1"; m.Unreachable != lost || m.InSync == lost || m.PortClosed != (lost && how == "killed") {
					t.Errorf("member: %+v", m)
				}
			}
			for name, want := range map[string]float64{"tercet_insync_zones": 1, "tercet_intended_zones": 3,
				"tercet_raft_reachable_voters": 1, "tercet_raft_has_quorum": 0, "tercet_raft_has_leader": 0} {
				if got := gaugeOf(t, n, name); got != want {
					t.Errorf("%s is %v, want %v", name, got, want)
				}
			}
			c.eventually("the node to give up its leader", func() bool { return n.replica.LeaderNow() == "" })
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
			defer cancel()
			_, read := n.Query(ctx, proto.Query{Kind: proto.QueryTopics})
			_, write := n.Propose(ctx, Proposal{Command: publishCommand("a", "x")})
			for what, err := range map[string]error{"ready": n.Ready(), "read": read, "write": write, "admin": n.AddMember(ctx, "n4")} {
				if e := errs.From(err); e == nil || e.Code != errs.NoLeader || !strings.Contains(e.Message, "no quorum: 1 of 3") || e.Hint != noQuorumRemedy {
					t.Errorf("%s: %v", what, err)
				}
			}
			if how == "killed" {
				c.start("n2", "n3")
			}
			w.hold()
			c.eventually("the quorum to return", func() bool { return n.Status().Leader != "" && gaugeOf(t, n, "tercet_raft_has_quorum") == 1 })
		})
	}
}

func TestReplacementBehindAFirewallIsNamed(t *testing.T) {
	var blocked atomic.Value
	c := newCluster(t, func(cfg *Config) {
		cfg.test.dial = func(ctx context.Context, address string) (net.Conn, error) {
			if address == blocked.Load() {
				return nil, errors.New("no route to host")
			}
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	})
	c.start(founders...)
	c.inSync(3)
	c.makeLeader("n1")
	c.stop("n3")
	c.members(c.node("n1").ReplaceMember, "n3")
	blocked.Store(c.addrs["n3"])
	c.dirs["n3"] = t.TempDir()
	started := make(chan error, 1)
	go func() { started <- c.startWith(c.configOf("n3")) }()
	for _, name := range []string{"n1", "n2"} {
		want := "n3 is joining, but " + name + " cannot connect to it at " + c.addrs["n3"] + " (no route to host)"
		c.eventually(want, func() bool { return strings.HasPrefix(c.node(name).Status().Hint, want) })
	}
	blocked.Store("")
	if err := <-started; err != nil {
		t.Fatal(err)
	}
	c.eventually("a healthy cluster", func() bool { return c.node("n1").Status().Health == Healthy })
}

func TestHealth(t *testing.T) {
	for _, c := range []struct {
		view             quorumView
		inSync, intended int
		want             Health
	}{
		{quorumView{voters: 3, leader: "n1"}, 3, 3, Healthy},
		{quorumView{voters: 1, leader: "n1"}, 1, 1, Healthy},
		{quorumView{voters: 3, leader: "n1"}, 2, 3, Degraded},
		{quorumView{voters: 2, leader: "n1"}, 2, 3, Degraded},
		{quorumView{voters: 3, leader: "n1", lostVoters: []string{"n3"}}, 3, 3, Degraded},
		{quorumView{voters: 3, lostVoters: []string{"n3"}}, 3, 3, Electing},
		{quorumView{voters: 2, lostVoters: []string{"n2"}}, 1, 2, NoQuorum},
		{quorumView{}, 0, 0, Electing},
	} {
		if got, hint := c.view.health(c.inSync, c.intended); got != c.want || (hint == "") != (got == Healthy) {
			t.Errorf("%#v: %s (%q), want %s", c.view, got, hint, c.want)
		}
	}
}
