package compat

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// lateNode delays the result of each blocking read, from its commit until the test releases it.
type lateNode struct {
	*raft.Node
	committed, release chan struct{}
}

func (n *lateNode) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	r, err := n.Node.Propose(ctx, p)
	if p.Wait == 0 {
		return r, err
	}
	n.committed <- struct{}{}
	select {
	case <-n.release:
		return r, err
	case <-ctx.Done():
		return raft.Reply{}, errs.Of(errs.OutcomeUnknown)
	}
}

func startLate(t *testing.T, node *raft.Node, l Limits) (*lateNode, *Server, string) {
	late := &lateNode{Node: node, committed: make(chan struct{}, 1), release: make(chan struct{}, 1)}
	s, addr := start(t, Options{Backend: late, Limits: l})
	return late, s, addr
}

// awaitEntries reads the group g of s until it has as many entries as want.
func (c *client) awaitEntries(want string) {
	c.t.Helper()
	got := ""
	testenv.Eventually(c.t, "the entries "+want, func() bool {
		if reply := c.together("XREADGROUP GROUP g c NOACK STREAMS s >")[0]; reply != "*-1" {
			got += strings.Join(entryTimes(reply), "")
		}
		return len(got) >= len(want)
	})
	if got != want {
		c.t.Errorf("the entries are %s, want %s", got, want)
	}
}

func TestBlockingReadReturnsIfItsClientLeavesBeforeTheResult(t *testing.T) {
	nodes, _, addrs := threeServers(t, Limits{})
	node, s, addr := startLate(t, nodes[1], Limits{})
	c := dial(t, addrs[1])
	for _, x := range []struct{ drop, option, want string }{
		{"NO", "", "1"}, {"NO", "NOACK", "1"}, {"YES", "NOACK", "1"}, {"YES", "NOACK", "1234567"},
	} {
		t.Logf("%q", x)
		c.together("DEL s", "XGROUP CREATE s g 0 MKSTREAM", "XADD s 1-1 f v")
		if len(x.want) > 1 {
			c.fillStream()
		}
		c.want("TERCET SETSTREAM s DROPACKNOWLEDGED "+x.drop, "+OK")
		leaves := dial(t, addr)
		leaves.blockOn(s, 1, "XREADGROUP GROUP g gone BLOCK 0 "+x.option+" STREAMS s >")
		<-node.committed
		leaves.nc.Close()
		waitFor(t, "the end of the wait", func() bool { return s.blocked.Load() == 0 })
		node.release <- struct{}{}
		c.awaitEntries(x.want)
		c.check([][2]string{{"XPENDING s g", "*4|:0|…"}})
	}
}

func TestNoAckReadReturnsIfItsResultIsLate(t *testing.T) {
	testenv.Bulk(t)
	node, s, addr := startLate(t, nodetest.Start(t, 1)[0], Limits{RequestTimeout: 2 * time.Second})
	c, reader := dial(t, addr), dial(t, addr)
	c.together("XGROUP CREATE s g 0 MKSTREAM", "XADD s 1-1 f v")
	id := strings.TrimPrefix(reader.do("CLIENT", "ID"), ":")
	reader.blockOn(s, 1, "XREADGROUP GROUP g c BLOCK 0 NOACK STREAMS s >")
	<-node.committed
	c.want("CLIENT UNBLOCK "+id, ":1")
	reader.wantReply("the read", "-"+render.ErrUnknownOutcome)
	node.release <- struct{}{}
	c.awaitEntries("1")
}

// crowdedNode refuses the first acknowledgements.
type crowdedNode struct {
	*raft.Node
	refusals atomic.Int64
}

func (n *crowdedNode) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	cmd, _ := proto.DecodeCommand(p.Command)
	if _, ack := cmd.(*proto.StreamAck); ack && n.refusals.Add(1) <= 2 {
		return raft.Reply{}, errQueueFull
	}
	return n.Node.Propose(ctx, p)
}

