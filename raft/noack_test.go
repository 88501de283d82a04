package raft

import (
	"fmt"
	"os"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/testing/testenv"
)

func TestReadWithoutAcknowledgementSkipsNoUnreadableEntry(t *testing.T) {
	testenv.Integration(t)
	read := &proto.StreamReadGroup{Group: "g", Consumer: "c", NoAck: true, Streams: []proto.StreamPosition{{Key: "t", New: true}}}
	for name, k := range map[string]struct {
		command proto.Command
		drops   bool
		// The pack of the message hidden is missing, which leaves readable entries.
		hidden, readable int
	}{
		"small entries":    {read, false, 1, 6},
		"parts":            {read, false, 24, 18},
		"dropAcknowledged": {read, true, 1, 6},
		"in a transaction": {&proto.Exec{Ops: []proto.ExecOp{{Command: read}}}, false, 1, 6},
		"both":             {&proto.Exec{Ops: []proto.ExecOp{{Command: read}}}, true, 1, 6},
	} {
		t.Run(name, func(t *testing.T) {
			c := newScrubbed(t, true)
			for _, cmd := range []proto.Command{
				&proto.GroupSet{Topic: "t", Group: "g", Create: true, Start: proto.Start{Kind: proto.StartBeginning}},
				&proto.TopicSet{Topic: "t", Settings: &proto.TopicSettings{DropAcknowledged: k.drops}},
			} {
				must(t, c.node(c.leader()), Proposal{Command: cmd.AppendTo(nil)})
			}
			c.discardLogs()
			var file string
			c.restart(func() {
				for _, name := range founders {
					file = c.damage(name, k.hidden, "none")
					os.Rename(file, file+".away")
				}
			})
			got := 0
			for _, n := range c.all() {
				r, _ := n.Propose(testContext(t), Proposal{Command: k.command.AppendTo(nil)})
				got += firstResult(r.Result).Given()
			}
			os.Rename(file+".away", file)
			n := c.node(c.leader())
			rest := 0
			c.eventually("the redelivery delay", func() bool {
				rest += firstResult(must(t, n, Proposal{Command: k.command.AppendTo(nil)}).Result).Given()
				return got+rest >= 25
			})
			a, err := n.Query(testContext(t), proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g"})
			if err != nil || got < k.readable || got == 25 || got+rest != 25 || a.Groups[0].Unsettled != 0 {
				t.Fatal(fmt.Sprintf("%d entries, then %d: %+v", got, rest, a.Groups), err)
			}
		})
	}
}

// firstResult returns the result of a transaction's first operation, or of a single command.
func firstResult(r proto.Result) *proto.Result {
	if r.Stream != nil && r.Stream.Exec != nil {
		return &r.Stream.Exec[0].Result
	}
	return &r
}

func TestClaimsAndTransactionsPassUnreadableEntries(t *testing.T) {
	testenv.Integration(t)
	c := newScrubbed(t, true)
	c.discardLogs()
	c.restart(func() {
		for _, name := range founders {
			os.Remove(c.damage(name, 1, "none"))
		}
	})
	leader := c.node(c.leader())
	must(t, leader, Proposal{Command: (&proto.GroupSet{Topic: "t", Group: "g", Create: true, Start: proto.Start{Kind: proto.StartBeginning}}).AppendTo(nil)})
	delivered := map[proto.StreamID]uint64{}
	run := func(n *Node, cmd proto.Command) *proto.Result {
		r := firstResult(must(t, n, Proposal{Command: cmd.AppendTo(nil)}).Result)
		if r.Stream != nil {
			for _, read := range append(r.Stream.Reads, proto.StreamRead{Entries: r.Stream.Entries}) {
				for _, e := range read.Entries {
					delivered[e.ID]++
				}
			}
		}
		return r
	}
	multi := func(cmd proto.Command) proto.Command { return &proto.Exec{Ops: []proto.ExecOp{{Command: cmd}}} }
	read := multi(&proto.StreamReadGroup{Group: "g", Consumer: "c", Count: 5, Streams: []proto.StreamPosition{{Key: "t", New: true}}})
	for range 10 {
		run(leader, read)
	}
	readable := len(delivered)
	if code := run(leader, read).Code; readable < 6 || code != errs.Unreadable {
		t.Fatalf("%d entries, then %v", readable, code)
	}
	pending := func() (ids []proto.StreamID) {
		a, err := leader.Query(testContext(t), proto.Query{Kind: proto.QueryPendingRange, Topic: "t", Group: "g",
			Stream: &proto.StreamQuery{End: proto.StreamIDMax, Count: 100}})
		if err != nil || len(a.Stream.Pending.Entries) != 25 {
			t.Fatalf("%+v, %v", a.Stream, err)
		}
		for _, p := range a.Stream.Pending.Entries {
			ids = append(ids, p.ID)
			if p.Count != delivered[p.ID] {
				t.Errorf("%v was delivered %d times, and counts %d", p.ID, delivered[p.ID], p.Count)
			}
		}
		return ids
	}
	claim := &proto.StreamClaim{Key: "t", Group: "g", Consumer: "d", IDs: pending(), Idle: -1, Time: -1, RetryCount: -1}
	auto := &proto.StreamAutoClaim{Key: "t", Group: "g", Consumer: "e", Count: 100}
	one := &proto.StreamAutoClaim{Key: "t", Group: "g", Consumer: "f", Start: claim.IDs[1], Count: 1}
	for _, n := range c.all() {
		for cmd, want := range map[proto.Command]int{claim: readable, auto: readable, multi(claim): readable, multi(auto): readable, one: 1} {
			if got := run(n, cmd).Given(); got != want {
				t.Errorf("%+v returned %d entries, want %d", cmd, got, want)
			}
		}
	}
	pending()
}

func TestUnreadableHistoryReleasesTheRestOfALargeDelivery(t *testing.T) {
	testenv.Integration(t)
	c := newScrubbed(t, true)
	do := func(cmd proto.Command) Reply {
		return must(t, c.node(c.leader()), Proposal{Command: cmd.AppendTo(nil)})
	}
	read := func(streams ...proto.StreamPosition) *proto.StreamReadGroup {
		return &proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: streams, RestMiB: 16}
	}
	for _, key := range []string{"t", "s"} {
		do(&proto.StreamGroup{Op: proto.GroupCreate, Key: key, Group: "g", Create: true, EntriesRead: -1})
	}
	do(read(proto.StreamPosition{Key: "t", New: true}))
	c.agree()
	c.discardLogs()
	c.restart(func() {
		for _, name := range founders {
			c.damage(name, 1, "remove")
		}
	})
	for range 6 {
		do(&proto.StreamAdd{Key: "s", Fields: [][]byte{[]byte("f"), make([]byte, 1<<20)}})
	}
	fresh := proto.StreamPosition{Key: "s", New: true}
	both := read(proto.StreamPosition{Key: "t"}, fresh)
	both.NoAck = true
	_, err := c.node(c.leader()).Propose(testContext(t), Proposal{Command: both.AppendTo(nil)})
	if next := do(read(fresh)); errs.CodeOf(err) != errs.Unreadable || next.Given() != 6 {
		t.Errorf("%d entries after %v", next.Given(), err)
	}
}
