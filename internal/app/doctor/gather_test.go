package doctor

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/server/wire"
)

func TestDeletedGroupHidesNoOther(t *testing.T) {
	old := func(name string) wire.Group {
		return wire.Group{Topic: "t", Name: name, Depth: 1, OldestAt: "2020-01-01T00:00:00Z"}
	}
	mux := http.NewServeMux()
	for path, document := range map[string]any{
		"/v1/topics":                wire.Topics{Topics: []wire.Topic{{Name: "t", Groups: 2}}},
		"/v1/topics/t/groups":       wire.Groups{Groups: []wire.Group{old("deleted"), old("stuck")}},
		"/v1/topics/t/groups/stuck": old("stuck"),
	} {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { json.NewEncoder(w).Encode(document) })
	}
	web := httptest.NewServer(mux)
	defer web.Close()
	c, err := client.New(client.Options{Servers: []string{web.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	var f Facts
	if err := f.gatherGroups(t.Context(), c, time.Now()); err != nil || len(f.OldGroups) != 1 || f.OldGroups[0].Name != "stuck" {
		t.Errorf("found %+v, %v", f.OldGroups, err)
	}
}
