package raft

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/replica"
)

// A quorum check is shared only by reads that this node answers as the leader of one term.
func TestSharedQuorumCheck(t *testing.T) {
	var checks atomic.Int64
	c := ruled(t, func(cfg *Config) {
		cfg.test.quorumCheck = func(wait replica.QuorumCheck) replica.QuorumCheck {
			return func(ctx context.Context, since time.Time) error {
				err := wait(ctx, since)
				if err == nil {
					checks.Add(1)
				}
				return err
			}
		}
	})
	n1 := c.node("n1")
	must(t, n1, Proposal{Command: publishCommand("t", "one")})
	read := func(what string, shared *keyread.Check, wantCheck bool) {
		t.Helper()
		before := checks.Load()
		a, err := n1.Query(keyread.WithCheck(testContext(t), shared), proto.Query{Kind: proto.QueryTopic, Topic: "t"})
		if err != nil || len(a.Topics) != 1 {
			t.Fatalf("%s: %+v, %v", what, a, err)
		}
		// A read that overlaps a change of leader is sent again, so it may make several checks.
		if got := checks.Load() - before; (got > 0) != wantCheck {
			t.Errorf("%s: %d quorum checks", what, got)
		}
	}
	var first, second keyread.Check
	read("the first read", &first, true)
	read("the next read", &first, false)
	read("a read that shares nothing", nil, true)
	read("another pipeline", &second, true)
	term, _ := n1.Leading()

	c.elect("n2", "n3")
	c.eventually("n1 to follow n2", func() bool { return n1.Status().Leader == "n2" })
	read("a forwarded read", &first, true)
	if first.Covers(term) {
		t.Error("the check is still shared after another node has answered")
	}

	c.inSync(3)
	c.elect("n1", "n3")
	c.eventually("n1 to serve", func() bool { _, ok := n1.Leading(); return ok })
	read("a later term", &second, true)
}
