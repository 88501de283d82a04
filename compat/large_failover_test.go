package compat

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

// stepBackend calls before with the number of each command of an upload, from 0.
type stepBackend struct {
	*raft.Node
	steps  atomic.Int64
	before func(step int64)
}

func (b *stepBackend) Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error) {
	b.before(b.steps.Add(1) - 1)
	return b.Node.Propose(ctx, p)
}

func (b *stepBackend) Submit(p raft.Proposal, done func(raft.Reply, error)) {
	if proto.Kind(p.Command[0]) == proto.CmdStreamAdd {
		b.before(b.steps.Add(1) - 1)
	}
	b.Node.Submit(p, done)
}

// TestLargeLeaderLost: the leader is lost while the parts of an entry are on their way, at the beginning, in the middle, and
// with the XADD itself. The client of another node hears that the entry was added, and it is there once and whole; or it
// hears that nothing was done, and nothing is there. With TERCET_CAMPAIGN=1 it is lost at every step.
func TestLargeLeaderLost(t *testing.T) {
	testenv.Integration(t)
	t.Parallel()
	value := noise(1, limits.FieldsBytesMax+limits.PartBytes, true)
	parts := int64(len(value)/limits.PartBytes + 1)
	at := []int64{0, parts / 2, parts + 1}
	if campaign() {
		at = nil
		for n := range parts + 2 {
			at = append(at, n)
		}
	} else if testing.Short() {
		at = at[1:2]
	}
	for _, lost := range at {
		t.Run(fmt.Sprint("step ", lost), func(t *testing.T) {
			for !addThroughLoss(t, value, lost) {
			}
		})
	}
}

// addThroughLoss adds an entry and closes the leader at a step of it. It returns whether it was the leader by then: a busy
// machine has elections of its own.
func addThroughLoss(t *testing.T, value string, lost int64) bool {
	t.Helper()
	nodes := nodetest.Start(t, 3)
	leads := func(n *raft.Node) bool { _, leads := n.Leading(); return leads }
	waitFor(t, "a leader", func() bool { return slices.ContainsFunc(nodes, leads) })
	at := slices.IndexFunc(nodes, leads)
	if at < 0 {
		return false
	}
	leader, others := nodes[at], slices.Delete(slices.Clone(nodes), at, at+1)
	var led atomic.Bool
	closed := make(chan error, 1)
	b := &stepBackend{Node: others[0], before: func(step int64) {
		if step == lost {
			led.Store(leads(leader))
			go func() { closed <- leader.Close() }()
		}
	}}
	_, addr := start(t, Options{Backend: b})
	c := dial(t, addr)
	added := c.do("XADD", "k", "1-1", "f", value)
	if b.steps.Load() > lost {
		<-closed
	}
	_, addr = start(t, Options{Backend: others[1]})
	got := dial(t, addr).do("XRANGE", "k", "-", "+")
	switch {
	case added == "$3|1-1":
		c.wantLarge("XRANGE", got, "*1|*2|$3|1-1|*2|$1|f|"+bulk(value))
	case !strings.HasSuffix(added, "nothing was done") || got != "*0":
		t.Errorf("XADD answered %s, and there is %s", short(added), short(got))
	}
	t.Log(short(added))
	return led.Load()
}
