package swarm

import (
	"fmt"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/workload"
)

func (w *world) advance(x args) {
	if w.load == nil { // which measures its leases in real time
		w.moveClock(max(1, x.int("seconds")))
	}
}

func (w *world) moveClock(by int) error {
	if w.isGateway() {
		time.Sleep(seconds(w.span(by)))
		return nil
	}
	wait := 0
	if by <= 200 {
		wait = 1 // for the pushes that fall due on the way
	}
	w.clock.begun.Add(int64(seconds(by)))
	// Time passes in both regions. A neighbour that stayed behind would relocate a message again after
	// its idempotency key has expired at home.
	for _, n := range []*node{w.neighbour(), w.reachable(0)} {
		if n == nil {
			continue
		}
		answer := w.call(n.client, "POST /v1/clock/advance", object{"seconds": by, "waitSeconds": wait})
		if answer.Outcome != harness.OK { // even a refusal may come after some of the steps
			w.disturbed.Store(true)
			return fmt.Errorf("advance the clock: %v", answer)
		}
	}
	w.clock.done.Add(int64(seconds(by)))
	w.clock.ended.Add(int64(seconds(by)))
	return nil
}

// startLoad runs competing consumers until the next heal, where test/history judges them.
func (w *world) startLoad(args) {
	if w.load != nil {
		return
	}
	w.heal(nil)
	w.load = workload.Start(w, w.cells[0].Cluster, workload.Options{
		Topic: fmt.Sprint("load", w.played), Seed: uint64(w.played), Groups: []string{"g"}, Publishers: 2, Pace: 100 * time.Millisecond,
	})
	w.load.WaitPublished(5)
	w.disturbed.Store(true)
}

// relocate waits until the neighbour has no deferred message, and redrives those that were refused.
func (w *world) relocate() {
	n := w.neighbour()
	if n == nil {
		return
	}
	const outbox = "/v1/topics/tercet:deferred:iad1/groups/relocation"
	w.awaitHealth(func() error {
		var g wire.Group
		decode(w.call(n.client, "GET "+outbox+"?rates=false", nil), &g)
		if g.Parked > 0 {
			w.call(n.client, "POST "+outbox+"/parked/redrive", object{"all": true})
		}
		if g.Depth > 0 {
			return fmt.Errorf("the neighbour still has %+v", g)
		}
		return nil
	})
}

func (w *world) transfer(x args) {
	w.disturbed.Store(true)
	w.cli(w.cell(x), "cluster transfer --timeout 0s "+w.victims(x)[0].ID)
}

func (w *world) scrub(x args) {
	w.call(choose(w.cell(x).nodes, 0).client, "POST /v1/cluster/scrub", nil)
}

// reload restarts nodes from a fresh checkpoint, which a scrub makes. Most other restarts in a short
// scenario replay the whole log.
func (w *world) reload(x args) {
	w.heal(nil)
	w.cli(w.cell(x), "cluster scrub")
	w.kill(x)
	w.heal(nil)
}

// upgrade restarts the next node with the binary under test, or finalizes if none is left.
func (w *world) upgrade(args) {
	for _, n := range w.cells[0].nodes {
		if n.Binary != harness.Binary(w) {
			w.stop(n, true)
			n.Binary = harness.Binary(w)
			w.start(n)
			return
		}
	}
	w.call(w.reachable(0).client, "POST /v1/cluster/finalize", nil)
}
