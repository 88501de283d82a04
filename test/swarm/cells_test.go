package swarm

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// outage takes a whole cell away from the others until the next heal.
func (w *world) outage(x args) {
	all := args{"cell": x["cell"], "node": "all", "free": "20"}
	switch x["by"] {
	case "partition":
		w.partition(all)
	case "fill":
		w.fill(all)
	default:
		w.kill(all)
		w.cell(x).out.Store(true)
	}
}

// mayServe reports whether any cell of a list may serve before the next heal. If none of a change's
// pending cells does, the change must be in force at once.
func (w *world) mayServe(list string) bool {
	for id, c := range w.cells {
		if strings.Contains(list, fmt.Sprint(id)) && !c.out.Load() {
			return true
		}
	}
	return false
}

// idleTime is how long cells may take to learn that a group has finished. No response shows that.
const idleTime = 4 * time.Second

// isolate checks that one cell's outage does not stop a topic whose consumers have finished.
func (w *world) isolate(x args) {
	if len(w.cells) < 3 || w.steered {
		return
	}
	w.heal(nil)
	topic, other := fmt.Sprint("isolated", w.played), (x.int("cell")+1)%len(w.cells)
	w.awaitHealth(func() error {
		answer := w.call(w.reachable(0).client, "PUT /v1/topics/"+topic+"/groups/g",
			object{"settings": object{"maxConcurrency": x.int("maxConcurrency")}})
		if answer.Outcome != harness.OK {
			return fmt.Errorf("create a group: %v", answer)
		}
		err := w.roundTrip(w.cells[0], topic)
		answer = w.call(w.reachable(0).client, "GET /v1/topics/"+topic+"/groups/g?rates=false", nil)
		if g := new(wire.Group); !decode(answer, g) || g.Depth > 0 {
			return fmt.Errorf("the group has not finished: %v", answer)
		}
		return err
	})
	switch {
	case x["by"] == "fill" && x.int("maxConcurrency") == 0: // the topic must leave a full cell by itself
	case x.has("spread"):
		w.must(w.cells[0], "topic spread "+topic)
	default:
		w.must(w.cells[0], fmt.Sprint("topic move ", topic, " ", other))
	}
	if x.int("maxConcurrency") > 0 {
		time.Sleep(idleTime)
	}
	w.outage(x)
	w.expectService(w.cells[other], topic, healTime)
}

func (w *world) expectService(c *cell, topic string, limit time.Duration) {
	w.checks.add("isolation", 1)
	if err := poll(limit, func() error { return w.roundTrip(c, topic) }); err != nil {
		w.report("isolation", "", "%v", err)
	}
}

// roundTrip sends a message with the CLI, and acknowledges all that the topic has.
func (w *world) roundTrip(c *cell, topic string) error {
	if _, err := w.cli(c, "send --timeout 2s "+topic+" x"); err != nil {
		return err
	}
	client := choose(c.nodes, 0).client
	for acknowledged := false; ; acknowledged = true {
		got, answer := client.Receive(w.Context(), harness.Receive{Topic: topic, Group: "g", Visibility: stallTime})
		if len(got) > 0 {
			answer = client.Ack(w.Context(), topic, "g", got[0].Receipt)
		}
		if answer.Outcome != harness.OK || len(got) == 0 && !acknowledged {
			return fmt.Errorf("consume %s: %v", topic, answer)
		}
		if len(got) == 0 {
			return nil
		}
	}
}

// balancer lowers the threshold of log throughput to what a scenario reaches.
func (w *world) balancer(x args) {
	w.rerouted, w.steered = true, true
	w.call(w.reachable(0).client, "PATCH /v1/cells", object{"logBytesPerSecond": x.int("log"), "windowSeconds": 1})
}

func (w *world) drain(x args) {
	w.rerouted, w.steered = true, true
	w.call(w.reachable(0).client, fmt.Sprintf("POST /v1/cells/%d/%s", x.int("cell"), cmp.Or(x["do"], "drain")), nil)
}

func (a *app) pin(x args) { a.call("POST "+a.path()+"/"+cmp.Or(x["do"], "pin"), nil) }

// route changes the topic's route once or several times. With under, a group has that limit and
// unacknowledged messages throughout.
func (a *app) route(x args) {
	if x.has("once") {
		a.publish(x)
	}
	if name, value, ok := strings.Cut(x["under"], ":"); ok {
		work := func() {
			a.publish(args{"count": "2"})
			a.poll(args{"group": "c", "count": "10"})
		}
		a.configureGroup(args{"group": "c", name: value})
		work()
		defer work()
	}
	for to := range strings.SplitSeq(x["to"], ",") {
		a.routes[to] = true
		if to == "all" {
			a.call("POST "+a.path()+"/spread", nil)
		} else {
			a.call("POST "+a.path()+"/move", object{"cell": args{"to": to}.int("to")})
		}
		a.republish()
	}
}

// streamTime is how long a topic stays in the first cell after an XREAD, less a margin.
const streamTime = 5 * 24 * time.Hour

func (a *app) xread(args) {
	began := a.clock.now()
	if entries, _ := a.readStream(); entries && !a.unanswered && !a.lagging {
		a.streamed = &began
	}
}

func (a *app) readStream() (entries, ok bool) {
	a.withValkey(func(s session) {
		reply, o := s.do("", []string{"XREAD", "COUNT", "1", "STREAMS", a.topic, "0"})
		if ok = o == harness.OK; ok {
			entries = len(a.checkEntries("XREAD", reply, false)) > 0
		}
	})
	return entries, ok
}

// auditStream checks that no change of route has cut off a consumer that uses XREAD.
func (a *app) auditStream() (rule string, err error) {
	if a.streamed != nil && a.clock.atMost(*a.streamed) < streamTime {
		if _, ok := a.readStream(); !ok {
			return "valkey-xread", errors.New("the topic can no longer be read as a stream")
		}
	}
	return "", nil
}
