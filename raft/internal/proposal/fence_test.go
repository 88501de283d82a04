package proposal

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

func TestFenceHoldsOnlyWhatCanConflict(t *testing.T) {
	c := newFedBatcher(t)
	stopped := make(chan struct{})
	close(stopped)
	bring := func(number uint64, change func(o *command.Op)) *command.Op {
		o := publishOp(number, 10, &c.out)
		change(o)
		c.enqueue(o)
		return o
	}
	entry := func(want ...uint64) {
		t.Helper()
		var got []uint64
		if b, _ := c.next(); b != nil {
			for _, o := range b.ops {
				got = append(got, o.Number)
			}
			c.take(b.entry)
			c.lingerOps = 0
		}
		if !slices.Equal(got, want) {
			t.Fatalf("the entry has ops %v, want %v", got, want)
		}
	}
	write := func(o *command.Op) { o.Kind, o.WritesKeys = proto.CmdCall, true }

	bring(1, write)
	entry(1)
	if c.fence.Raise(stopped, map[string]bool{"hot": true}) {
		t.Fatal("scripts may run before an earlier entry is applied")
	}
	c.fence.EntryDone()
	if !c.fence.AwaitEffects(stopped) {
		t.Fatal("scripts may not run after the earlier entry was applied")
	}
	bring(2, func(o *command.Op) { write(o); o.Ordered, o.Floor = true, 2 })
	bring(3, func(o *command.Op) { o.Ordered, o.After, o.Floor = true, 2, 2 })
	bring(4, func(*command.Op) {})
	bring(5, func(o *command.Op) { o.Topic = []byte("hot") })
	bring(6, func(o *command.Op) { o.Session, o.Ordered, o.Floor = o.Session+1, true, 6 })
	entry(0, 4, 6) // the first is the leader's mark of the fence
	c.fence.EntryDone()

	c.fence.ProposeEffects([]*command.Op{publishOp(7, 10, &c.out)}, c.fence.OpenEpoch(), false)
	if c.fence.Raise(stopped, map[string]bool{"t": true}) || c.fence.HoldsConsumers("t") {
		t.Fatal("the next fence has overtaken the ops that the last one held")
	}
	entry(7, 2, 3, 5)
	if c.fence.AwaitEffects(stopped) {
		t.Fatal("the next scripts may run before the effects are applied")
	}
	c.fence.EntryDone()
	if !c.fence.Raise(stopped, nil) {
		t.Fatal("the fence cannot be raised again")
	}
	bring(8, write)
	entry()
	c.setMode(Closed)
	if out, ended := c.out.of(8); !ended || out.Kind != command.Again || out.Proposed {
		t.Errorf("a held op after the end of the term: %+v, %t", out, ended)
	}
}

// deliverable is an engine with messages for every parked receive.
type deliverable struct{}

func (deliverable) NextDue(string, string) (int64, bool) { return 0, false }

func (deliverable) HasTopic(string) bool { return true }

func (deliverable) Park(*proto.Receive, proto.Stamp, func()) (bool, error) { return false, nil }

// undeliverable is an engine without messages.
type undeliverable struct{ deliverable }

func (undeliverable) Park(*proto.Receive, proto.Stamp, func()) (bool, error) { return true, nil }

func TestFenceHoldsTheConsumersOfUsedGroups(t *testing.T) {
	c := newFedBatcher(t)
	c.env.eng = deliverable{}
	bring := func(cmd proto.Command) *command.Op {
		c.number++
		o := publishOp(c.number, 10, &c.out)
		o.Bytes = cmd.AppendTo(nil)
		if err := o.Inspect(); err != nil {
			t.Fatal(err)
		}
		return o
	}
	receive := func(topic string) *command.Op {
		return bring(&proto.Receive{Topic: topic, Group: "g", Max: 1, Visibility: time.Second})
	}
	c.fence.Raise(nil, map[string]bool{"in": true, "out": false})
	for _, topic := range []string{"in", "out"} {
		waiting := receive(topic)
		waiting.WaitUntil = time.Now().Add(time.Hour)
		c.polls.Add(waiting)
		defer c.polls.Done(waiting)
		c.polls.Wake(waiting.Groups[0])
		c.enqueue(receive(topic))
		c.enqueue(bring(&proto.Settle{Topic: topic, Group: "g", Op: proto.Acknowledge, Receipts: make([]proto.Receipt, 1)}))
	}
	c.enqueue(bring(&proto.StreamAck{Key: "in", Group: "g"}))
	c.take(c.expect("the mark of the fence, and the consumers of the other topic", 4))
	c.fence.Lower()
	c.expect("the held consumers", 4)
}

