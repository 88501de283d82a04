package longpoll

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

// fakeDues answers when groups are due; nothing is ever deliverable.
type fakeDues map[proto.GroupRef]int64

func (f fakeDues) Park(*proto.Receive, proto.Stamp, func()) (bool, error) { return true, nil }

func (f fakeDues) NextDue(topic, group string) (int64, bool) {
	due, ok := f[proto.GroupRef{Topic: topic, Group: group}]
	return due, ok
}

func (fakeDues) HasTopic(string) bool { return true }

// TestPollsDueTimes parks and takes away receives of many groups, moves what they wait for, and lets time pass: waiters
// wakes each group when its time has come and says rightly when to look again, and what nobody waits for any more
// leaves nothing behind.
func TestPollsDueTimes(t *testing.T) {
	const groups, steps = 40, 4000
	seed := testenv.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	l := NewPolls(func() {})
	l.Open()
	dues := fakeDues{}
	var ops []*command.Op
	now, woken, left := int64(1), 0, 0
	for step := range steps {
		ref := proto.GroupRef{Topic: fmt.Sprint("t", rng.IntN(groups)), Group: "g"}
		switch rng.IntN(4) {
		case 0:
			o := &command.Op{WaitUntil: time.Now().Add(time.Hour)}
			o.Receive, o.Groups = &proto.Receive{MaxConcurrency: rng.IntN(2)}, []proto.GroupRef{ref}
			if rng.IntN(4) == 0 {
				o.Groups = append(o.Groups, proto.GroupRef{Topic: ref.Topic, Group: "h"})
			}
			o.Since = time.Unix(int64(step), 0)
			if got := l.Add(o); got != Waiting {
				t.Fatalf("step %d: adding a receive gave %v", step, got)
			}
			ops = append(ops, o)
		case 1:
			if len(ops) > 0 {
				k := rng.IntN(len(ops))
				l.Expire(ops[k])
				ops = append(ops[:k], ops[k+1:]...)
				left++
			}
		case 2:
			delete(dues, ref)
			if rng.IntN(3) > 0 {
				dues[ref] = now + rng.Int64N(500)
			}
			l.Touch(ref)
		case 3:
			now += rng.Int64N(30)
		}
		next := l.Refresh(dues, now)
		want, timed := int64(0), 0
		for _, w := range slices.Concat(slices.Collect(maps.Values(l.groups))...) {
			due, ok := dues[w.ref]
			switch {
			case len(w.ops) == 0:
				t.Fatalf("step %d: nobody waits for %v", step, w.ref)
			case w.due == 0 && ok && due > now && !w.isReady:
				t.Fatalf("step %d: %v is due at %d, and waiters does not know", step, w.ref, due)
			case w.due != 0 && w.due <= now:
				t.Fatalf("step %d: %v was due at %d and is not woken at %d", step, w.ref, w.due, now)
			case w.due != 0:
				timed++
				if want == 0 || w.due < want {
					want = w.due
				}
			}
		}
		if next != want || len(l.dues) != timed {
			t.Fatalf("step %d: to be looked at again at %d, want %d; %d lines are queued, %d have a due time", step, next, want, len(l.dues), timed)
		}
		// The batcher asks the engine of those that are ready, which finds nothing.
		woken += len(l.ready)
		if woken, err := l.TakeReady(dues, proto.Stamp{Cluster: now}, nil); err != nil || len(woken) > 0 {
			t.Fatalf("step %d: %d receives ride: %v", step, len(woken), err)
		}
	}
	if woken == 0 || left == 0 {
		t.Errorf("%d groups woken, %d receives gone: the test tests nothing", woken, left)
	}
	l.Close()
	for _, o := range ops {
		l.Done(o)
	}
	if l.Len() != 0 || len(l.dues) != 0 {
		t.Errorf("closed, waiters holds %d receives and %d due times", l.Len(), len(l.dues))
	}
}

// bounded is an engine in which so many leases run, and something is deliverable.
type bounded int

func (b bounded) Park(r *proto.Receive, _ proto.Stamp, _ func()) (bool, error) {
	return r.Bound() > 0 && int(b) >= r.Bound(), nil
}

func (bounded) NextDue(string, string) (int64, bool) { return 0, false }

func (bounded) HasTopic(string) bool { return true }

// Receives that cannot be served now keep none of their group back that can.
func TestPollsAsksForEachBound(t *testing.T) {
	l := NewPolls(func() {})
	l.Open()
	var ops []*command.Op
	for i, cmd := range []proto.Command{
		&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Second, MaxConcurrency: 2},
		&proto.StreamReadGroup{Group: "g", Consumer: "c", Streams: []proto.StreamPosition{{Key: "t", New: true}}},
		&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Second},
		&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Second, MaxConcurrency: 3},
	} {
		o := &command.Op{Bytes: cmd.AppendTo(nil), Since: time.Unix(int64(i), 0), WaitUntil: time.Now().Add(time.Hour)}
		if err := o.Inspect(); err != nil {
			t.Fatal(err)
		}
		if got := l.Add(o); got != Waiting {
			t.Fatalf("adding receive %d gave %v", i, got)
		}
		defer l.Done(o)
		ops = append(ops, o)
	}
	l.Wake(ops[0].Groups[0])
	woken, err := l.TakeReady(bounded(2), proto.Stamp{}, nil)
	if err != nil || len(woken) != 3 || slices.Contains(woken, ops[0]) || l.Len() != 1 {
		t.Fatalf("%d ride and %d stay, %v", len(woken), l.Len(), err)
	}
}

