package engine

import (
	"fmt"
	"runtime"
	"slices"
	"testing"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/commands/apply"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/testing/memfs"
)

// deployed returns n messages of a deployment.
func deployed(dep string, n int) []proto.NewMessage {
	out := make([]proto.NewMessage, n)
	for i := range out {
		out[i] = proto.NewMessage{Deployment: dep, Body: fmt.Appendf(nil, "%s%d", dep, i)}
	}
	return out
}

// TestExcludedFollowUp: a receive that passes over what is other deployments' stops after SkipsMax runs; whoever
// waits is told to go on, until it finds what is its own.
func TestExcludedFollowUp(t *testing.T) {
	fs := memfs.New()
	l := openTest(t, Options{FS: fs})
	defer func() { l.close() }()
	l.apply(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{ExcludeDeployments: []string{"x"}}})
	for range 2*group.SkipsMax + 100 {
		l.apply(&proto.Publish{Topic: "t", Messages: deployed("x", 3)})
	}
	l.apply(&proto.Publish{Topic: "t", Messages: deployed("y", 1)})
	receive := &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Park: true}
	for step := 1; ; step++ {
		r := l.apply(receive)[0]
		if len(r.Deliveries) == 1 {
			if step != 3 {
				t.Errorf("found after %d steps", step)
			}
			break
		}
		if !r.Parked || len(l.fx.Deliverable) != 1 {
			t.Fatalf("step %d gave %+v, effects %+v", step, r, l.fx)
		}
		if parked, err := l.e.Park(receive, l.now, nil); parked || err != nil {
			t.Fatalf("step %d: parked %v, %v", step, parked, err)
		}
		want := l.fullHash()
		fs = l.crash(fs)
		if got := l.fullHash(); got != want {
			t.Fatalf("hash %x, was %x", got, want)
		}
	}
}

// TestDeploymentsForgotten: cursors of deployments whose messages have expired do not add up.
func TestDeploymentsForgotten(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	for i := range 1000 {
		dep := fmt.Sprint("dpl", i)
		m := deployed(dep, 1)
		m[0].Retention = time.Minute
		r := l.apply(&proto.Publish{Topic: "t", Messages: m}, &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour, Deployment: dep})
		if len(r[1].Deliveries) != 1 {
			t.Fatalf("deployment %d gave %+v", i, r[1])
		}
		l.pass(10 * time.Second)
	}
	if g := group.Of(l.e.shard.Topics.ByName["t"]).ByName["g"]; len(g.Cursors.Deployments()) > 80 || g.Unacked.Len() > 10 || g.Unacked.Ahead() != 0 {
		t.Errorf("%d cursors, %d entries, %d ahead", len(g.Cursors.Deployments()), g.Unacked.Len(), g.Unacked.Ahead())
	}
}

// TestDeploymentAcknowledged: a group that is read by deployment alone does not keep what it has acknowledged.
func TestDeploymentAcknowledged(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.apply(&proto.Publish{Topic: "t", Messages: deployed("x", 100)})
	for range 10 {
		r := l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 10, Visibility: time.Hour, Deployment: "x"})[0]
		c := &proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Deployment: "x"}
		for _, d := range r.Deliveries {
			c.Receipts = append(c.Receipts, d.Receipt)
		}
		l.apply(c)
	}
	if g := group.Of(l.e.shard.Topics.ByName["t"]).ByName["g"]; g.Unacked.Len() != 0 || g.Leases.Acked() != 100 {
		t.Errorf("%d entries are left of %d acknowledged", g.Unacked.Len(), g.Leases.Acked())
	}
	if r := l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 10, Visibility: time.Hour})[0]; len(r.Deliveries) != 0 {
		t.Errorf("without a deployment it came again: %+v", r.Deliveries)
	}
}

// TestDeploymentBacklog: the backlog of a deployment rises with what is published to it, and not with what is published to others,
// also when it is more than one look covers.
func TestDeploymentBacklog(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{Deployment: "x"}})
	ready := func() uint64 {
		a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", Max: 1})
		if err != nil {
			t.Fatal(err)
		}
		return a.Groups[0].Ready
	}
	for range 3 * group.SkipsMax {
		l.do(&proto.Publish{Topic: "t", Messages: append(deployed("y", 1), deployed("x", 2)...)})
	}
	want(t, "ready", ready(), 6*group.SkipsMax)
	for range group.SkipsMax {
		l.do(&proto.Publish{Topic: "t", Messages: deployed("y", 1)})
	}
	want(t, "ready before another's messages", ready(), 6*group.SkipsMax)
}

