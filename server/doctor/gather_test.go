package doctor

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func TestDeletedGroupHidesNoOther(t *testing.T) {
	old := func(name string) wire.Group {
		return wire.Group{Topic: "t", Name: name, Depth: 1, OldestAt: "2020-01-01T00:00:00Z"}
	}
	mux := http.NewServeMux()
	for path, document := range map[string]any{
		"/v1/topics":                wire.Topics{Topics: []wire.Topic{{Name: "t", Groups: 2}}},
		"/v1/groups":                wire.Groups{Groups: []wire.Group{old("deleted"), old("stuck")}},
		"/v1/topics/t/groups/stuck": old("stuck"),
	} {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { json.NewEncoder(w).Encode(document) })
	}
	web := httptest.NewServer(mux)
	defer web.Close()
	c, err := api.New(api.Options{Servers: []string{web.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var f Facts
	if err := f.gatherGroups(t.Context(), c, time.Now()); err != nil || len(f.OldGroups) != 1 || f.OldGroups[0].Name != "stuck" {
		t.Errorf("found %+v, %v", f.OldGroups, err)
	}
}

func TestGroupsAreReadInPages(t *testing.T) {
	stuck := wire.Group{Topic: "t", Name: "g", Depth: 1, OldestAt: "2020-01-01T00:00:00Z"}
	paused := stuck
	paused.Topic, paused.Lost = "paused", 1
	web := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		document, ok := map[string]any{
			"/v1/groups":            wire.Groups{Groups: []wire.Group{paused}, Next: "+2"},
			"/v1/groups+2":          wire.Groups{Groups: []wire.Group{stuck}},
			"/v1/topics":            json.RawMessage(`{"topics": [{"name": "paused", "groups": 1, "settings": {"paused": true}}, {"name": "t", "groups": 1}]}`),
			"/v1/topics/t/groups/g": stuck,
		}[r.URL.Path+r.URL.Query().Get("after")]
		if !ok {
			t.Errorf("unexpected request for %s", r.URL)
		}
		json.NewEncoder(w).Encode(document)
	}))
	defer web.Close()
	c, err := api.New(api.Options{Servers: []string{web.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var f Facts
	if err := f.gatherGroups(t.Context(), c, time.Now()); err != nil || len(f.OldGroups) != 1 || len(f.LossyGroups) != 1 {
		t.Errorf("found the old groups %+v and the lossy groups %+v, %v", f.OldGroups, f.LossyGroups, err)
	}
}
