package engine

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/speculation"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/testenv"
)

func openForGroupScripts(t *testing.T, o Options) *testLog {
	l := openTest(t, o)
	t.Cleanup(func() { l.close() })
	l.apply(&proto.Level{Level: feature.Level4})
	return l
}

func readNewOf(key, consumer string, count uint64) *proto.StreamReadGroup {
	return &proto.StreamReadGroup{Group: "g", Consumer: consumer, Count: count, Streams: []proto.StreamPosition{{Key: key, New: true}}}
}

// withPending returns an engine whose stream "s" has the entries 1-0 to 9-0. The first three are pending for consumer "c" of group "g".
func withPending(t *testing.T, s proto.GroupSettings) *testLog {
	l := openForGroupScripts(t, Options{})
	for ms := range uint64(9) {
		l.add("s", sid(ms+1, 0), "f", "v")
	}
	l.apply(&proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"}, &proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "other"},
		&proto.GroupSet{Topic: "s", Group: "g", Settings: &s}, readNewOf("s", "c", 3))
	return l
}

// commitOfScript runs operations in a transaction, and returns its commit.
func commitOfScript(t *testing.T, txn *Transaction, ops ...scriptOp) proto.Command {
	t.Helper()
	for _, op := range ops {
		speculate(txn.Speculation, op)
	}
	encoded, _, err := txn.Commands()
	if err != nil {
		t.Fatal(err)
	}
	cmd, err := proto.DecodeCommand(encoded)
	if err != nil {
		t.Fatal(err)
	}
	return cmd
}

func outcomeOf(s *Speculation, op scriptOp) string {
	switch op := op.(type) {
	case proto.Command:
		res, err := s.Apply(op)
		return showOutcome(res, nil, err)
	case *proto.Query:
		a, err := s.Query(op)
		return showOutcome(proto.Result{}, &a, err)
	}
	return speculate(s, op)
}

// script runs operations as one transaction, again after a conflict, and returns their replies and the commit.
func (l *testLog) script(t *testing.T, ops ...scriptOp) (replies []string, commit proto.Command) {
	t.Helper()
	for range 2 * len(ops) {
		txn := l.e.BeginTransaction(l.now)
		replies = nil
		for _, op := range ops {
			replies = append(replies, outcomeOf(txn.Speculation, op))
		}
		if !txn.Conflict() {
			defer txn.Close()
			if txn.Ended() {
				break
			}
			return replies, commitOfScript(t, txn)
		}
		txn.Close()
	}
	t.Fatalf("the script did not finish: %q", replies)
	return nil, nil
}

func (l *testLog) refuses(commit proto.Command) bool {
	return l.apply(commit)[0].Code == errs.KeyChanged
}

// showOutcome writes what a client sees of a command or query.
func showOutcome(res proto.Result, a *proto.Answer, err error) string {
	if err != nil {
		res.Code = errs.CodeOf(err)
	}
	out := fmt.Sprint(res.Code, res.Count, res.Published.Stream)
	if s := res.Stream; s != nil {
		out += fmt.Sprint(showReads(s.Reads), "|", showEntries(s.Entries), s.Deleted, s.Next, s.Statuses)
	}
	if a == nil || res.Code != errs.OK {
		return out
	}
	for _, g := range a.Groups {
		out += fmt.Sprint(g.Settings)
	}
	s := a.Stream
	if s == nil {
		return out
	}
	out += fmt.Sprint(s.Count, showReads(s.Reads), s.Pending, len(s.Parked))
	if i := s.Info; i != nil {
		out += fmt.Sprint(i.Length, i.Last, i.MaxDeleted, i.EntriesAdded, i.FirstID, i.GroupCount, showEntries(i.Entries), i.Groups)
	}
	return out
}