func TestNoAckReadIsSettledAfterABriefOverload(t *testing.T) {
	_, addr := start(t, Options{Backend: &crowdedNode{Node: nodetest.Start(t, 1)[0]}})
	c := dial(t, addr)
	c.together("XGROUP CREATE s g 0 MKSTREAM", "TERCET SETSTREAM s DROPACKNOWLEDGED YES", "XADD s 1-1 f v")
	c.awaitEntries("1")
	c.check([][2]string{{"XPENDING s g", "*4|:0|…"}})
}

// steppingNode is so short of memory that a delivery takes several steps.
type steppingNode struct{ shortNode }

func (n *steppingNode) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	cmd, _ := proto.DecodeCommand(p.Command)
	if read, ok := cmd.(*proto.StreamReadGroup); ok && read.RestMiB > 0 {
		read.RestMiB = 1
		p.Command = read.AppendTo(nil)
	}
	return n.Node.Propose(ctx, p)
}

func TestNoAckKeepsAnEntryThatDoesNotFit(t *testing.T) {
	testenv.Bulk(t)
	const read = "XREADGROUP GROUP g c BLOCK 0 NOACK STREAMS s >"
	large := strings.Repeat("v", 5<<20)
	setUp := func(t *testing.T) (*steppingNode, *client) {
		node := &steppingNode{shortNode{Node: nodetest.Start(t, 1)[0]}}
		node.refusals.Store(1000)
		_, addr := start(t, Options{Backend: node})
		return node, dial(t, addr)
	}
	t.Run("dropAcknowledged", func(t *testing.T) {
		node, c := setUp(t)
		c.together("XGROUP CREATE s g 0 MKSTREAM", "TERCET SETSTREAM s DROPACKNOWLEDGED YES")
		c.do("XADD", "s", "1-1", "f", large)
		c.check([][2]string{{read, "-OOM…"}, {"XLEN s", ":1"}})
		node.refusals.Store(0)
		if got := c.together("XREADGROUP GROUP g c STREAMS s 0")[0]; !strings.Contains(got, "$5242880|vvv") {
			t.Errorf("the history is %s", short(got))
		}
	})
	t.Run("dropAcknowledged, in a further step", func(t *testing.T) {
		_, c := setUp(t)
		c.fillStream()
		c.want("TERCET SETSTREAM s DROPACKNOWLEDGED YES", "+OK")
		c.do("XADD", "s", "8-1", "f", large)
		c.check([][2]string{{read, "-OOM…"}, {"XLEN s", ":8"}})
		if !t.Failed() {
			c.wantEntries("READ c BLOCK 0 NOACK STREAMS s >", "1234567")
			c.check([][2]string{{"XLEN s", ":1"}, {"XPENDING s g", "*4|:1|$3|8-1|…"}})
		}
	})
	t.Run("at the lease limit", func(t *testing.T) {
		node, c := setUp(t)
		fill := []proto.Command{&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Second}} // such a group has a lower limit
		for range limits.UnsettledPerGroupMax / 10_000 {
			fill = append(fill, &proto.Publish{Topic: "s", Messages: make([]proto.NewMessage, 10_000)})
		}
		fill = append(fill, &proto.StreamReadGroup{Group: "g", Consumer: "other", Streams: []proto.StreamPosition{{Key: "s", New: true}}})
		for _, cmd := range fill {
			if r, err := node.Propose(t.Context(), raft.Proposal{Command: cmd.AppendTo(nil)}); err != nil || r.Code != errs.OK {
				t.Fatalf("%T: %v, %v", cmd, r.Code, err)
			}
		}
		c.do("XADD", "s", "*", "f", large)
		c.check([][2]string{{read, "-OOM…"}})
		c.do("XADD", "s", "*", "f", "small")
		if got := c.together(read)[0]; !strings.HasSuffix(got, "|small") {
			t.Errorf("the group does not move on: %s", short(got))
		}
		node.refusals.Store(0)
		if got := c.together("XREADGROUP GROUP g c NOACK STREAMS s >")[0]; !strings.Contains(got, "$5242880|vvv") {
			t.Errorf("with enough memory: %s", short(got))
		}
	})
}
