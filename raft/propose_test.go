package raft

import (
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

func TestUnloadedPayloadIsWithheld(t *testing.T) {
	c := newCluster(t, func(cfg *Config) { cfg.Peers = nil })
	c.start("n1")
	n := c.node(c.leader())
	must(t, n, Proposal{Command: publishCommand("t", "x")})
	must(t, n, Proposal{Command: publishCommand("t", "y")})
	received := must(t, n, Proposal{Command: receiveCommand("t", "g", 1), Bare: true}).Result
	command := &proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "t", New: true}}}
	read := must(t, n, Proposal{Command: command.AppendTo(nil), Bare: true}).Result
	results := map[string]proto.Result{
		"receive":    received,
		"XREADGROUP": read,
		"XCLAIM":     {Stream: &proto.StreamResult{Entries: read.Stream.Reads[0].Entries}},
		"MULTI":      {Stream: &proto.StreamResult{Exec: []proto.ExecResult{{Result: read}}}},
	}
	for name, result := range results {
		if _, err := n.withPayloads(nil, &Reply{Result: result}, nil); errs.CodeOf(err) != errs.OutcomeUnknown {
			t.Errorf("%s without its payload: %v", name, err)
		}
	}
	for name, result := range results {
		if err := n.replica.Engine.LoadResult(&result); err != nil {
			t.Fatal(err)
		}
		if _, err := n.withPayloads(nil, &Reply{Result: result}, nil); err != nil {
			t.Errorf("%s with its payload: %v", name, err)
		}
	}
}

func TestEmptyMessageIsDeliveredByEveryNode(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	must(t, c.node(c.leader()), Proposal{Command: publishCommand("t", "")})
	for _, name := range founders {
		r := must(t, c.node(name), Proposal{Command: receiveCommand("t", name, 1)})
		if r.Bare || len(r.Deliveries) != 1 || len(r.Deliveries[0].Body) != 0 {
			t.Errorf("%s delivered %+v", name, r)
		}
	}
}
