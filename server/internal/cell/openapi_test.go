package cell

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"tercet.dev/tercet/server/wire"
)

// TestOpenAPI compares the document with the routes and the wire types.
func TestOpenAPI(t *testing.T) {
	var document struct {
		Paths      map[string]map[string]any
		Components struct {
			Schemas map[string]struct{ Properties map[string]any }
		}
	}
	if err := yaml.Unmarshal(openAPI, &document); err != nil {
		t.Fatal(err)
	}
	var described, served []string
	for path, item := range document.Paths {
		for method := range item {
			if method != "parameters" {
				described = append(described, strings.ToUpper(method)+" "+path)
			}
		}
	}
	for _, route := range new(Router).Extension().Routes {
		served = append(served, route.Method+" "+route.Pattern)
	}
	slices.Sort(described)
	slices.Sort(served)
	if !slices.Equal(described, served) {
		t.Errorf("described %q, served %q", described, served)
	}
	for _, value := range []any{wire.Cells{}, wire.Cell{}, wire.CellNode{}, wire.CellLoad{}, wire.Balancer{}, wire.CellNote{}, wire.CellToken{},
		wire.TopicRoute{}, wire.TopicShare{}, wire.TopicRoutes{}, wire.TopicMove{}} {
		typ := reflect.TypeOf(value)
		var fields []string
		for f := range typ.Fields() {
			name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
			fields = append(fields, name)
		}
		slices.Sort(fields)
		if got := slices.Sorted(maps.Keys(document.Components.Schemas[typ.Name()].Properties)); !slices.Equal(got, fields) {
			t.Errorf("%s: described %q, has %q", typ.Name(), got, fields)
		}
	}
}
