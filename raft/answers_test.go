package raft

import (
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
)

func TestLostAnswerComesFromTheClientsNode(t *testing.T) {
	c, w := patientCluster(t)
	add := &proto.StreamAdd{Key: "s", By: proto.AddAuto, Fields: [][]byte{[]byte("f"), []byte("v")}}
	length := proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}
	must(t, c.node("n3"), setK("the session is open", 0))
	w.hold(link{"n1", "n3"})
	defer w.hold()
	read := make(chan Reply, 1)
	for i, cmd := range []proto.Command{add, &proto.Exec{Ops: []proto.ExecOp{{Query: &length}}}, add} {
		c.node("n3").Submit(Proposal{Command: cmd.AppendTo(nil), Require: Majority, Timeout: time.Minute}, func(r Reply, _ error) {
			if i == 1 {
				read <- r
			}
		})
	}
	c.eventually("both entries", func() bool {
		a, err := c.node("n2").StaleQuery(length)
		return err == nil && a.Stream.Count == 2
	})
	w.hold(around("n1")...)
	c.elect("n2", "n3")
	if r := <-read; r.Stream == nil || r.Stream.Exec[0].Answer.Stream.Count != 1 {
		t.Errorf("the read between the entries: %+v", r.Result)
	}
}
