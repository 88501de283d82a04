package raft

import (
	"errors"
	"strings"
	"testing"

	hraft "github.com/hashicorp/raft"

	"tercet.dev/tercet/raft/internal/divergence"
)

// appendUncommitted makes a leader log no-ops, which a test keeps from committing.
func (c *cluster) appendUncommitted(n *Node, count uint64) (last uint64) {
	last = n.replica.Raft.LastIndex() + count
	for range count {
		n.replica.Raft.Barrier(0)
	}
	c.eventually("the entries to be logged", func() bool { return n.replica.Log.Durable() >= last })
	return last
}

// A deposed leader's uncommitted entries reach beyond the snapshot that it is sent.
func TestSnapshotReplacesALongerLog(t *testing.T) {
	c, f := withoutTimeouts(t)
	old := c.node("n1")
	f.refuse(around("n1")...)
	stale := c.appendUncommitted(old, 200)
	var r Reply
	for range 5 {
		r = must(t, c.node("n2"), Proposal{Command: publishCommand("t", "x")})
	}
	next, voter := "n2", "n3"
	for _, n := range []*Node{c.node(next), c.node(voter)} {
		if err := errors.Join(n.replica.WaitApplied(testContext(t), r.Index), n.replica.DiscardLogBefore(r.Index)); err != nil {
			t.Fatal(err)
		}
	}
	// This leader's first append still waits for n1, and would truncate its log.
	if c.node(next).Status().Role == Leader {
		next, voter = voter, next
	}
	c.elect(next, voter)
	r = must(t, c.node(next), Proposal{Command: publishCommand("t", "y")})
	if r.Index >= stale {
		t.Fatalf("the leader's log has reached %d", r.Index)
	}
	f.refuse()
	c.agree()
	if first := old.replica.Log.Shard.First(); first <= 1 {
		t.Errorf("the log begins at %d, and not after a snapshot", first)
	}
}

// A snapshot that the network has delayed arrives after entries whose commit the follower has not heard of.
func TestDelayedSnapshotDeletesNothing(t *testing.T) {
	c := ruled(t, nil)
	c.agree()
	follower := c.node("n2")
	s := follower.Status()
	snapshot := divergence.Point{Index: s.AppliedIndex, Term: s.Term}
	if err := probe(follower).CheckSnapshot(snapshot); err != nil {
		t.Fatal(err)
	}
	if err := follower.replica.Log.StoreLog(&hraft.Log{Index: s.AppliedIndex + 1, Term: s.Term, Type: hraft.LogNoop}); err != nil {
		t.Fatal(err)
	}
	if err := probe(follower).CheckSnapshot(snapshot); err == nil || !strings.Contains(err.Error(), "may be committed") {
		t.Errorf("got %v", err)
	}
}
