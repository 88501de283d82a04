//go:build !portable

package e2e

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"tercet.dev/tercet/test/harness"
	"tercet.dev/tercet/test/history"
	"tercet.dev/tercet/test/workload"
)

// trafficDelay is the delay of delayed messages. It is shorter than the last receive of a workload waits.
const trafficDelay = 2 * time.Second

// traffic is a workload with further publishers, which send delayed messages and repeat idempotency keys. Their messages are in the
// workload's history too.
type traffic struct {
	*workload.Load
	t       *testing.T
	groups  []string
	nodes   []*harness.Node
	clients []*harness.Client
	stop    context.CancelFunc
	senders sync.WaitGroup

	mu       sync.Mutex
	attempts int
	keys     int
	// confirmed has the idempotency keys with a successful publish.
	confirmed map[int]bool
}

// startTraffic starts a workload through the nodes. If keyed is set, some publishes have idempotency keys.
func startTraffic(t *testing.T, nodes []*harness.Node, o workload.Options, keyed bool) *traffic {
	o.Pace, o.Timeout = 120*time.Millisecond, 3*time.Second
	ctx, stop := context.WithCancel(t.Context())
	tr := &traffic{t: t, groups: o.Groups, nodes: nodes, stop: stop, confirmed: map[int]bool{}}
	tr.Load = workload.Start(t, &harness.Cluster{TB: t, Nodes: nodes}, o)
	for _, n := range nodes {
		c := client(t, n)
		c.Timeout = o.Timeout
		tr.clients = append(tr.clients, c)
	}
	every := func(name string, pace time.Duration, send func(*rand.Rand)) {
		rng := harness.Rand(o.Seed, o.Topic+name)
		tr.senders.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(pace) {
				send(rng)
			}
		})
	}
	every("delayed", 200*time.Millisecond, func(rng *rand.Rand) {
		tr.send(rng.IntN(len(nodes)), "delayed", map[string]string{"Vqs-Delay-Seconds": fmt.Sprint(trafficDelay.Seconds())})
	})
	for i := 0; keyed && i < 4; i++ {
		every(fmt.Sprint("keyed", i), 60*time.Millisecond, func(rng *rand.Rand) {
			keys := []int{tr.pickKey(rng)}
			for rng.IntN(8) == 0 {
				keys = append(keys, tr.pickKey(rng))
			}
			tr.sendKeys(rng.IntN(len(nodes)), keys...)
		})
	}
	t.Cleanup(func() {
		stop()
		tr.senders.Wait()
	})
	return tr
}

// pickKey returns a new idempotency key, the newest one, whose first publish may still be under way, or any earlier one.
func (tr *traffic) pickKey(rng *rand.Rand) int {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	switch rng.IntN(3) {
	case 0:
		tr.keys++
	case 1:
		return rng.IntN(tr.keys + 1)
	}
	return tr.keys
}

// attempt begins the record of a publish. Its key in the history is kind, a slash and a unique number.
func (tr *traffic) attempt(node int, kind string) history.Publish {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.attempts++
	return history.Publish{Start: tr.Recorder.Now(), Key: fmt.Sprint(kind, "/", tr.attempts), Via: tr.nodes[node].ID}
}

// send publishes one message without an idempotency key.
func (tr *traffic) send(node int, kind string, header map[string]string) harness.Answer {
	rec := tr.attempt(node, kind)
	p := tr.clients[node].Publish(tr.t.Context(), tr.Topic, workload.Body(rec.Key, 100), header)
	rec.Outcome, rec.ID, rec.Zones, rec.What = p.Outcome, p.ID, p.Zones, p.String()
	tr.Recorder.Publish(rec)
	return p.Answer
}

