package longpoll

import (
	"context"
	"io"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// manualPings returns a Liveness, and a function that ends its one ping in flight.
func manualPings(t *testing.T, changed func()) (_ *Liveness, end func(error)) {
	var pings []func()
	var result error
	l := &Liveness{Changed: changed, Ping: func(context.Context, proto.NodeID) error { return result }}
	l.Spawn = func(f func()) bool {
		pings = append(pings, f)
		return true
	}
	return l, func(err error) {
		t.Helper()
		result = err
		if len(pings) != 1 {
			t.Fatalf("%d pings are in flight", len(pings))
		}
		pings[0]()
		pings = nil
		for now := time.Now(); !time.Now().After(now); { // a coarse clock must tell later events from this one
			continue
		}
	}
}

func TestPopNeedsAnAnswerSinceThePush(t *testing.T) {
	f := newPopsFixture(t)
	var endPing func(error)
	f.Liveness, endPing = manualPings(t, f.Resume)
	a, b, local := f.arrive("k"), f.arrive("k"), f.arrive("k")
	a.Node, b.Node = "n2", "n2"
	f.nextEntry()
	push := command.OwnOp((&proto.Call{Args: [][]byte{[]byte("lpush"), []byte("k"), []byte("x")}}).AppendTo(nil))
	if got := f.TakeForPushes(push.Alone(), nil); len(got) > 0 {
		t.Fatal("a pop shares the entry of the push")
	}
	f.set("k", 1)
	f.nextEntry()
	endPing(nil)
	f.set("k", 2) // the answer covers only the first element
	f.nextEntry(a)
	f.set("k", 1)
	f.Remove(a)
	f.nextEntry()
	endPing(io.EOF)
	f.nextEntry(local)
	f.Remove(local)
	f.nextEntry()
	endPing(nil)
	f.nextEntry(b)
	f.Remove(b)

	fresh := f.arrive("k")
	fresh.Node = "n3"
	f.nextEntry(fresh)
}

type deliverable struct{ fakeDues }

func (deliverable) Park(*proto.Receive, proto.Stamp, func()) (bool, error) { return false, nil }

func TestLastDeliveryNeedsAnAnswer(t *testing.T) {
	l, ref := NewPolls(func() {}), proto.GroupRef{Topic: "t", Group: "g"}
	var endPing func(error)
	l.Liveness, endPing = manualPings(t, l.Resume)
	l.Open()
	defer l.Close()
	add := func(node proto.NodeID, lastOnly bool) *command.Op {
		o := &command.Op{WaitUntil: time.Now().Add(time.Hour), Node: node, LastOnly: lastOnly}
		o.Receive, o.Groups = &proto.Receive{}, []proto.GroupRef{ref}
		l.Add(o)
		return o
	}
	nextEntry := func(want ...*command.Op) {
		t.Helper()
		if got, _ := l.TakeReady(deliverable{}, proto.Stamp{}, nil); !slices.Equal(got, want) {
			t.Fatalf("the entry takes %d polls, want %d", len(got), len(want))
		}
	}
	first, once, retry, local := add("n2", true), add("n2", false), add("n2", true), add("", false)
	if got, _ := l.TakeForPublish("t", 10, AttachedBytesMax, nil); !slices.Equal(got, first.Alone()) {
		t.Fatalf("the publish takes %d polls", len(got))
	}
	l.Wake(ref)
	nextEntry()
	endPing(io.EOF)
	nextEntry(local)
	l.Wake(ref)
	nextEntry()
	endPing(nil)
	nextEntry(once, retry)
}