// atLimit is an engine whose groups have nothing to deliver. One of them is at its limit.
type atLimit struct {
	fakeDues
	group string
}

func (a atLimit) Park(r *proto.Receive, _ proto.Stamp, _ func()) (bool, error) {
	return r.Park || r.Group != a.group, nil
}

func TestSettleTakesOnePollThatWaitsAtALimit(t *testing.T) {
	l := NewPolls(func() {})
	l.Open()
	add := func(group string, node proto.NodeID) *command.Op {
		receive := &proto.Receive{Topic: "t", Group: group, Max: 1, Visibility: time.Second, Park: true, Existing: group != "creating"}
		o := &command.Op{Bytes: receive.AppendTo(nil), WaitUntil: time.Now().Add(time.Hour), Node: node}
		if err := o.Inspect(); err != nil || l.Add(o) != Waiting {
			t.Fatalf("adding a receive: %v", err)
		}
		t.Cleanup(func() { l.Done(o) })
		return o
	}
	first := add("full", "")
	add("full", "")
	add("idle", "")
	add("remote", "n2")
	add("creating", "")
	for _, c := range []struct {
		settled, limited string
		held             bool
		missing          int // bytes by which the budget is too small
		want             []*command.Op
	}{
		{settled: "idle", limited: "full"},
		{settled: "creating", limited: "creating"},
		{settled: "remote", limited: "remote"},
		{settled: "full", limited: "full", held: true},
		{settled: "full", limited: "full", missing: 1},
		{settled: "full", limited: "full", want: []*command.Op{first}},
	} {
		l.Held = func(string) bool { return c.held }
		budget := AttachedBytesMax
		if c.missing > 0 {
			budget = len(first.Bytes) - c.missing
		}
		got, left, err := l.TakeForSettle(atLimit{group: c.limited}, "t", c.settled, proto.Stamp{}, budget, nil)
		if err != nil || !slices.Equal(got, c.want) || left != budget-len(got)*len(first.Bytes) {
			t.Errorf("%+v: took %d polls and %d bytes, %v", c, len(got), budget-left, err)
		}
	}
}

// BenchmarkPollsRefresh is a step of the batcher while receives of n groups wait for leases to end.
func BenchmarkPollsRefresh(b *testing.B) {
	for _, n := range []int{10, 10_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			l := NewPolls(func() {})
			l.Open()
			dues := fakeDues{}
			var ops []*command.Op
			for i := range n {
				ref := proto.GroupRef{Topic: fmt.Sprint("t", i), Group: "g"}
				dues[ref] = 1 << 40
				o := &command.Op{WaitUntil: time.Now().Add(time.Hour)}
				o.Receive, o.Groups = &proto.Receive{}, []proto.GroupRef{ref}
				l.Add(o)
				ops = append(ops, o)
			}
			defer func() {
				for _, o := range ops {
					l.Done(o)
				}
			}()
			l.Refresh(dues, 1)
			for b.Loop() {
				l.Touch(ops[0].Groups[0])
				l.Refresh(dues, 1)
			}
		})
	}
}

// alwaysDue is an engine whose group has a deliverable message, and its next one at this time.
type alwaysDue int64

func (alwaysDue) Park(*proto.Receive, proto.Stamp, func()) (bool, error) { return false, nil }

func (d alwaysDue) NextDue(string, string) (int64, bool) { return int64(d), true }

func (alwaysDue) HasTopic(string) bool { return true }

// A wake-up that finds a message does not postpone the next one, which would cap a group's delivery rate.
func TestPollsWakeAgainWithoutBackoff(t *testing.T) {
	l, ref := NewPolls(func() {}), proto.GroupRef{Topic: "t", Group: "g"}
	l.Open()
	defer l.Close()
	var ops []*command.Op
	for range 2 * WakeBatch {
		o := &command.Op{WaitUntil: time.Now().Add(time.Hour)}
		o.Receive, o.Groups = &proto.Receive{}, []proto.GroupRef{ref}
		l.Add(o)
		ops = append(ops, o)
	}
	for now := int64(1); now <= 2; now++ {
		l.Touch(ref)
		l.Refresh(alwaysDue(now), now)
		if woken, err := l.TakeReady(alwaysDue(now), proto.Stamp{Cluster: now}, nil); err != nil || len(woken) != WakeBatch {
			t.Errorf("at %d ms: %d long polls woken, %v", now, len(woken), err)
		}
	}
	for _, o := range ops {
		l.Done(o)
	}
}

// A read of several streams that one of them serves leaves the lines of all.
func TestServedReadLeavesEveryLine(t *testing.T) {
	l := NewPolls(func() {})
	l.Open()
	o := &command.Op{WaitUntil: time.Now().Add(time.Hour), Receive: &proto.Receive{},
		Groups: []proto.GroupRef{{Topic: "a", Group: "g"}, {Topic: "b", Group: "g"}}}
	l.Add(o)
	defer l.Done(o)
	if woken, _ := l.TakeForPublish("b", 1, AttachedBytesMax, nil); len(woken) != 1 || l.size != 0 || len(l.groups) != 0 || len(l.topics) != 0 {
		t.Errorf("%d ride; still waiting: %d, %v, %v", len(woken), l.size, l.groups, l.topics)
	}
}
