//go:build !portable

package e2e

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/history"
	"tercet.dev/tercet/test/workload"
)

// routeSteps are the steps that a route change logs before its old cells drain. The last step, "dropped", follows that.
var routeSteps = []string{"prepared", "announced", "fenced", "opened", "sealed"}

// faultTargets are what a fault can hit: the first cell's node that runs the route change, and another cell that the change involves.
type faultTargets struct {
	coordinator, otherLeader *harness.Node
	first, other             []*harness.Node
}

// A cellFault kills nodes or partitions the network.
type cellFault struct {
	name string
	kill func(at faultTargets) []*harness.Node
	cut  func(at faultTargets, a, b *harness.Node) bool
}

var cellFaults = []cellFault{
	{name: "kill coordinator", kill: func(at faultTargets) []*harness.Node { return []*harness.Node{at.coordinator} }},
	{name: "kill other leader", kill: func(at faultTargets) []*harness.Node { return []*harness.Node{at.otherLeader} }},
	{name: "kill first cell", kill: func(at faultTargets) []*harness.Node { return at.first }},
	{name: "kill other cell", kill: func(at faultTargets) []*harness.Node { return at.other }},
	// The deposed coordinator still reaches the other cells, beside its successor.
	{name: "partition coordinator", cut: func(at faultTargets, a, b *harness.Node) bool {
		return a == at.coordinator && slices.Contains(at.first, b)
	}},
	{name: "partition other leader", cut: func(at faultTargets, a, b *harness.Node) bool {
		return a == at.otherLeader && slices.Contains(at.other, b)
	}},
	{name: "partition first cell", cut: func(at faultTargets, a, b *harness.Node) bool {
		return slices.Contains(at.first, a) && !slices.Contains(at.first, b)
	}},
	{name: "partition other cell", cut: func(at faultTargets, a, b *harness.Node) bool {
		return slices.Contains(at.other, a) && !slices.Contains(at.other, b)
	}},
}

// TestCellFaults checks histories while an installation grows from one cell to three and shrinks to two, with a fault at each step of a
// route change. An ordinary run draws six different faults. A campaign runs every fault at every step.
func TestCellFaults(t *testing.T) {
	testenv.Integration(t)
	if !harness.Campaign() {
		seed := harness.Seed(t)
		var faults []cellFault
		for _, i := range harness.Rand(seed, "faults").Perm(len(cellFaults)) {
			faults = append(faults, cellFaults[i])
		}
		growAndShrink(t, seed, faults)
		return
	}
	for _, f := range cellFaults {
		t.Run(f.name, func(t *testing.T) {
			growAndShrink(t, harness.Seed(t), slices.Repeat([]cellFault{f}, len(routeSteps)+1))
		})
	}
}

// cellRun is one run of TestCellFaults.
type cellRun struct {
	*installation
	t   *testing.T
	rng *rand.Rand
	net *harness.Network
	// main is the traffic of the topic whose route changes most, and all is every running traffic.
	main *traffic
	all  []*traffic
}