// sendKeys publishes a message for each idempotency key, several as a batch. A response does not say whether a message was a duplicate,
// so the history gets a success as an unknown outcome, and finish checks that exactly one message of the key arrived.
func (tr *traffic) sendKeys(node int, keys ...int) harness.Answer {
	var recs []history.Publish
	var bodies [][]byte
	for _, key := range keys {
		rec := tr.attempt(node, fmt.Sprint("idempotent-", key))
		recs, bodies = append(recs, rec), append(bodies, workload.Body(rec.Key, 100))
	}
	header := func(i int) map[string]string {
		h := map[string]string{"Vqs-Idempotency-Key": fmt.Sprint("idempotent-", keys[i])}
		if keys[i]%4 == 0 {
			h["Tercet-Key"] = fmt.Sprint("key-", keys[i]%28)
		}
		return h
	}
	var results []harness.BatchResult
	var a harness.Answer
	if len(keys) == 1 {
		p := tr.clients[node].Publish(tr.t.Context(), tr.Topic, bodies[0], header(0))
		results, a = []harness.BatchResult{{MessageID: p.ID}}, p.Answer
	} else {
		results, a = tr.clients[node].BatchWith(tr.t.Context(), tr.Topic, bodies, header)
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	for i, rec := range recs {
		rec.Outcome, rec.What = harness.Unknown, a.String()
		if a.Outcome == harness.No {
			rec.Outcome = harness.No
		} else if a.Outcome == harness.OK && results[i].MessageID != "" {
			tr.confirmed[keys[i]] = true
		}
		tr.Recorder.Publish(rec)
	}
	return a
}

// newestKeys waits for n confirmed idempotency keys and returns the newest n.
func (tr *traffic) newestKeys(n int) (keys []int) {
	tr.t.Helper()
	harness.Until(tr.t, 10*time.Second, "confirmed idempotency keys", func() error {
		tr.mu.Lock()
		defer tr.mu.Unlock()
		keys = slices.Sorted(maps.Keys(tr.confirmed))
		if len(keys) < n {
			return errNotYet
		}
		return nil
	})
	return keys[len(keys)-n:]
}

// excuseLostLeases records that each consumer may have lost one reply since from. When a reply is lost between two cells, the client's
// receive can still succeed with the messages of a third, so the client cannot know why a delivery count was skipped.
func (tr *traffic) excuseLostLeases(from history.Moment) {
	for _, group := range slices.Repeat(tr.groups, 3) {
		tr.Recorder.Receive(history.Receive{Start: from, Group: group, Outcome: harness.Unknown, What: "fault"}, nil)
	}
}

// finish ends the traffic and checks its history, delays and idempotency keys. It returns the history's key of each delivered message ID.
func (tr *traffic) finish() (delivered map[string]string, r *history.Report) {
	tr.stop()
	tr.senders.Wait()
	h, r := tr.Finish()
	sent := map[string]history.Publish{}
	for _, p := range h.Publishes {
		sent[p.Key] = p
	}
	delivered = map[string]string{}
	stored := map[string]string{}
	delayed := 0
	for _, g := range h.Grants {
		_, again := delivered[g.ID]
		delivered[g.ID] = g.Key
		switch kind, _, _ := strings.Cut(g.Key, "/"); {
		case kind == "delayed":
			delayed++
			if waited := time.Duration(g.End - sent[g.Key].Start); waited < trafficDelay-history.Epsilon {
				tr.t.Errorf("%s: %s was delivered after %v of its delay of %v", tr.Topic, g.Key, waited, trafficDelay)
			}
		case strings.HasPrefix(kind, "idempotent-") && !again:
			if first, ok := stored[kind]; ok {
				tr.t.Errorf("%s: an idempotency key was stored twice, as %s at %v and as %s at %v", tr.Topic, first, sent[first].Interval, g.Key, sent[g.Key].Interval)
			}
			stored[kind] = g.Key
		}
	}
	for key := range tr.confirmed {
		if stored[fmt.Sprint("idempotent-", key)] == "" {
			tr.t.Errorf("%s: idempotency key %d was confirmed and no message of it was delivered", tr.Topic, key)
		}
	}
	if delayed == 0 {
		tr.t.Errorf("%s: no delayed message was delivered", tr.Topic)
	}
	tr.t.Logf("%s: %d deliveries of delayed messages, %d idempotency keys", tr.Topic, delayed, len(stored))
	return delivered, r
}
