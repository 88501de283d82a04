package compat

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/sys/headroom"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

func TestCrowdedNodeRefusesOnlyTheWait(t *testing.T) {
	const limit, names = 1 << 40, 20
	var sockets atomic.Int64
	t.Cleanup(headroom.Watch(func() (int64, int64) { return limit, sockets.Load() }, 0))
	_, addr := nodeServer(t)
	c := dial(t, addr)
	var lists, streams string
	for i := range names {
		c.want(fmt.Sprintf("XGROUP CREATE s%d g $ MKSTREAM", i), "+OK")
		lists += fmt.Sprint(" l", i)
		streams += fmt.Sprint(" s", i)
	}
	sockets.Store(limit / 100 * 85)
	waitFor(t, "a crowded node", headroom.Crowded)
	unread := " STREAMS" + streams + strings.Repeat(" >", names)
	for _, k := range []struct{ read, add, empty string }{
		{"BRPOP" + lists + " 0", "RPUSH l7 job", "-OOM"},
		{"XREADGROUP GROUP g c BLOCK 0" + unread, "XADD s7 1-1 f job", "-OOM"},
		{"XREADGROUP GROUP g c" + unread, "XADD s7 1-2 f job", "*-1"},
		{"XREAD BLOCK 0 STREAMS" + streams + strings.Repeat(" 2", names), "XADD s7 3-1 f job", "-OOM"},
	} {
		if got := c.do(strings.Fields(k.read)...); !strings.HasPrefix(got, k.empty) {
			t.Errorf("%.30s without a job: %s", k.read, got)
		}
		c.do(strings.Fields(k.add)...)
		if got := c.do(strings.Fields(k.read)...); !strings.HasSuffix(got, "job") {
			t.Errorf("%.30s with a job: %s", k.read, got)
		}
	}
}

// uploadNode records the sum of the grants when an upload begins.
type uploadNode struct {
	*raft.Node
	granted atomic.Int64
}

func (n *uploadNode) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	if proto.Kind(p.Command[0]) == new(proto.UploadOpen).Kind() {
		n.granted.Store(headroom.Granted())
	}
	return n.Node.Propose(ctx, p)
}

func TestUploadHoldsNoGrant(t *testing.T) {
	testenv.Bulk(t)
	node := &uploadNode{Node: nodetest.Start(t, 1)[0]}
	_, addr := start(t, Options{Backend: node})
	c, value := dial(t, addr), strings.Repeat("v", 9<<20)
	for _, args := range [][]string{{"XADD", "s", "*", "f", value}, {"SET", "k", value + value}} {
		node.granted.Store(-1)
		if got := c.do(args...); got[0] == '-' || node.granted.Load() != 0 {
			t.Errorf("%s: %s, with %d bytes granted", args[0], got, node.granted.Load())
		}
	}
}

func TestLargeCommandsReleaseTheirGrants(t *testing.T) {
	testenv.Bulk(t)
	_, addr := nodeServer(t)
	c, value := dial(t, addr), strings.Repeat("v", 5<<20)
	for _, args := range [][]string{
		{"SET", "k", value},
		{"GET", "k"},
		{"COPY", "k", "copy"},
		{"ECHO", value},
		{"EVAL", "return redis.call('GET', 'k') .. 'x'", "0"},
		{"EVAL", "for i = 1, 120 do redis.call('XADD', 's', '*', 'f', ('v'):rep(1e5)) end", "0"},
		{"EVAL", "return #redis.call('XRANGE', 's', '-', '+')", "0"},
		{"XADD", "s", "*", "f", value},
		{"XRANGE", "s", "-", "+"},
		{"XGROUP", "CREATE", "s", "g", "0"},
		{"XREADGROUP", "GROUP", "g", "c", "STREAMS", "s", ">"},
	} {
		if got := c.do(args...); got[0] == '-' {
			t.Fatalf("%.40q: %s", args, got)
		}
		waitFor(t, fmt.Sprintf("%.40q to release its grants", args), func() bool { return headroom.Granted() == 0 })
	}
	c.raw("*2\r\n$4\r\nECHO\r\n$9000000\r\n" + value)
	waitFor(t, "a grant for an unfinished command", func() bool { return headroom.Granted() > 0 })
	c.nc.Close()
	waitFor(t, "its release", func() bool { return headroom.Granted() == 0 })
}
