package swarm

import (
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// busyTopics have no steps of their own, so no setting or subscription keeps their receives from returning a message.
var busyTopics = []string{"busy0", "busy1", "busy2", "busy3", "busy4", "busy5", "busy6", "busy7", "busy8"}

// rotateLeader changes the leader many times while the applications consume on both ports. Other actions change it
// once, and seldom while it has a receive to answer.
func (w *world) rotateLeader(x args) {
	w.heal(nil)
	w.disturbed.Store(true)
	var done atomic.Bool
	var operator sync.WaitGroup
	defer operator.Wait()
	operator.Go(func() {
		defer done.Store(true)
		for i := 0; i < x.int("count") && !halted.Load(); i++ {
			time.Sleep(200 * time.Millisecond) // the length of a term
			w.call(choose(w.cells[0].nodes, i).client, "POST /v1/cluster/transfer", object{})
		}
	})
	w.eachApp(func(a *app) {
		busy := slices.Index(busyTopics, a.topic)
		for turn := 0; !done.Load() && (busy >= 0 || turn < 2); turn++ {
			a.via = max(busy, 0) + turn
			a.publish(nil)
			for _, then := range []string{"release", "release", "ack"} {
				a.poll(args{"then": then, "count": fmt.Sprint(1 + turn%2)})
			}
			if g := a.group("b"); g.exists {
				a.readGroup(g, ">", 1)
			} else {
				a.poll(args{"group": g.name, "then": "ack"})
			}
		}
	})
}