// TestDeploymentLeavesNoBacklog: a group that is read by deployment alone is behind with nothing once it has acknowledged everything.
func TestDeploymentLeavesNoBacklog(t *testing.T) {
	for _, excluded := range []string{"", "x"} { // by receives without a deployment
		l := openTest(t, Options{})
		defer l.close()
		l.do(&proto.Level{Level: feature.Level2})
		s := &proto.GroupSettings{}
		if excluded != "" {
			s.ExcludeDeployments = []string{excluded}
		}
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: s})
		const n = 2*group.SkipsMax + 100
		for range n {
			l.do(&proto.Publish{Topic: "t", Messages: deployed("x", 1)})
		}
		for given := 0; given < n; {
			c := &proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge}
			for _, d := range l.do(&proto.Receive{Topic: "t", Group: "g", Max: 100, Visibility: time.Hour, Deployment: "x"}).Deliveries {
				c.Receipts = append(c.Receipts, d.Receipt)
			}
			if len(c.Receipts) == 0 {
				t.Fatalf("%d messages were given of %d", given, n)
			}
			given += len(c.Receipts)
			l.do(c)
			want(t, "ready of all groups", l.e.Totals().Ready, uint64(n-given))
		}
		a, err := l.e.Query(proto.Query{Kind: proto.QueryGroup, Topic: "t", Group: "g", Max: 1})
		if err != nil {
			t.Fatal(err)
		}
		want(t, "ready", a.Groups[0].Ready, 0)
		want(t, "oldest", l.e.Totals().OldestAt, 0)
	}
}

// TestDeploymentDeleted: XDELEX and XACKDEL with ACKED ask the cursor of a message's deployment too, and answer the same
// whether what was spent has been folded or not, as on a node that crashed in between.
func TestDeploymentDeleted(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.apply(&proto.Publish{Topic: "t", Messages: deployed("x", 3)},
		&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: &proto.GroupSettings{MaxDeliveries: 1}})
	ds := l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 2, Visibility: time.Minute, Deployment: "x"})[0].Deliveries
	if len(ds) != 2 {
		t.Fatalf("%+v", ds)
	}
	ask := func(i int, want int8) {
		t.Helper()
		r := l.apply(&proto.StreamDelete{Key: "t", IDs: []proto.StreamID{ds[i].Stream}, Refs: proto.Acked, Each: true})[0]
		if r.Code != errs.OK || len(r.Stream.Statuses) != 1 || r.Stream.Statuses[0] != want {
			t.Errorf("message %d: %v, %+v, want status %d", i, r.Code, r.Stream, want)
		}
	}
	ask(0, proto.StatusKept)
	l.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Deployment: "x", Receipts: []proto.Receipt{ds[0].Receipt}})
	ask(0, proto.StatusDeleted)
	l.pass(2 * time.Minute) // the other one is spent
	l.apply(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Deployment: "x"})
	ask(1, proto.StatusDeleted)
}

// TestDeploymentBehind (decision 23): a receive for a deployment finds its message behind many of another deployment, ten million in
// a campaign, at once: it would give up after SkipsMax blocks if it looked at them. From then on it does what it does in an
// empty topic.
func TestDeploymentBehind(t *testing.T) {
	if apply.Invariants {
		t.Skip("checking the invariants allocates for every cached block")
	}
	before := 200_000
	if campaign() {
		before = 10_000_000
	}
	receive := &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Deployment: "y"}
	measure := func(before int) float64 {
		t.Helper()
		f := newFlood(t, limits.UnsettledPerGroupMax, Options{})
		x := deployed("x", 100)
		for range before / len(x) {
			f.apply(&proto.Publish{Topic: "t", Messages: x})
		}
		f.apply(&proto.Publish{Topic: "t", Messages: deployed("y", 1)},
			&proto.GroupSet{Topic: "t", Group: "passes over", Create: true, Settings: &proto.GroupSettings{ExcludeDeployments: []string{"x"}}})
		over := f.apply(&proto.Receive{Topic: "t", Group: "passes over", Max: 1, Visibility: time.Minute})[0]
		if found := len(over.Deliveries) == 1; found != (before == 0) {
			t.Errorf("behind %d messages, a receive that looks at them gives %+v", before, over)
		}
		// What the publishes have left to do in the background would count otherwise.
		if err := f.e.shard.Store.DB.Compact(t.Context(), []byte{0}, []byte{0xff}, false); err != nil {
			t.Fatal(err)
		}
		runtime.GC()
		since := time.Now()
		ds := f.apply(receive)[0].Deliveries
		first := time.Since(since)
		const rounds = 200 // no checkpoint comes between
		next := func() {
			if len(ds) != 1 {
				t.Fatalf("behind %d messages: %+v", before, ds)
			}
			f.apply(&proto.Settle{Topic: "t", Group: "g", Op: proto.Acknowledge, Deployment: "y", Receipts: []proto.Receipt{ds[0].Receipt}}, &proto.Publish{Topic: "t", Messages: deployed("y", 1)})
			ds = f.apply(receive)[0].Deliveries
		}
		since = time.Now()
		allocations := testing.AllocsPerRun(rounds, next)
		t.Logf("behind %d messages: the first receive takes %v, each round of publish, receive and acknowledge from then on %v and %v allocations", before, first, time.Since(since)/rounds, allocations)
		return allocations
	}
	if empty, behind := measure(0), measure(before); behind > 2*empty { // the store allocates beside, now and then
		t.Errorf("%v allocations in an empty topic, %v behind %d messages", empty, behind, before)
	}
}

