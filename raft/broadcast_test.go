package raft

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/raft/internal/fanout"
	"tercet.dev/tercet/raft/internal/peer"
)

// A broadcast reaches every other node that is there, none twice, and not its sender; one that is away is left out at once.
func TestBroadcast(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	for _, name := range founders {
		c.node(name).OnBroadcast(func(payload []byte) []byte { return append([]byte(name+" heard "), payload...) })
	}
	ask := func(from string) []string {
		// A broadcast waits until its context ends for a node that stops at that moment.
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		var got []string
		for _, b := range c.node(from).Broadcast(ctx, []byte("hello")) {
			got = append(got, string(b))
		}
		slices.Sort(got)
		return got
	}
	for from, want := range map[string][]string{
		"n1": {"n2 heard hello", "n3 heard hello"}, "n2": {"n1 heard hello", "n3 heard hello"}, "n3": {"n1 heard hello", "n2 heard hello"},
	} {
		c.eventually(fmt.Sprintf("%s to hear %q", from, want), func() bool { return slices.Equal(ask(from), want) }) // a connection may be away
	}
	c.stop("n3")
	c.eventually("n3 is left out", func() bool { return slices.Equal(ask("n1"), []string{"n2 heard hello"}) })
}

// A question reaches the front end on the leader from every node, the leader itself included, and nobody else.
func TestAskLeader(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	for _, name := range founders {
		c.node(name).OnAsk("names", func(question []byte) ([]byte, error) { return append([]byte(name+" heard "), question...), nil })
	}
	for _, name := range founders {
		c.eventually(name+" hears the leader", func() bool {
			got, err := c.node(name).AskLeader(testContext(t), "names", []byte("hello"))
			return err == nil && string(got) == c.node(name).Status().Leader+" heard hello"
		})
		if got, err := c.node(name).AskLeader(testContext(t), "nothing", nil); err == nil {
			t.Errorf("%s is answered %q to a question that nobody answers", name, got)
		}
	}
}

// A snapshot replaces entries whose messages the node has not delivered.
func TestSnapshotCountsAsMissedMessages(t *testing.T) {
	w := newNetwork(t)
	c := ruled(t, w.use)
	behind := c.node("n3")
	var installed atomic.Bool
	behind.replica.OnMissed(func(cause string) {
		if strings.Contains(cause, "snapshot") {
			installed.Store(true)
		}
	})
	c.elect("n2", "n1")
	w.hold(link{"n2", "n3"}, link{"n1", "n3"})
	c.elect("n1", "n2") // a new leader sends no entries until the node has responded
	c.outrun(c.node("n1"), c.node("n1").replica.Log.Last()+2)
	w.hold()
	c.eventually("the report", installed.Load)
}

// A publisher that has stopped waiting for a slow node sends it the next message.
func TestLateMessagesKeepTheirOrder(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	op := func(code byte) string { return notify.Magic + string([]byte{code}) }
	messages := []string{"\x00first", op(notify.OpBatch), op(notify.OpPart), "\x02shard", "\x00last"}
	heard, resume := make(chan string, len(messages)), make(chan struct{})
	c.node("n2").OnBroadcast(func(payload []byte) []byte {
		if string(payload) == messages[0] {
			<-resume
		}
		if slices.Contains(messages, string(payload)) {
			heard <- string(payload)
		}
		return nil
	})
	var conn *peer.Conn
	c.eventually("a connection", func() bool {
		conn, _ = c.node("n1").connTo(c.node("n2").id)
		return conn != nil
	})
	for _, m := range messages {
		conn.Go(kindBroadcast, 0, [][]byte{[]byte(m)}, func([]byte, error) {})
	}
	_, err := conn.Call(testContext(t), kindBroadcast, 0, []byte(op(notify.OpConfirm)))
	close(resume)
	if err != nil {
		t.Fatalf("a request behind the messages: %v", err)
	}
	for _, want := range messages {
		if got := <-heard; got != want {
			t.Errorf("heard %q, want %q", got, want)
		}
	}
}

func TestNoticeCountsAsMissedMessages(t *testing.T) {
	c := newCluster(t, nil)
	c.start(founders...)
	c.inSync(3)
	n := c.node("n3")
	var causes sync.Map
	n.replica.OnMissed(func(cause string) { causes.Store(cause, true) })
	c.eventually("the report of a notice", func() bool {
		c.node("n1").mesh.Call(testContext(t), peerID(n.id), fanout.KindMissed, nil)
		_, reported := causes.Load("a message from n1 did not arrive")
		return reported
	})
}
