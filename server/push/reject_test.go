package push

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server/wire"
)

func TestEndpointRejects(t *testing.T) {
	r := newRig(t)
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		var batch []struct{ ID string }
		if req.URL.Path == "/batch" && json.NewDecoder(req.Body).Decode(&batch) == nil {
			fmt.Fprintf(w, `{"results":[{"id":%q,"status":"retry","reject":true,"error":"no such order"}]}`, batch[0].ID)
			return
		}
		if req.URL.Path == "/byID" {
			r.receiveID("byID", "g", req.Header.Get("ce-vqsmessageid"))
		}
		w.Header().Set(wire.HeaderReject, "1")
		http.Error(w, "no such order", http.StatusInternalServerError)
	}))
	defer app.Close()
	for topic, s := range map[string]wire.Subscription{
		"inline": {}, "wholeBatch": {BatchSize: new(int64(1))}, "byID": {InlineBytesMax: new(int64(0))}, "batch": {BatchSize: new(int64(10))},
	} {
		s.Topic, s.ConsumerGroup, s.URL, s.Park = topic, "g", app.URL+"/"+topic, settings.On
		r.create(s)
		r.publish(topic, "x")
		testenv.Eventually(t, "the dead letter of "+topic, func() bool { return r.group(topic, "g").Parked == 1 })
		a, _ := r.node.Query(t.Context(), proto.Query{Kind: proto.QueryParked, Topic: topic, Group: "g"})
		if p := a.Parked[0]; p.Reason != proto.ParkRejected || p.Delivery.Count != 1 || !strings.Contains(p.Error, "no such order") {
			t.Errorf("%s: %+v", topic, p)
		}
	}
}
