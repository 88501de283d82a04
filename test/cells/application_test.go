//go:build integration

package cells

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/server/wire"
)

func TestApplicationFollowsItsTopicToAnotherCell(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	endpoint := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/dpl_2" {
			w.WriteHeader(http.StatusInternalServerError)
		} else {
			root.do("DELETE /api/v3"+r.Header.Get("ce-source")+"/lease/"+r.Header.Get("ce-vqsreceipthandle"), "")
		}
	}))
	defer endpoint.Close()
	deploy := func(deployment, group string) {
		other.cli(fmt.Sprintf("source: shop\nsubscriptions: [{topic: t, consumerGroup: %s, deploymentId: %s, url: '%s/%[2]s', "+
			"ordered: true, park: true, maxDeliveries: 1}]", group, deployment, endpoint.URL), "apply -f - --prune")
	}
	send := func(deployment string) {
		root.publish("t", "x", wire.HeaderKey, "k", wire.HeaderDeployment, deployment)
	}
	expect := func(group, counts string) {
		t.Helper()
		in.until("group "+group, func() error {
			g := root.group("t", group)
			return differs(fmt.Sprintf("%d ready, %d parked, %d acknowledged, %d lost", g.Ready, g.Parked, g.Acknowledged, g.Lost), counts)
		})
	}
	subscriptionsAfterAnHour := func() int {
		root.advance(1)
		other.advance(1)
		root.advance(0)
		return strings.Count(root.cli("", "subscription list"), "sub_")
	}
	deploy("dpl_1", "old")
	deploy("dpl_2", "new")
	equal(t, "subscriptions", subscriptionsAfterAnHour(), 1)
	root.move("t", 1)
	send("dpl_2")
	expect("new", "0 ready, 1 parked, 0 acknowledged, 0 lost")
	deploy("dpl_3", "new")
	send("dpl_1")
	send("dpl_3")
	expect("new", "0 ready, 1 parked, 1 acknowledged, 0 lost")
	expect("old", "1 ready, 0 parked, 0 acknowledged, 0 lost")
	contains(t, other.cli("", "subscription drain dpl_1"), "old")
	equal(t, "subscriptions with a dead letter", subscriptionsAfterAnHour(), 2)
	contains(t, other.cli("", "subscription hand-over dpl_2"), "1 redriven")
	expect("new", "0 ready, 0 parked, 2 acknowledged, 0 lost")
	equal(t, "subscriptions at the end", subscriptionsAfterAnHour(), 1)
	deploy("dpl_1", "old")
	expect("old", "0 ready, 0 parked, 1 acknowledged, 0 lost")
}

func TestMovedTopicWithoutAGroupCountsLosses(t *testing.T) {
	in := start(t, 1, 1)
	root, other := in.at(0), in.at(1)
	root.cli("", "topic create t")
	root.move("t", 1)
	root.do("POST /v1/applications", `{"source":"shop","deployments":[{"deploymentId":"dpl_1"}]}`)
	root.publish("t", "x", wire.HeaderDeployment, "dpl_1", "Vqs-Retention-Seconds", "600")
	in.until("the group that counts", func() error {
		other.advance(0)
		return differs(strings.Contains(root.cli("", "group list t"), inventory.UnroutedGroup), true)
	})
	other.advance(1)
	equal(t, "lost", root.group("t", inventory.UnroutedGroup).Lost, 1)
	root.cli("", "group create t g")
	equal(t, "listed beside a real group", strings.Contains(root.cli("", "group list t"), inventory.UnroutedGroup), false)
}

func TestPlanCountsInAnotherCellAndProceedsWithoutIt(t *testing.T) {
	in := start(t, 1, 1)
	root := in.at(0)
	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()
	manifest := "source: shop\nstrict: true\nsubscriptions:\n- topic: t\n  paused: true\n  url: " + endpoint.URL + "\n  consumerGroup: "
	root.cli(manifest+"old", "apply -f -")
	root.move("t", 1)
	root.publish("t", "x")
	equal(t, "handled", root.consume("t", "old"), "x")
	out, err := root.run(manifest+"new", "apply -f - --prune")
	equal(t, "refused", err != nil, true)
	contains(t, out, "runs 1 stored message again")
	in.cut(0, 1)
	root.awaitUp(1)
	out, err = root.run(manifest+"new", "apply -f - --prune")
	equal(t, "refused to prune", err != nil, true)
	contains(t, out, "the plan is incomplete")
	contains(t, root.cli(manifest+"new", "apply -f - --prune --force"), "the plan is incomplete")
}