func growAndShrink(t *testing.T, seed uint64, faults []cellFault) {
	r := &cellRun{t: t, rng: harness.Rand(seed, "run"), net: harness.NewNetwork(t)}
	var clusters []*harness.Cluster
	for i := range 3 {
		clusters = append(clusters, r.net.NewCluster(fmt.Sprint("c", i), harness.Options{Args: []string{"--virtual-clock"}}))
	}
	r.installation = &installation{t, clusters[:1:1]}
	for _, n := range nodesOf(clusters...) {
		r.net.Start(n)
	}
	for _, c := range clusters {
		c.WaitInSync(c.Zones()...)
	}
	start := func(nodes []*harness.Node, o workload.Options, keyed bool) *traffic {
		o.Seed = seed
		r.all = append(r.all, startTraffic(t, nodes, o, keyed))
		return r.all[len(r.all)-1]
	}

	// Grow. The topic "early" is older than the second cell, and its clients know only the first.
	start(clusters[0].Nodes, workload.Options{Topic: "early", Groups: []string{"g"}, Publishers: 1, Consumers: 1}, false).WaitPublished(10)
	r.add(clusters[1:]...)
	r.call(http.MethodPatch, "/v1/cells", map[string]any{"enabled": false}, nil)
	r.call(http.MethodPost, "/v1/topics/early/spread", nil, nil)
	nodes := nodesOf(clusters...)
	r.main = start(nodes, workload.Options{Topic: "main", Groups: []string{"g1", "g2"}}, true)
	// The topic "brief" keeps no acknowledged messages, so a cell that it leaves is dropped from its route within seconds.
	r.call(http.MethodPut, "/v1/topics/brief", map[string]any{"dropAcknowledged": true}, nil)
	r.call(http.MethodPut, "/v1/topics/brief/groups/g", struct{}{}, nil)
	r.call(http.MethodPost, "/v1/topics/brief/move", map[string]int{"cell": 1}, nil)
	brief := start(nodes[3:6], workload.Options{Topic: "brief", Groups: []string{"g"}, Publishers: 2}, false)

	steps := slices.Clone(routeSteps)
	r.rng.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	r.changeMain(steps[0], faults[0], routeChange{"/v1/topics/main/spread", nil, []int{0, 1, 2}, 1 + r.rng.IntN(2)})
	r.changeMain(steps[1], faults[1], routeChange{"/v1/topics/main/move", map[string]int{"cell": 1}, []int{1}, 1 + r.rng.IntN(2)})
	r.changeMain(steps[2], faults[2], routeChange{"/v1/topics/main/move", map[string]int{"cell": 2}, []int{2}, 1 + r.rng.IntN(2)})
	r.changeMain(steps[3], faults[3], routeChange{"/v1/topics/main/spread", nil, []int{0, 1, 2}, 1 + r.rng.IntN(2)})
	r.withoutCell(0)
	if other := 1 + r.rng.IntN(2); harness.Campaign() {
		r.withoutCell(other)
	}
	brief.WaitPublished(10)
	r.change("brief", "dropped", faults[5], routeChange{"/v1/topics/brief/move", map[string]int{"cell": 0}, []int{0}, 1})

	// Shrink.
	r.changeMain(steps[4], faults[4], routeChange{"/v1/cells/2/drain", nil, []int{0, 1}, 2})
	r.awaitOpen("early", routeChange{"/v1/cells/2/drain", nil, []int{0, 1}, 2})
	harness.Until(t, 5*time.Second, "the refusal to remove a cell that holds messages", func() error {
		if a := r.main.clients[1].Do(t.Context(), http.MethodPost, "/v1/cells/2/remove", nil, nil); a.Status != http.StatusPreconditionFailed {
			return errors.New(a.String())
		}
		return nil
	})
	var finished sync.WaitGroup
	for _, tr := range r.all {
		if tr != r.main {
			finished.Go(func() { tr.finish() })
		}
	}
	delivered, report := r.main.finish()
	finished.Wait()
	valid(t, report, 400)
	r.replay(delivered)
	if t.Failed() {
		return
	}

	// The clock jumps between two histories, because a history measures leases in real time. All messages and keys expire, and then
	// the dead letters of the group that replayed them.
	r.call(http.MethodPost, "/v1/clock/advance", map[string]int{"seconds": 9 * 24 * 3600, "waitSeconds": 0}, nil)
	last := start(nodesOf(clusters[:2]...), workload.Options{Topic: "main", Groups: []string{"g1", "g2"}}, true)
	last.WaitPublished(20)
	r.call(http.MethodPost, "/v1/cells/2/remove", nil, nil)
	r.cells = clusters[:2]
	r.awaitUp()
	for _, n := range clusters[2].Nodes {
		r.net.Kill(n)
	}
	last.WaitPublished(50)
	last.finish()
	if route := r.route("main"); !slices.Equal(route.Open, []int{0, 1}) || len(route.Draining) > 0 {
		t.Errorf("after the removal the route is %+v", route)
	}
	for _, c := range r.cells {
		c.EqualHashes()
	}
}