// An op that passed the fence before its predecessor's halt was known stays behind that and before its successor.
func TestHaltedOpsKeepTheirOrder(t *testing.T) {
	c := newFedBatcher(t)
	stopped := make(chan struct{})
	close(stopped)
	var ops []*command.Op
	bring := func(kind proto.Kind) {
		o := publishOp(uint64(len(ops)+1), 10, &c.out)
		o.Kind, o.WritesKeys, o.Ordered, o.After, o.Floor = kind, kind == proto.CmdCall, true, o.Number-1, 1
		ops = append(ops, o)
		c.enqueue(o)
	}
	entry := func() []*command.Op {
		b, _ := c.next()
		if b == nil {
			return nil
		}
		c.take(b.entry)
		c.lingerOps = 0
		return slices.DeleteFunc(slices.Clone(b.ops), func(o *command.Op) bool { return o.Number == 0 }) // the marks of the fence
	}
	settle := func(halted []*command.Op) {
		for _, o := range halted {
			c.fence.Halt(o)
		}
		c.fence.EntryDone()
	}
	bring(proto.CmdCall)
	bring(proto.CmdStreamAdd)
	first := entry()
	c.fence.Raise(stopped, nil)
	bring(proto.CmdStreamAdd)
	second := entry()
	settle(first)
	bring(proto.CmdStreamAdd)
	if passed := entry(); passed != nil {
		t.Fatalf("op %d of a halted session was proposed", passed[0].Number)
	}
	if _, epoch := c.fence.TakeHalted(stopped); epoch != 0 {
		t.Fatal("the halted ops were taken while an entry had another")
	}
	settle(second)
	if taken, _ := c.fence.TakeHalted(stopped); !slices.Equal(taken, ops[:1]) {
		t.Fatalf("%d ops were taken for a transaction, want the key command", len(taken))
	}
	c.fence.Lower()
	if again := entry(); !slices.Equal(again, ops[1:]) {
		t.Fatalf("the next entry has %d ops, want the other three in order", len(again))
	}
}

// No entry follows that could wake the runner.
func TestFenceRisesWhenTheReleasedOpsAreHeldAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFedBatcher(t)
		c.fence.Raise(nil, map[string]bool{"t": false})
		c.bring(2, 10)
		c.expect("behind the fence", 0)
		c.fence.Lower()
		c.fence.Halt(publishOp(0, 10, &c.out))
		raised := make(chan bool, 1)
		go func() { raised <- c.fence.Raise(t.Context().Done(), nil) }()
		synctest.Wait()
		c.expect("behind the halted op", 0)
		synctest.Wait()
		if len(raised) == 0 {
			t.Error("the runner still waits")
		}
	})
}

// keptOps is a sender that delivers nothing.
type keptOps struct{ ops []*command.Op }

func (k *keptOps) send(_ proto.NodeID, ops []*command.Op) bool {
	k.ops = append(k.ops, ops...)
	return true
}

func (k *keptOps) withdraw(proto.NodeID, *command.Op) {}

// The new leader may run the script with another result, and write.
func TestLateReplyOfAScriptThatWroteNothingIsIgnored(t *testing.T) {
	sent := &keptOps{}
	s := newSession("self", sent, time.Now, 1<<20)
	s.opened(1)
	s.SetRoute(Route{Node: "old", Term: 1})
	var reply *Reply
	s.submit(&Call{first: command.Op{Request: command.Request{Bytes: []byte("x"), Kind: proto.CmdScript}}, notify: func(c *Call) { reply = c.reply }})
	s.SetRoute(Route{Node: "new", Term: 2})
	s.flush()
	if len(sent.ops) != 2 || !sent.ops[1].Repeat {
		t.Fatalf("attempts: %+v", sent.ops)
	}
	sent.ops[0].End(command.Outcome{Kind: command.Replied})
	sent.ops[1].Reply.Index = 9
	sent.ops[1].End(command.Outcome{Kind: command.Replied})
	if reply == nil || reply.Index != 9 {
		t.Errorf("the caller got %+v, want the reply from the log", reply)
	}
}
