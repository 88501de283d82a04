package raft

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

func TestLaggingMemberDoesNotTurnAwayAReplacement(t *testing.T) {
	testenv.Integration(t)
	var lagging atomic.Value
	c := newCluster(t, func(cfg *Config) {
		name := cfg.Name
		cfg.test.dial = func(ctx context.Context, address string) (net.Conn, error) {
			if address == lagging.Load() && name != "n2" {
				return nil, errors.New("unreachable")
			}
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	})
	c.start(founders...)
	c.inSync(3)
	// A fourth voter lets the replacement commit without n1.
	c.addrs["n4"], c.dirs["n4"] = freeAddr(t), t.TempDir()
	cfg := c.configOf("n4")
	cfg.Peers, cfg.Join = nil, []string{c.addrs["n3"]}
	c.members(c.node("n3").AddMember, "n4")
	if err := c.startWith(cfg); err != nil {
		t.Fatal(err)
	}
	c.inSync(4)
	c.makeLeader("n3")
	c.stop("n1")
	lagging.Store(c.addrs["n1"])
	c.members(c.node("n3").RemoveMember, "n2")
	c.stop("n2")
	c.members(c.node("n3").AddMember, "n2")
	c.start("n1")
	c.dirs["n2"] = t.TempDir()
	c.start("n2")
}
