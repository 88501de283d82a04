package api

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestClusterFromQuorum(t *testing.T) {
	cutOff := wire.Cluster{ClusterID: "c", Health: HealthNoQuorum}
	serving := wire.Cluster{ClusterID: "c", Health: "degraded", Leader: "n3"}
	foreign := wire.Cluster{ClusterID: "other", Health: "ok", Leader: "n1"}
	for name, test := range map[string]struct {
		views []wire.Cluster
		want  int
	}{
		"the first serves":     {[]wire.Cluster{serving, cutOff, serving}, 0},
		"the first is cut off": {[]wire.Cluster{cutOff, cutOff, serving}, 2},
		"an outage":            {[]wire.Cluster{cutOff, cutOff}, 0},
		"another cluster":      {[]wire.Cluster{cutOff, foreign}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			var servers []string
			for _, view := range test.views {
				web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { json.NewEncoder(w).Encode(view) }))
				defer web.Close()
				servers = append(servers, web.URL)
			}
			c, err := New(Options{Servers: servers})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			got, err := c.ClusterFromQuorum(t.Context())
			if err != nil || got.Health != test.views[test.want].Health || c.Server() != servers[test.want] {
				t.Errorf("%+v, %v from %s, want the view of %s", got, err, c.Server(), servers[test.want])
			}
		})
	}
}