// routeChange is a request that changes a route, the cells that are open afterwards, and the cell that a fault takes as the other one.
type routeChange struct {
	path  string
	body  any
	open  []int
	other int
}

// change requests a route change, injects the fault when the coordinator has logged the step, heals it and completes the change.
func (r *cellRun) change(topic, step string, f cellFault, c routeChange) {
	r.t.Helper()
	at := faultTargets{otherLeader: r.cells[c.other].Leader(), first: r.cells[0].Nodes, other: r.cells[c.other].Nodes}
	nodes := nodesOf(r.cells...)
	via := nodes[r.rng.IntN(len(nodes))]
	var request sync.WaitGroup
	defer request.Wait()
	var reached atomic.Bool
	defer reached.Store(true)
	at.coordinator = stopAtLogLine(r.t, at.first, []string{"topic=" + topic, "step=" + step}, func() {
		request.Go(func() {
			// A change is refused while one of its cells elects a leader, which a busy machine can cause at any time.
			for ; !reached.Load(); time.Sleep(500 * time.Millisecond) {
				err := callNode(r.t.Context(), via, http.MethodPost, c.path, c.body, nil)
				if err == nil {
					return
				}
				r.t.Logf("through %s: %v", via.ID, err)
			}
		})
	})
	reached.Store(true)
	r.t.Logf("%v: %s at step %s of %s %v (coordinator %s, other leader %s)", r.main.Recorder.Now(), f.name, step, c.path, c.open, at.coordinator.ID, at.otherLeader.ID)
	var victims []*harness.Node
	if f.kill != nil {
		victims = f.kill(at)
	} else {
		r.net.Partition(func(a, b *harness.Node) bool { return f.cut(at, a, b) })
	}
	r.outage(victims, func() {
		at.coordinator.Resume()
		// Long enough for an election. A campaign also outlasts the timeouts of links between nodes.
		r.main.Run(1500*time.Millisecond + time.Duration(r.rng.Int64N(int64(harness.Scale(500*time.Millisecond, 4*time.Second)))))
	})
	r.awaitOpen(topic, c)
}

// outage kills the victims and calls during. Then it restarts them, heals the network and waits until the installation has recovered.
func (r *cellRun) outage(victims []*harness.Node, during func()) {
	r.t.Helper()
	var from []history.Moment
	for _, tr := range r.all {
		from = append(from, tr.Recorder.Now())
	}
	for _, n := range victims {
		r.net.Kill(n)
	}
	during()
	r.t.Logf("%v: heal", r.main.Recorder.Now())
	r.net.Partition(nil)
	for _, n := range victims {
		r.net.Start(n)
	}
	for _, c := range r.cells {
		c.WaitInSync(c.Zones()...)
	}
	r.awaitUp()
	r.t.Logf("%v: recovered", r.main.Recorder.Now())
	for i, tr := range r.all {
		tr.excuseLostLeases(from[i])
	}
}

// awaitOpen waits for the outcome of a change, and requests it again if the fault made it roll back.
func (r *cellRun) awaitOpen(topic string, c routeChange) {
	r.t.Helper()
	harness.Until(r.t, 10*time.Second, fmt.Sprintf("%s to be open in cells %v", topic, c.open), func() error {
		route := r.route(topic)
		switch {
		case route.Changing:
			return fmt.Errorf("%+v", route)
		case slices.Equal(route.Open, c.open):
			return nil
		}
		return errors.Join(fmt.Errorf("%+v", route), callNode(r.t.Context(), r.cells[0].Nodes[0], http.MethodPost, c.path, c.body, nil))
	})
}