// transaction runs operations as one EXEC.
func (l *testLog) transaction(ops []scriptOp) (replies []string) {
	x := &proto.Exec{}
	for _, op := range ops {
		switch op := op.(type) {
		case proto.Command:
			x.Ops = append(x.Ops, proto.ExecOp{Command: op})
		case *proto.Query:
			x.Ops = append(x.Ops, proto.ExecOp{Query: op})
		default:
			x.Ops = append(x.Ops, proto.ExecOp{Command: callOf(op.(string))})
		}
	}
	l.fx.Answer = true
	for i, r := range l.do(x).Stream.Exec {
		if _, data := ops[i].(string); !data {
			replies = append(replies, showOutcome(r.Result, r.Answer, nil))
		} else if r.Result.Code == errs.OK {
			replies = append(replies, string(r.Result.Stream.Value))
		} else {
			replies = append(replies, errs.Of(r.Result.Code).Error())
		}
	}
	return replies
}

// forkWorkload draws the operations of scripts, and commands of both protocols to run between them.
type forkWorkload struct {
	streamCommands
	queue queueCommands
}

func (w *forkWorkload) key() string   { return []string{"a", "b", "c"}[w.rng.IntN(3)] }
func (w *forkWorkload) group() string { return []string{"g", "h"}[w.rng.IntN(2)] }

func (w *forkWorkload) between() proto.Command {
	rng := w.rng
	switch n := rng.IntN(20); {
	case n < 4:
		return &proto.Publish{Topic: w.key(), Messages: messages(time.Duration(20+rng.IntN(3)*20)*time.Second, make([]string, 1+rng.IntN(8))...)}
	case n < 7:
		return &proto.Receive{Topic: w.key(), Group: w.group(), Max: 1 + rng.IntN(4), Visibility: time.Duration(1+rng.IntN(9)) * time.Second}
	case n < 10:
		switch c := w.queue.draw(nil).(type) {
		case *proto.GroupSet, *proto.TopicSet, *proto.Parked:
			return c
		}
	}
	if c, ok := w.command().(proto.Command); ok {
		return c
	}
	return &proto.Tick{}
}

func (w *forkWorkload) command() scriptOp {
	for {
		switch c := w.draw().(type) {
		case *proto.StreamAdd:
			c.More, c.Delay = nil, 0
			return c
		case *proto.StreamReadGroup:
			c.Park = false
			if w.rng.IntN(5) == 0 {
				c.Streams = append(c.Streams, proto.StreamPosition{Key: w.key(), New: true})
			}
			return c
		case *proto.StreamTrim:
			c.Trim.Refs = proto.RefPolicy(w.rng.IntN(3))
			return c
		case *proto.StreamAck, *proto.StreamClaim, *proto.StreamAutoClaim, *proto.StreamNack, *proto.StreamDelete, *proto.StreamGroup, *proto.StreamSetID:
			return c
		case *proto.KeyRename:
			return "rename " + c.From + " " + c.To
		case *proto.KeyCopy:
			if c.From != "string" {
				return "copy " + c.From + " " + c.To + " replace"
			}
		case *proto.KeyDelete:
			return []string{"del c", "set c 1 nx"}[w.rng.IntN(2)]
		}
	}
}

func (w *forkWorkload) op() scriptOp {
	switch n := w.rng.IntN(20); {
	case n < 5:
		kinds := []proto.QueryKind{proto.QueryStreamRange, proto.QueryStreamLen, proto.QueryStreamInfo, proto.QueryStreamGroups, proto.QueryStreamConsumers, proto.QueryPending, proto.QueryPendingRange, proto.QueryStreamParked, proto.QueryGroup}
		return &proto.Query{Kind: kinds[w.rng.IntN(len(kinds))], Topic: w.key(), Group: w.group(), Stream: &proto.StreamQuery{End: proto.StreamIDMax, Count: 50, Full: n < 2, Reverse: n%2 == 0}}
	case n == 5:
		switch c := w.queue.draw(nil).(type) {
		case *proto.GroupSet, *proto.TopicSet, *proto.Parked:
			return c
		}
	}
	return w.command()
}

// groupsView lists the entries of the streams, and the cursors and pending lists of their groups.
func (l *testLog) groupsView() string {
	var b strings.Builder
	for _, key := range []string{"a", "b", "c"} {
		a, err := l.e.Query(proto.Query{Kind: proto.QueryStreamInfo, Topic: key, Stream: &proto.StreamQuery{Full: true}})
		if err != nil {
			fmt.Fprintln(&b, key, errs.CodeOf(err))
			continue
		}
		fmt.Fprintln(&b, key, a.Stream.Info.Last, showEntries(a.Stream.Info.Entries))
		for _, g := range a.Stream.Info.Groups {
			fmt.Fprintln(&b, " ", g.Name, g.ConsumerCount, g.Entries)
		}
	}
	return b.String()
}

