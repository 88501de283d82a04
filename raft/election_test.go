package raft

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"tercet.dev/tercet/raft/internal/replica"
)

// firewall resets and refuses the connections that one node dials to another.
type firewall struct {
	mu      sync.Mutex
	refused []link
	conns   map[net.Conn]link
}

func (f *firewall) use(cfg *Config) {
	cfg.test.dial = func(ctx context.Context, addr string) (net.Conn, error) {
		l := link{cfg.Name, cfg.Peers[slices.IndexFunc(cfg.Peers, func(p Peer) bool { return p.Addr == addr })].Name}
		f.mu.Lock()
		defer f.mu.Unlock()
		if slices.Contains(f.refused, l) {
			return nil, syscall.ECONNREFUSED
		}
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err == nil {
			f.conns[conn] = l
		}
		return conn, err
	}
}

// refuse refuses these links, and no others.
func (f *firewall) refuse(links ...link) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.refused = links
	for conn, l := range f.conns {
		if slices.Contains(links, l) {
			_ = conn.Close()
		}
	}
}

// withoutTimeouts starts a cluster that n1 leads, and in which only early elections happen.
func withoutTimeouts(t *testing.T) (*cluster, *firewall) {
	f := &firewall{conns: make(map[net.Conn]link)}
	return ruled(t, func(cfg *Config) {
		f.use(cfg)
		cfg.test.earlyElections, cfg.ZoneTimeout = true, time.Hour
	}), f
}

func TestDeadLeaderIsReplacedAtOnce(t *testing.T) {
	for behind, ahead := range map[string]string{"n2": "n3", "n3": "n2"} {
		t.Run(ahead, func(t *testing.T) {
			c, f := withoutTimeouts(t)
			term := c.node("n1").Status().Term
			f.refuse(link{"n1", behind})
			must(t, c.node("n1"), Proposal{Command: publishCommand("t", "x")})
			c.stop("n1")
			must(t, c.node(behind), Proposal{Command: publishCommand("t", "y")})
			if s := c.node(ahead).Status(); s.Role != Leader || s.Term != term+1 {
				t.Errorf("after term %d: %+v", term, s)
			}
		})
	}
}

func TestRestartedClusterElectsAtOnce(t *testing.T) {
	c, _ := withoutTimeouts(t)
	for _, name := range slices.Backward(founders) {
		c.stop(name)
	}
	c.start(founders...)
	must(t, c.node("n3"), Proposal{Command: publishCommand("t", "x")})
}

func TestRefusedFollowerDeposesNobody(t *testing.T) {
	c, f := withoutTimeouts(t)
	leader := c.node("n1")
	term := leader.Status().Term
	var polls atomic.Int64
	for _, n := range c.all() {
		n.OnAsk(replica.ElectionSubject, func(q []byte) ([]byte, error) {
			polls.Add(1)
			return n.replica.ServeElectionPoll(q)
		})
	}
	check := func() {
		t.Helper()
		must(t, leader, Proposal{Command: publishCommand("t", "x")})
		for _, n := range c.all() {
			if now := n.Status().Term; now != term {
				t.Fatalf("%s went from term %d to %d", n.cfg.Name, term, now)
			}
		}
	}
	// The links flap in turn. In the last rounds the leader's port refuses both followers, but it still
	// reaches one of them.
	for round := range 6 {
		cut, other := founders[1+round%2], founders[2-round%2]
		links := []link{{cut, "n1"}, {"n1", cut}}
		if round >= 4 {
			links = append(links, link{other, "n1"})
		}
		before := polls.Load()
		f.refuse(links...)
		c.eventually("the refused follower to poll", func() bool { return polls.Load() > before+3 || leader.Status().Term != term })
		check()
		f.refuse()
		c.eventually("the links to be back", func() bool {
			return leader.mesh.Connected(peerID(c.node(cut).id)) && c.node(cut).Ready() == nil
		})
	}
	c.stop("n2")
	c.start("n2")
	c.leader()
	check()
}
