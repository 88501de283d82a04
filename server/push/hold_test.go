package push

import (
	"net/http"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire"
)

func TestHoldNamesAKnownGroup(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	hold := func(topic, group, deployment string, want int) {
		t.Helper()
		req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, r.url+"/api/v3/topic/"+topic, strings.NewReader("x"))
		req.Header.Set(wire.HeaderHoldGroup, group)
		if deployment != "" {
			req.Header.Set(wire.HeaderDeployment, deployment)
		}
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		res.Body.Close()
		if res.StatusCode != want {
			t.Errorf("a hold on %s for %s and the deployment %q: %d, want %d", topic, group, deployment, res.StatusCode, want)
		}
	}
	hold("t", "polled", "", 201)
	for _, s := range []wire.Subscription{
		{Topic: "t", ConsumerGroup: "g"}, {Topic: "jobs-*", ConsumerGroup: "g"},
		{Topic: "d", ConsumerGroup: "old", DeploymentID: "dpl_1"}, {Topic: "d", ConsumerGroup: "new", DeploymentID: "dpl_2"},
	} {
		s.URL, s.Paused = app.URL, true
		r.create(s)
	}
	hold("t", "typo", "", 400)
	hold("t", "g", "dpl_1", 201)
	hold("t", "polled", "", 201)
	hold("jobs-new", "typo", "", 400)
	if _, err := r.node.Query(t.Context(), proto.Query{Kind: proto.QueryTopic, Topic: "jobs-new"}); err == nil {
		t.Error("a refused hold created its topic")
	}
	hold("jobs-new", "g", "", 201)
	hold("d", "old", "dpl_1", 201)
	hold("d", "old", "dpl_2", 400)
	hold("d", "new", "", 201)
	hold("d", "any", "dpl_3", 201)
}

func TestHoldForARouteThatHasYetToFollow(t *testing.T) {
	r, app := newRig(t), newEndpointServer(t)
	r.create(wire.Subscription{Topic: "t", ConsumerGroup: "audit", URL: app.URL, Paused: true})
	r.roll("shop", "v1", app.URL, "g")
	r.publish("t", "m", wire.HeaderRouting, "follow", wire.HeaderHoldGroup, "g")
	if g := r.group("t", "g"); g.Inflight != 1 {
		t.Errorf("%d messages are held", g.Inflight)
	}
}