// A script replies as a transaction does, leaves its source alone, and its effects do what the transaction does. That holds even if they
// are applied seconds later, unless the guard refuses them.
func TestForkEqualsTransaction(t *testing.T) {
	seed, episodes, late := testenv.Seed(t), uint64(20), 0
	if testenv.Campaign() {
		episodes = 500
	}
	for one := seed; one < seed+episodes; one++ {
		t.Run(fmt.Sprint("TERCET_SEED=", one), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(one, 27))
			w := forkWorkload{streamCommands{rng: rng}, queueCommands{rng: rng}}
			o := Options{pageShift: 2, residentSlots: []int{0, -1, 16}[one%3], RecentBytes: []int64{0, -1}[one%2]}
			scripted, plain := openForGroupScripts(t, o), openForGroupScripts(t, Options{pageShift: 2})
			const rounds = 25
			for round := range rounds {
				for range rng.IntN(12) {
					c, step := w.between(), time.Duration(rng.IntN(2)*rng.IntN(1500))*time.Millisecond
					scripted.pass(step)
					plain.pass(step)
					scripted.apply(c)
					w.answered(&plain.apply(c)[0])
				}
				if rng.IntN(8) == 0 {
					scripted.checkpoint()
				}
				ops := make([]scriptOp, 1+rng.IntN(12))
				for i := range ops {
					ops[i] = w.op()
				}
				_, before := scripted.e.StateHash()
				got, effects := scripted.script(t, ops...)
				_, after := scripted.e.StateHash()
				want(t, "the source's hash", after, before)

				var lag time.Duration
				if round == rounds-1 { // afterwards, the times of publication differ
					lag = time.Duration(rng.IntN(3000)) * time.Millisecond
					scripted.pass(lag)
					scripted.apply(&proto.Tick{})
				}
				if res := scripted.apply(effects)[0]; res.Code == errs.KeyChanged && lag > 0 {
					return
				} else if res.Code != errs.OK {
					t.Fatalf("round %d: the effects gave %v", round, res.Code)
				}
				for i, reply := range plain.transaction(ops) {
					if got[i] != reply {
						t.Fatalf("round %d: %+v\n got %s\nwant %s", round, ops[i], got[i], reply)
					}
				}
				if lag > 0 {
					late++
				}
				plain.pass(lag)
				plain.apply(&proto.Tick{})
				scripted.apply(&proto.Tick{})
				if got, want := scripted.groupsView(), plain.groupsView(); got != want {
					var b strings.Builder
					for _, op := range ops {
						fmt.Fprintf(&b, "%T %+v\n", op, op)
					}
					t.Fatalf("round %d, %v late:\n%s\ngot\n%s\nwant\n%s", round, lag, &b, got, want)
				}
			}
			before := scripted.fullHash()
			scripted.close()
			scripted.o.residentSlots = 0
			scripted.open()
			want(t, "the state after a replay", scripted.fullHash(), before)
		})
	}
	if late == 0 && !t.Failed() {
		t.Error("no late effects were applied")
	}
}