// changeMain changes the main topic's route, and afterwards uses receipts and idempotency keys from before the change.
func (r *cellRun) changeMain(step string, f cellFault, c routeChange) {
	r.t.Helper()
	ctx, clients := r.t.Context(), r.main.clients
	keys := r.main.newestKeys(12)
	var held []harness.Delivery
	for _, cl := range clients[:2] {
		harness.Until(r.t, 10*time.Second, "a message to hold", func() error {
			ds, a := cl.Receive(ctx, harness.Receive{Topic: "main", Group: "holder", Max: 1, Visibility: lease, Wait: time.Second})
			held = append(held, ds...)
			if len(ds) == 0 {
				return errors.New(a.String())
			}
			return nil
		})
	}

	r.change("main", step, f, c)

	for node, batch := range [][]int{keys[:1], keys[1:2], keys[2:]} {
		r.succeed("repeated idempotency keys", func() harness.Answer { return r.main.sendKeys(node, batch...) })
	}
	for i, d := range held {
		r.succeed("the extension of an old lease", func() harness.Answer { return clients[i+1].Extend(ctx, "main", "holder", d.Receipt, lease) })
		if a := clients[i+2].Ack(ctx, "main", "holder", d.Receipt); rejected(a) {
			r.t.Errorf("acknowledging %s with a receipt from before the change: %v", d.ID, a)
		}
	}
}

// rejected reports whether a client would not retry the request.
func rejected(a harness.Answer) bool {
	return a.Status/100 == 4 && a.Status != http.StatusTooManyRequests
}

// succeed repeats a request until it succeeds. A rejection fails the test.
func (r *cellRun) succeed(what string, request func() harness.Answer) {
	r.t.Helper()
	harness.Until(r.t, 10*time.Second, what, func() error {
		a := request()
		if rejected(a) {
			r.t.Fatalf("%s: %v", what, a)
		}
		if a.Outcome != harness.OK {
			return errors.New(a.String())
		}
		return nil
	})
}

// withoutCell kills a whole cell. Every other node must still take publishes without a key to the spread topic, and deliver.
func (r *cellRun) withoutCell(cell int) {
	r.t.Helper()
	r.t.Logf("%v: cell %d is down", r.main.Recorder.Now(), cell)
	r.outage(r.cells[cell].Nodes, func() {
		for i, n := range r.main.nodes {
			if !n.Alive() {
				continue
			}
			r.succeed("a publish through "+n.ID, func() harness.Answer { return r.main.send(i, "keyless", nil) })
			harness.Until(r.t, 10*time.Second, "a delivery through "+n.ID, func() error {
				ds, a := r.main.clients[i].Receive(r.t.Context(), harness.Receive{Topic: "main", Group: "holder", Max: 1, Visibility: lease})
				if len(ds) == 0 {
					return errors.New(a.String())
				}
				return nil
			})
		}
	})
}

// replay checks that a new group gets exactly the messages that the main topic's groups got.
func (r *cellRun) replay(want map[string]string) {
	r.t.Helper()
	got := map[string]string{}
	c := apiOf(r.t, "", r.cells[1].Nodes...)
	for {
		response, err := c.Receive(r.t.Context(), "main", "replay", api.ReceiveOptions{Max: 100, Visibility: lease})
		if err != nil {
			r.t.Fatal(err)
		}
		ds, err := response.All()
		if err != nil {
			r.t.Fatal(err)
		}
		if len(ds) == 0 {
			break
		}
		for _, d := range ds {
			if got[d.ID] != "" {
				r.t.Errorf("the new group got %s twice", d.ID)
			}
			got[d.ID], _ = workload.KeyOf(d.Body)
		}
	}
	if !maps.Equal(got, want) {
		r.t.Errorf("a new group got other messages than the old ones: %d and %d", len(got), len(want))
	}
}
