package compat

import (
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
)

// zoneAway returns a node of three zones of which one is away: writes are held by two, and nothing comes of waiting for all.
func zoneAway() *fakeBackend {
	f := newFake()
	f.status.InSync = []string{"a", "b"}
	f.submit = func(cmd proto.Command, done func(raft.Reply, error)) {
		r := raft.Reply{Zones: 2}
		switch cmd := cmd.(type) {
		case *proto.Tick:
			return
		case *proto.Exec:
			r.Stream = &proto.StreamResult{Exec: make([]proto.ExecResult, len(cmd.Ops))}
		}
		done(r, nil)
	}
	return f
}

// TestWaitClientLeaves: a client that goes while it waits for a zone is noticed, and one that stays can be released.
func TestWaitClientLeaves(t *testing.T) {
	s, addr := start(t, Options{Backend: zoneAway()})
	c, other := dial(t, addr), dial(t, addr)
	id := strings.TrimPrefix(c.do("CLIENT", "ID"), ":")
	for _, wait := range []string{"WAIT 2 0", "WAITAOF 1 2 0"} {
		gone := dial(t, addr)
		gone.do("XADD", "k", "*", "f", "v")
		gone.send(strings.Fields(wait)...)
		waitFor(t, "the client to wait", func() bool { return s.blocked.Load() == 1 })
		gone.nc.Close()
		waitFor(t, "the connection to end", func() bool { return s.clients.count() == 2 && s.blocked.Load() == 0 })
	}
	c.do("XADD", "k", "*", "f", "v")
	c.want("WAIT 2 10", ":1")
	for _, end := range [][2]string{{"TIMEOUT", ":1"}, {"ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK"}} {
		c.send("WAIT", "2", "0")
		waitFor(t, "the client to wait", func() bool { return s.blocked.Load() == 1 })
		other.want("CLIENT UNBLOCK "+id+" "+end[0], ":1")
		if got := c.reply(); got != end[1] {
			t.Errorf("released with %s: %s", end[0], got)
		}
	}
}

// TestWaitForZone: a client that waits hears of the zone's return.
func TestWaitForZone(t *testing.T) {
	f := zoneAway()
	s, addr := start(t, Options{Backend: f})
	c := dial(t, addr)
	c.do("XADD", "k", "*", "f", "v")
	c.send("WAIT", "2", "0")
	waitFor(t, "the client to wait", func() bool { return s.blocked.Load() == 1 })
	f.mu.Lock()
	f.status.InSync = []string{"a", "b", "c"}
	f.submit = nil
	f.mu.Unlock()
	if got := c.reply(); got != ":2" {
		t.Errorf("WAIT: %s", got)
	}
}

// TestWaitInTransaction: a transaction does not wait, whatever its WAIT asks for.
func TestWaitInTransaction(t *testing.T) {
	_, addr := start(t, Options{Backend: zoneAway()})
	c := dial(t, addr)
	c.want("MULTI", "+OK")
	c.want("XACK k g 1-1", "+QUEUED")
	c.want("WAIT 2 0", "+QUEUED")
	c.want("EXEC", "*2|:0|:1")
}

// TestWaitAfterTransaction: what a transaction was held by counts, also when it has commands that are answered without the log.
func TestWaitAfterTransaction(t *testing.T) {
	f := zoneAway()
	zones := atomic.Int32{}
	away := f.submit
	f.submit = func(cmd proto.Command, done func(raft.Reply, error)) {
		away(cmd, func(r raft.Reply, err error) {
			r.Zones = int(zones.Load())
			done(r, err)
		})
	}
	_, addr := start(t, Options{Backend: f})
	c := dial(t, addr)
	zones.Store(3)
	c.do("XADD", "k", "*", "f", "v")
	c.want("WAIT 0 0", ":2")
	zones.Store(2)
	c.want("MULTI", "+OK")
	c.want("XACK k g 1-1", "+QUEUED")
	c.want("PING", "+QUEUED")
	c.want("EXEC", "*2|:0|+PONG")
	c.want("WAIT 0 0", ":1")
}
