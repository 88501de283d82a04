//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// spread creates a topic in all cells, with the group g.
func (n node) spread(topic string, maxDeliveries int) {
	n.in.t.Helper()
	n.ok("PUT /v1/topics/"+topic+"/groups/g", fmt.Sprintf(`{"settings":{"maxDeliveries":%d}}`, maxDeliveries))
	n.ok("POST /v1/topics/"+topic+"/spread", "")
}

func (n node) poll(topic, seconds string) response {
	return n.do("POST /api/v3/topic/"+topic+"/consumer/g", "", "Accept", "multipart/mixed", wire.HeaderWait, seconds)
}

func TestLastDeliveryAcrossACutHasAnUnknownOutcome(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	for topic, maxDeliveries := range map[string]int{"short": 1, "long": 1, "both": 1, "unlimited": 0} {
		root.spread(topic, maxDeliveries)
	}
	var polls sync.WaitGroup
	defer polls.Wait()
	expect := func(topic, seconds string, status int, code string) {
		polls.Go(func() {
			if r := root.poll(topic, seconds); r.status != status || parse[wire.Error](r).Code != code {
				t.Errorf("%s: %d %s, want %d %s", topic, r.status, r.body, status, code)
			}
		})
	}
	expect("long", "20", http.StatusInternalServerError, "outcome_unknown")
	expect("both", "20", http.StatusInternalServerError, "outcome_unknown")
	expect("unlimited", "20", http.StatusOK, "")
	in.until("the polls to wait in the other cell", func() error {
		return differs(strings.Contains(other.ok("GET /metrics", "").body, "\ntercet_receives_parked 3\n"), true)
	})
	other.publish("short", "far")
	// The other cell gets requests, and its replies are lost.
	defer in.Delay(other.Node, root.Node, harness.AllConnections, time.Hour)()
	polls.Go(func() {
		// If this node has noticed the cut by now, it does not ask the other cell.
		if r := root.poll("short", "0"); parse[wire.Error](r).Code != "outcome_unknown" && other.receive("short", "g").status != http.StatusOK {
			t.Errorf("short: %d, and the message is leased", r.status)
		}
	})
	for _, topic := range []string{"long", "both", "unlimited"} {
		other.publish(topic, "far")
	}
	root.publish("both", "near")
	root.publish("unlimited", "near")
	polls.Wait()
	equal(t, "the message of the abandoned receive", root.consume("both", "g"), "near")
}

func TestPollsInSeveralCellsDeliverEachLastDelivery(t *testing.T) {
	in := start(t, 1, 1)
	in.at(0).spread("t", 1)
	const messages = 200
	var delivered atomic.Int64
	var polls sync.WaitGroup
	for i := range 4 {
		polls.Go(func() {
			for delivered.Load() < messages && !t.Failed() {
				if r := in.at(i%2).poll("t", "1"); r.status == http.StatusOK {
					delivered.Add(1)
				} else if r.status != http.StatusNoContent {
					t.Error(r.status, r.body)
				}
			}
		})
	}
	defer polls.Wait()
	pace := time.NewTicker(10 * time.Millisecond) // so that polls wait in both cells
	for i := range messages {
		<-pace.C
		in.at(i/3%2).publish("t", "x")
	}
	in.until("all deliveries", func() error { return differs(delivered.Load(), messages) })
}

func TestDoctorNamesACutLink(t *testing.T) {
	in := start(t, 1, 1, 1)
	in.cut(1, 2)
	in.at(1).awaitUp(2)
	in.at(2).awaitUp(2)
	out, err := in.at(0).run("", "doctor")
	contains(t, out, "cell 1 runs, but cell 2 cannot reach it")
	contains(t, out, "cell 2 runs, but cell 1 cannot reach it")
	equal(t, "doctor fails", err != nil, true)
}

func TestSubscriptionsCoverTheTopicsOfACellThatIsDown(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	root.ok("PUT /v1/topics/t/groups/g", "{}")
	root.move("t", 1)
	root.awaitDrained("t")
	other.publish("t", "old", "Vqs-Deployment-Id", "d1")
	root.ok("PUT /v1/topics/t/groups/timely", `{"start":{"at":"end"}}`) // which reads the cell's position
	in.Kill(other.Node)
	root.awaitUp(1)
	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()
	root.ok("POST /v1/subscriptions", `{"topic":"t*","consumerGroup":"pushed","deploymentId":"d1","start":"end","url":"`+endpoint.URL+`"}`)
	root.refuses("cell_unavailable", "GET /v1/deployments/d1/drain", "")
	in.Start(other.Node)
	in.awaitAll()
	other.publish("t", "new", "Vqs-Deployment-Id", "d1")
	equal(t, "depth of a group that started at the end", root.group("t", "pushed").Depth, 1)
}

func TestCutOffNodeAssumesNothingOfAnUnknownCell(t *testing.T) {
	in := start(t, 1, 1)
	root, stale := in.at(0), in.at(1)
	in.cells = append(in.cells, in.newCluster(2, 1))
	in.Start(in.at(2).Node)
	in.cells[2].WaitInSync(in.cells[2].Zones()...)
	in.cut(1, 0, 2)
	root.awaitUp(1)
	root.cli("", "cell add "+in.at(2).URL())
	root.awaitUp(2)
	root.ok("PUT /v1/topics/t", "{}")
	root.move("t", 2)
	root.publish("t", "x")
	near, far := root.NewClient(), stale.NewClient()
	defer near.Close()
	defer far.Close()
	ds, _ := near.Receive(t.Context(), harness.Receive{Topic: "t", Group: "g", Visibility: time.Minute})
	equal(t, "deliveries", len(ds), 1)
	equal(t, "acknowledgement", far.Ack(t.Context(), "t", "g", ds[0].Receipt).Status, http.StatusServiceUnavailable)
	contains(t, stale.cli("", "cluster finalize -o json"), parse[wire.Cluster](in.at(2).ok("GET /v1/cluster", "")).ClusterID)
}

func TestOrderedGroupTakesSubscriptionsWhileItsCellsAreDown(t *testing.T) {
	in := start(t, 1, 1, 1)
	root := in.at(0)
	endpoint := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer endpoint.Close()
	ordered := func(group, deployment string) string {
		return `{"topic":"t*","ordered":true,"consumerGroup":"` + group + `","deploymentId":"` + deployment + `","url":"` + endpoint.URL + `"}`
	}
	root.ok("PUT /v1/topics/t", "{}")
	root.move("t", 1)
	root.awaitDrained("t")
	root.publish("t", "keyed", wire.HeaderKey, "k")
	root.move("t", 2)
	root.ok("PUT /v1/topics/t/groups/own", `{"start":{"at":"end"},"settings":{"ordered":true}}`)
	root.ok("PUT /v1/topics/t/groups/pushed", `{"start":{"at":"end"}}`)
	root.ok("POST /v1/subscriptions", ordered("pushed", "d1"))
	root.refuses("precondition", "POST /v1/subscriptions", ordered("new", "d2"))
	in.Kill(in.at(1).Node)
	in.Kill(in.at(2).Node)
	root.awaitUp(1)
	root.ok("POST /v1/subscriptions", ordered("own", "d2"))
	root.ok("POST /v1/subscriptions", ordered("pushed", "d2"))
	root.refuses("cell_unavailable", "POST /v1/subscriptions", ordered("new", "d2"))
}
