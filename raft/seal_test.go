package raft_test

import (
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/nodetest"
)

func wrap(op seal.Op, inner proto.Command) []byte {
	return (&seal.Command{Op: op, Topic: "t", Epoch: 2, Number: 1, Inner: inner.AppendTo(nil)}).Encode()
}

// TestThroughEveryNode checks that followers forward seal commands and queries, and that the leader treats a wrapped command as its inner one.
func TestThroughEveryNode(t *testing.T) {
	nodes := nodetest.Start(t, 3)
	for _, node := range nodes {
		propose := func(cmd []byte) raft.Reply {
			t.Helper()
			r, err := node.Propose(t.Context(), raft.Proposal{Command: cmd})
			if err != nil || r.Code != errs.OK {
				t.Fatalf("code %v, %v", r.Code, err)
			}
			return r
		}
		state := func() seal.State {
			t.Helper()
			s, err := query.Read(t.Context(), node, query.Seal{Topic: "t", Keys: []seal.Key{{Key: "a"}, {Deployment: "d", Key: "a"}}})
			if err != nil {
				t.Fatal(err)
			}
			return s
		}
		poll := func() <-chan raft.Reply {
			done := make(chan raft.Reply, 1)
			go func() {
				receive := &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour}
				r, err := node.Propose(t.Context(), raft.Proposal{Command: receive.AppendTo(nil), Wait: time.Minute})
				if err != nil {
					r.Code = errs.CodeOf(err)
				}
				done <- r
			}()
			until(t, "a parked long poll", func() bool { return slices.ContainsFunc(nodes, func(n *raft.Node) bool { return parked(t, n) > 0 }) })
			return done
		}
		publish := func(key string) *proto.Publish {
			return &proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Key: key, Retention: time.Hour, Body: []byte("body")}}}
		}

		propose(wrap(seal.Manage, &proto.GroupSet{Topic: "t", Group: "g", Create: true}))
		waiting := poll()
		published := propose(wrap(seal.Publish, publish("a")))
		if r := <-waiting; len(r.Deliveries) != 1 || r.Revision != 2 || r.Index != published.Index || published.Zones != 3 {
			t.Fatalf("published %+v, received %+v", published, r)
		}
		held := propose(wrap(seal.Publish, &proto.Hold{Topic: "t", Group: "g", Visibility: time.Hour, Publish: publish("")}))
		if len(held.Deliveries) != 1 || string(held.Deliveries[0].Body) != "body" {
			t.Fatalf("held %+v", held)
		}
		before := state()
		if before.Epoch != 2 || !slices.Equal(before.Held, []bool{true, false}) {
			t.Fatalf("state %+v", before)
		}
		until(t, "the clock of an idle cell to advance", func() bool { return state().Now > before.Now })

		for _, deletion := range []proto.Command{&proto.GroupDelete{Topic: "t", Group: "g"}, &proto.TopicDelete{Topic: "t"}} {
			propose(wrap(seal.Manage, &proto.GroupSet{Topic: "t", Group: "g", Create: true}))
			waiting = poll()
			propose(wrap(seal.Manage, deletion))
			if r := <-waiting; r.Code != errs.Moved {
				t.Fatalf("a long poll after %T: %+v", deletion, r)
			}
			propose(wrap(seal.Manage, &proto.TopicSet{Topic: "t", Create: true}))
			propose(wrap(seal.Manage, &proto.Purge{Topic: "t"}))
		}
	}
}

// parked returns how many long polls wait on a node.
func parked(t *testing.T, node *raft.Node) float64 {
	families, err := node.Gatherer().Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range families {
		if f.GetName() == "tercet_receives_parked" {
			return f.Metric[0].GetGauge().GetValue()
		}
	}
	return 0
}

// until polls a condition that has no notification.
var until = testenv.Eventually
