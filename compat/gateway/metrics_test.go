package gateway

import (
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/internal/testing/redistest"
	"tercet.dev/tercet/internal/testing/testenv"
	"tercet.dev/tercet/server"
)

// metric returns what /metrics says of a series.
func (a *api) metric(series string) float64 {
	a.t.Helper()
	var own []string
	for line := range strings.Lines(a.status(200, a.call("GET", "/metrics", "")).body) {
		if strings.HasPrefix(line, "tercet_gateway_") && !strings.Contains(line, "_bucket{") {
			own = append(own, line)
		}
		if value, ok := strings.CutPrefix(line, series+" "); ok {
			n, err := strconv.ParseFloat(strings.TrimSpace(value), 64)
			if err != nil {
				a.t.Fatal(err)
			}
			return n
		}
	}
	a.t.Fatalf("no %s in %q", series, own)
	return 0
}

// TestMetrics looks at /metrics after one operation of each kind.
func TestMetrics(t *testing.T) {
	testenv.Integration(t)
	registry := prometheus.NewRegistry()
	a := openServer(t, Options{Target: Target{Addr: redistest.Start(t).Addr()}, Registerer: registry}, server.Options{Registerer: registry, Gatherer: registry}, contact.Options{})
	a.send("t", "x")
	m := a.one("t", "g", "x")
	a.status(409, a.byID("t", "g", m.ID))
	a.ack(204, "t", "g", m.Receipt)
	a.call("POST", "/v1/topics/t/groups/g/parked/redrive", `{"all":true}`, "Content-Type", "application/json")
	for _, op := range []string{"publish", "receive", "receive_id", "settle", "parked"} {
		if n := a.metric(`tercet_gateway_operation_duration_seconds_count{op="` + op + `",outcome="ok"}`); n != 1 {
			t.Errorf("%v operations %s, want 1", n, op)
		}
	}
	if a.metric(`tercet_gateway_info{durability="memory"}`) != 1 {
		t.Error("no metric reports a publish's durability")
	}
	if age := a.metric("tercet_gateway_connection_age_seconds"); age <= 0 || age > 3600 {
		t.Errorf("the connection is %v seconds old", age)
	}
}