// TestLeftBehindOfMany: a receive that takes what was left behind of many excluded deployments looks at each of them once, not for each message,
// and gives the messages in their order.
func TestLeftBehindOfMany(t *testing.T) {
	const per = 50
	measure := func(deployments int) uint64 {
		l := openTest(t, Options{})
		defer l.close()
		s := &proto.GroupSettings{}
		for i := range deployments {
			s.ExcludeDeployments = append(s.ExcludeDeployments, fmt.Sprint("dpl", i))
		}
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Create: true, Settings: s})
		for i := range per * max(1, deployments/per) {
			l.do(&proto.Publish{Topic: "t", Messages: deployed(fmt.Sprint("dpl", i%deployments), 1)})
		}
		l.do(&proto.Publish{Topic: "t", Messages: messages(0, "plain")})
		want(t, "given while they are excluded", len(l.do(&proto.Receive{Topic: "t", Group: "g", Max: per, Visibility: time.Hour}).Deliveries), 1)
		l.do(&proto.GroupSet{Topic: "t", Group: "g", Settings: &proto.GroupSettings{}})
		var ds []proto.Delivery
		n := allocated(func() {
			ds = l.apply(&proto.Receive{Topic: "t", Group: "g", Max: per, Visibility: time.Hour})[0].Deliveries
		})
		for i := range ds {
			want(t, "offset", ds[i].Receipt.Offset, uint64(i))
		}
		want(t, "given", len(ds), per)
		return n
	}
	few, many := measure(2), measure(400)
	t.Logf("%d bytes allocated for 2 deployments, %d for 400", few, many)
	if many > 20*few {
		t.Errorf("%d bytes were allocated for 2 deployments, %d for 400", few, many)
	}
}

// TestManyDeploymentsWait: receives of more deployments than a group keeps cursors of wait, and ask again only when there is something for
// them, whatever is in flight.
func TestManyDeploymentsWait(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	l.do(&proto.Publish{Topic: "t", Messages: deployed("dpl0", 1)})
	rc := l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Hour}).Deliveries[0].Receipt
	var waits []*proto.Receive
	for i := range 100 {
		waits = append(waits, &proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Park: true, Deployment: fmt.Sprint("dpl", i)})
		want(t, "parked", l.do(waits[i]).Parked, true)
	}
	l.do(&proto.Publish{Topic: "t", Messages: deployed("other", 1)})
	want(t, "woken by another's message", len(l.fx.Deliverable), 0)
	for i, c := range waits {
		if parked, err := l.e.Park(c, l.now, nil); !parked || err != nil {
			t.Fatalf("deployment %d: parked %v, %v", i, parked, err)
		}
	}
	l.do(&proto.Settle{Topic: "t", Group: "g", Op: proto.Release, Receipts: []proto.Receipt{rc}})
	want(t, "woken by their own", fmt.Sprint(l.fx.Deliverable), fmt.Sprint([]proto.GroupRef{{Topic: "t", Group: "g", Deployment: "dpl0"}}))
	want(t, "given", len(l.do(waits[0]).Deliveries), 1)
}

// TestWaitsAreForgotten: a group does not look for messages of deployments that nobody waits for any more.
func TestWaitsAreForgotten(t *testing.T) {
	l := openTest(t, Options{})
	defer l.close()
	waits := map[proto.GroupRef]bool{}
	l.fx.Waits = func(ref proto.GroupRef) bool { return waits[ref] }
	park := func(deployment string) {
		want(t, "parked", l.do(&proto.Receive{Topic: "t", Group: "g", Max: 1, Visibility: time.Minute, Park: true, Deployment: deployment}).Parked, true)
	}
	park("first")
	waits[proto.GroupRef{Topic: "t", Group: "g", Deployment: "first"}] = true
	for i := range 50 {
		park(fmt.Sprint("dpl", i))
	}
	if n := len(group.Of(l.e.shard.Topics.ByName["t"]).ByName["g"].Polls.Waits); n > group.WaitsKept+1 {
		t.Errorf("%d deployments are looked for", n)
	}
	waits[proto.GroupRef{Topic: "t", Group: "g", Deployment: "dpl49"}] = true
	for _, d := range []string{"first", "dpl49"} {
		l.do(&proto.Publish{Topic: "t", Messages: []proto.NewMessage{{Deployment: d, Retention: time.Hour, Body: []byte("m")}}})
		want(t, "woken", slices.Contains(l.fx.Deliverable, proto.GroupRef{Topic: "t", Group: "g", Deployment: d}), true)
	}
}
