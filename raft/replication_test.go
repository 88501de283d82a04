package raft

import (
	"bytes"
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/raft/internal/peer"
)

// lossyConn discards what is written to a data connection while lose is set.
type lossyConn struct {
	net.Conn
	lose   *atomic.Bool
	hello  sync.Once
	isData bool
}

func (c *lossyConn) Write(p []byte) (int, error) {
	c.hello.Do(func() { // magic, two versions, purpose
		_, rest, _ := bytes.Cut(p, []byte("trct"))
		c.isData = len(rest) > 4 && peer.Purpose(rest[4]) == peer.Data
	})
	if c.isData && c.lose.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

//tier:slow
func TestLeaderWhoseEntriesAreLostIsReplaced(t *testing.T) {
	var lose atomic.Bool
	c := newCluster(t, func(cfg *Config) {
		if cfg.Name != "n1" {
			return
		}
		cfg.test.dial = func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
			if err != nil {
				return nil, err
			}
			return &lossyConn{Conn: conn, lose: &lose}, nil
		}
	})
	c.start(founders...)
	c.inSync(3)
	c.makeLeader("n1")
	lose.Store(true)
	must(t, c.node("n1"), Proposal{Command: publishCommand("a", "x")})
	if leader := c.leader(); leader == "n1" {
		t.Error("n1 still leads")
	}
	if n := count(t, c.node("n2"), "a"); n != 1 {
		t.Errorf("%d messages are stored, want 1", n)
	}
}