func TestEffectsNeedTheirGroupsUnchanged(t *testing.T) {
	ack := &proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(1, 0)}}
	trim := &proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 8}}
	settle := func(op proto.SettleOp) func(proto.Delivery) proto.Command {
		return func(d proto.Delivery) proto.Command {
			return &proto.Settle{Topic: "s", Group: "g", Op: op, Visibility: time.Second, Receipts: []proto.Receipt{d.Receipt}}
		}
	}
	just := func(c proto.Command) func(proto.Delivery) proto.Command {
		return func(proto.Delivery) proto.Command { return c }
	}
	for i, x := range []struct {
		use      scriptOp
		between  func(proto.Delivery) proto.Command
		conflict bool
	}{
		{ack, just(ack), true},
		{ack, just(readNewOf("s", "d", 1)), true},
		{ack, just(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Second}), true},
		{ack, func(d proto.Delivery) proto.Command {
			return &proto.ReceiveID{Topic: "s", Group: "g", ID: d.ID, Visibility: time.Second}
		}, true},
		{ack, settle(proto.Acknowledge), true},
		{ack, settle(proto.Release), true},
		{ack, just(&proto.StreamNack{Key: "s", Group: "g", IDs: ack.IDs}), true},
		{ack, just(&proto.StreamAutoClaim{Key: "s", Group: "g", Consumer: "d", Count: 1}), true},
		{ack, just(&proto.StreamGroup{Op: proto.GroupDelConsumer, Key: "s", Group: "g", Consumer: "c"}), true},
		{ack, just(&proto.StreamGroup{Op: proto.GroupDestroy, Key: "s", Group: "g"}), true},
		{ack, just(&proto.GroupSet{Topic: "s", Group: "g", Settings: &proto.GroupSettings{Paused: true}}), true},
		{ack, just(&proto.Parked{Topic: "s", Group: "g", Op: proto.Redrive, Max: 1}), true},
		{ack, just(&proto.Receive{Topic: "s", Group: "other", Max: 1, Visibility: time.Second}), false},
		{&proto.Query{Kind: proto.QueryPending, Topic: "s", Group: "g"}, just(ack), true},
		{&proto.Query{Kind: proto.QueryStreamGroups, Topic: "s"}, just(&proto.Receive{Topic: "s", Group: "other", Max: 1, Visibility: time.Second}), true},
		{&proto.Query{Kind: proto.QueryStreamInfo, Topic: "s"}, just(ack), false},
		{trim, just(ack), false},
	} {
		l := withPending(t, proto.GroupSettings{})
		d := l.do(&proto.Receive{Topic: "s", Group: "g", Max: 1, Visibility: time.Minute}).Deliveries[0]
		s := l.e.BeginTransaction(l.now)
		effects := commitOfScript(t, s, x.use, "set out 1")
		l.apply(x.between(d))
		speculate(s.Speculation, "get any")
		want(t, fmt.Sprint("case ", i, ": the speculation has a conflict"), s.Conflict(), x.conflict)
		s.Close()
		l.checkpoint() // the version is part of the stored state
		l.close()
		l.open()
		want(t, fmt.Sprint("case ", i, ": the commit is refused"), l.refuses(effects), x.conflict)
	}
}

func TestGroupEffectsAndTime(t *testing.T) {
	ack := func(ms uint64) proto.Command {
		return &proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(ms, 0)}}
	}
	// late returns the pending list after effects that were applied two seconds after their script.
	late := func(l *testLog, ops ...scriptOp) string {
		_, effects := l.script(t, ops...)
		l.pass(2 * time.Second)
		l.apply(&proto.Tick{})
		if l.refuses(effects) {
			return "conflict"
		}
		return l.pendings("s", "g")
	}
	l := withPending(t, proto.GroupSettings{})
	want(t, "entries that became idle meanwhile are not claimed", late(l, &proto.StreamAutoClaim{Key: "s", Group: "g", Consumer: "d", MinIdle: 1000, Count: 9}, ack(1)),
		"2-0 c 2000 1; 3-0 c 2000 1")

	l = withPending(t, proto.GroupSettings{Visibility: time.Second})
	want(t, "retries that came due meanwhile are not delivered", late(l, readNewOf("s", "d", 0), ack(4), ack(5), ack(6), ack(7), ack(8)),
		"1-0 c 2000 1; 2-0 c 2000 1; 3-0 c 2000 1; 9-0 d 2000 1")

	l = withPending(t, proto.GroupSettings{Visibility: time.Second, MaxDeliveries: 1, Park: settings.On})
	want(t, "a dead letter is not acknowledged", late(l, ack(1), "set published 1"), "conflict")

	l = withPending(t, proto.GroupSettings{Visibility: 10 * time.Second, MaxDeliveries: 1, Park: settings.On})
	l.pass(9 * time.Second)
	l.apply(readNewOf("s", "c", 2))
	want(t, "other dead letters are no conflict", late(l, ack(4)), "5-0 c 2000 1")

	l = openForGroupScripts(t, Options{})
	l.apply(&proto.Publish{Topic: "s", Messages: append(messages(time.Second, "a"), messages(time.Hour, make([]string, 109)...)...)}, &proto.StreamGroup{Op: proto.GroupCreate, Key: "s", Group: "g"})
	_, effects := l.script(t, readNewOf("s", "d", 1))
	_, trim := l.script(t, &proto.StreamTrim{Key: "s", Trim: proto.Trim{By: proto.TrimMaxLen, MaxLen: 10, Approx: true}})
	l.pass(time.Second)
	want(t, "delivering a message that has expired is a conflict", l.refuses(effects), true)
	l.apply(trim)
	want(t, "what a late trim leaves", l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "s"}).Count, 10)
}

