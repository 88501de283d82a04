package proposal

import (
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine"
)

func TestFenceHoldsOnlyWhatCanConflict(t *testing.T) {
	c := newFedBatcher(t)
	stopped := make(chan struct{})
	close(stopped)
	bring := func(number uint64, change func(o *op)) *op {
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
				got = append(got, o.number)
			}
			c.take(b.entry)
			c.lingerOps = 0
		}
		if !slices.Equal(got, want) {
			t.Fatalf("the entry has ops %v, want %v", got, want)
		}
	}
	write := func(o *op) { o.kind, o.writesKeys = engine.CmdCall, true }

	bring(1, write)
	entry(1)
	if c.raiseFence(stopped, map[string]bool{"hot": true}) {
		t.Fatal("scripts may run before an earlier entry is applied")
	}
	c.entryDone()
	if !c.awaitEffects(stopped) {
		t.Fatal("scripts may not run after the earlier entry was applied")
	}
	bring(2, func(o *op) { write(o); o.ordered, o.floor = true, 2 })
	bring(3, func(o *op) { o.ordered, o.after, o.floor = true, 2, 2 })
	bring(4, func(*op) {})
	bring(5, func(o *op) { o.topic = []byte("hot") })
	bring(6, func(o *op) { o.session, o.ordered, o.floor = o.session+1, true, 6 })
	entry(4, 6)
	c.entryDone()

	c.proposeEffects([]*op{publishOp(7, 10, &c.out)}, c.openEpoch(), false)
	if c.raiseFence(stopped, nil) || c.fence.up {
		t.Fatal("the next fence has overtaken the ops that the last one held")
	}
	entry(7, 2, 3, 5)
	if c.awaitEffects(stopped) {
		t.Fatal("the next scripts may run before the effects are applied")
	}
	c.entryDone()
	if !c.raiseFence(stopped, nil) {
		t.Fatal("the fence cannot be raised again")
	}
	bring(8, write)
	entry()
	c.setMode(Closed)
	if out, ended := c.out.of(8); !ended || out.kind != again || out.proposed {
		t.Errorf("a held op after the end of the term: %+v, %t", out, ended)
	}
}

// deliverable is an engine with messages for every parked receive.
type deliverable struct{ fakeDues }

func (deliverable) Park(*engine.Receive, engine.Stamp, func()) (bool, error) { return false, nil }

func TestFenceHoldsTheConsumersOfUsedGroups(t *testing.T) {
	c := newFedBatcher(t)
	c.env.eng = deliverable{}
	bring := func(cmd engine.Command) *op {
		c.number++
		o := publishOp(c.number, 10, &c.out)
		o.cmd = cmd.AppendTo(nil)
		if err := o.inspect(); err != nil {
			t.Fatal(err)
		}
		return o
	}
	receive := func(topic string) *op {
		return bring(&engine.Receive{Topic: topic, Group: "g", Max: 1, Visibility: time.Second})
	}
	c.raiseFence(nil, map[string]bool{"in": true, "out": false})
	for _, topic := range []string{"in", "out"} {
		waiting := receive(topic)
		waiting.parkUntil = time.Now().Add(time.Hour)
		c.waiters.add(waiting)
		defer c.waiters.done(waiting)
		c.waiters.wake(waiting.refs[0])
		c.enqueue(receive(topic))
		c.enqueue(bring(&engine.Settle{Topic: topic, Group: "g", Op: engine.Acknowledge, Receipts: make([]engine.Receipt, 1)}))
	}
	c.enqueue(bring(&engine.StreamAck{Key: "in", Group: "g"}))
	c.take(c.expect("the consumers of the other topic", 3))
	c.lowerFence()
	c.expect("the held consumers", 4)
}

// An op that passed the fence before its predecessor's halt was known stays behind that and before its successor.
func TestHaltedOpsKeepTheirOrder(t *testing.T) {
	c := newFedBatcher(t)
	stopped := make(chan struct{})
	close(stopped)
	var ops []*op
	bring := func(kind engine.Kind) {
		o := publishOp(uint64(len(ops)+1), 10, &c.out)
		o.kind, o.writesKeys, o.ordered, o.after, o.floor = kind, kind == engine.CmdCall, true, o.number-1, 1
		ops = append(ops, o)
		c.enqueue(o)
	}
	entry := func() []*op {
		b, _ := c.next()
		if b == nil {
			return nil
		}
		c.take(b.entry)
		c.lingerOps = 0
		return b.ops
	}
	settle := func(halted []*op) {
		for _, o := range halted {
			c.halt(o)
		}
		c.entryDone()
	}
	bring(engine.CmdCall)
	bring(engine.CmdStreamAdd)
	first := entry()
	c.raiseFence(stopped, nil)
	bring(engine.CmdStreamAdd)
	second := entry()
	settle(first)
	bring(engine.CmdStreamAdd)
	if passed := entry(); passed != nil {
		t.Fatalf("op %d of a halted session was proposed", passed[0].number)
	}
	if _, epoch := c.takeHalted(stopped); epoch != 0 {
		t.Fatal("the halted ops were taken while an entry had another")
	}
	settle(second)
	if taken, _ := c.takeHalted(stopped); !slices.Equal(taken, ops[:1]) {
		t.Fatalf("%d ops were taken for a transaction, want the key command", len(taken))
	}
	c.lowerFence()
	if again := entry(); !slices.Equal(again, ops[1:]) {
		t.Fatalf("the next entry has %d ops, want the other three in order", len(again))
	}
}

// keptOps is a sender that delivers nothing.
type keptOps struct{ ops []*op }

func (k *keptOps) send(_ engine.NodeID, ops []*op) bool { k.ops = append(k.ops, ops...); return true }

func (k *keptOps) withdraw(engine.NodeID, *op) {}

// The new leader may run the script with another result, and write.
func TestLateReplyOfAScriptThatWroteNothingIsIgnored(t *testing.T) {
	sent := &keptOps{}
	s := newSession("self", sent, time.Now, 1<<20)
	s.opened(1)
	s.SetRoute(Route{Node: "old", Term: 1})
	var reply *Reply
	s.submit(&Call{first: op{request: request{cmd: []byte("x"), kind: engine.CmdScript}}, notify: func(c *Call) { reply = c.reply }})
	s.SetRoute(Route{Node: "new", Term: 2})
	s.flush()
	if len(sent.ops) != 2 || !sent.ops[1].repeat {
		t.Fatalf("attempts: %+v", sent.ops)
	}
	sent.ops[0].end(outcome{kind: replied})
	sent.ops[1].reply.Index = 9
	sent.ops[1].end(outcome{kind: replied})
	if reply == nil || reply.Index != 9 {
		t.Errorf("the caller got %+v, want the reply from the log", reply)
	}
}
