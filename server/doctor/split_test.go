package doctor

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func TestOldNodesReturnAfterARecovery(t *testing.T) {
	serve := func(c *wire.Cluster) string {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/v1/cluster" {
				http.NotFound(w, r)
				return
			}
			json.NewEncoder(w).Encode(c)
		}))
		t.Cleanup(s.Close)
		return s.Listener.Addr().String()
	}
	old, recovered := new(wire.Cluster), new(wire.Cluster)
	n1, n2, n3, unrelated := serve(recovered), serve(old), serve(old), serve(&wire.Cluster{ClusterID: "other"})
	*recovered = wire.Cluster{ClusterID: "new", Nodes: []wire.ClusterNode{{ID: "n1", Incarnation: "a", HTTP: n1}}}
	*old = wire.Cluster{ClusterID: "old", Nodes: []wire.ClusterNode{
		{ID: "n1", Incarnation: "a", HTTP: n1, Unreachable: true}, {ID: "n2", Incarnation: "b", HTTP: n2}, {ID: "n3", Incarnation: "c", HTTP: n3}}}
	for _, c := range []struct {
		servers []string
		status  Status
		says    string
	}{
		{[]string{n1}, OK, "new"},
		{[]string{n1, n2, n3}, Failure, "take n2, n3 away"},
		{[]string{n3, n2, n1}, Failure, "take n2, n3 away"},
		{[]string{n2}, Failure, "take n2, n3 away"},
		{[]string{n1, unrelated}, Failure, "--server"},
	} {
		cl, err := api.New(api.Options{Servers: c.servers})
		if err != nil {
			t.Fatal(err)
		}
		facts, err := Gather(t.Context(), cl, 0)
		cl.Close()
		if err != nil {
			t.Fatal(err)
		}
		if f := Diagnose(facts)[0]; f.Check != "cluster" || f.Status != c.status || !strings.Contains(f.Message+f.Fix, c.says) {
			t.Errorf("%v: %+v", c.servers, f)
		}
	}
}