// The source folds a group while a script uses its copy.
//
//tier:concurrent
func TestForkBesideFolding(t *testing.T) {
	l := openForGroupScripts(t, Options{pageShift: 2})
	first := l.apply(&proto.Publish{Topic: "s", Messages: messages(time.Hour, make([]string, 12)...)},
		&proto.GroupSet{Topic: "s", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1}},
		&proto.Receive{Topic: "s", Group: "g", Max: 8, Visibility: time.Second}, &proto.Receive{Topic: "s", Group: "g", Max: 4, Visibility: time.Minute})[0].Published.Stream
	s := l.e.BeginTransaction(l.now)
	defer s.Close()
	pending := func() uint64 {
		a, err := s.Query(&proto.Query{Kind: proto.QueryPending, Topic: "s", Group: "g"})
		if err != nil {
			t.Fatal(err)
		}
		return a.Stream.Pending.Total
	}
	speculate(s.Speculation, &proto.StreamAck{Key: "s", Group: "g", IDs: []proto.StreamID{sid(first.Ms, 11)}})
	l.pass(time.Second)
	l.apply(&proto.Tick{})
	want(t, "the source's entries", group.Of(l.e.shard.Topics.ByName["s"]).ByName["g"].Unacked.Len(), 4)
	want(t, "pending entries", pending(), 3)
	want(t, "the copy's entries", group.Of(speculation.ForkedTopic(s.Speculation, "s")).ByName["g"].Unacked.Len(), 3)
	want(t, "code", l.apply(commitOfScript(t, s))[0].Code, errs.OK)
}

func TestForkOfLargeEntries(t *testing.T) {
	l := &leaderLog{testLog: withPending(t, proto.GroupSettings{})}
	uploaded, oversized := fieldsOf("a", strings.Repeat("u", limits.FieldsBytesMax+1)), fieldsOf("b", strings.Repeat("o", limits.FieldsBytesMax+1))
	l.do(l.upload(uploaded))
	add, aborted := l.upload(uploaded), l.upload(uploaded)
	_, commit := l.script(t, aborted)
	l.do(&proto.UploadAbort{Upload: aborted.Large.Upload})
	want(t, "a commit whose upload has ended is refused", l.refuses(commit), true)

	txn := l.e.BeginTransaction(l.now)
	defer txn.Close()
	for i, c := range []*proto.StreamAdd{add, {Key: "s", Fields: oversized}, add} {
		res, err := txn.Apply(c)
		want(t, fmt.Sprint("XADD ", i), fmt.Sprint(res.Code, err), fmt.Sprint([]errs.Code{errs.OK, errs.OK, errs.UploadNotFound}[i], nil))
	}
	speculate(txn.Speculation, "copy s copy")
	for _, key := range []string{"s", "copy"} {
		a, err := txn.Query(&proto.Query{Kind: proto.QueryStreamRange, Topic: key, Stream: &proto.StreamQuery{End: proto.StreamIDMax, Count: 3, Reverse: true}})
		if err != nil {
			t.Fatal(err)
		}
		var got [][][]byte
		for _, entry := range a.Stream.Reads[0].Entries {
			got = append(got, entry.Fields)
		}
		want(t, "the fields of "+key+" are whole", reflect.DeepEqual(got, [][][]byte{oversized, uploaded, uploaded}), true)
	}
	l.stage(txn)
	want(t, "the commit is refused", l.refuses(commitOfScript(t, txn)), false)
	want(t, "the length of the copy", l.ask(proto.Query{Kind: proto.QueryStreamLen, Topic: "copy"}).Count, 12)
}
