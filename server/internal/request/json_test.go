package request

import (
	"strings"
	"testing"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/wire"
)

func TestDecodeNamesTheWrongField(t *testing.T) {
	plain := func() any {
		return new(struct {
			Max      int
			Start    struct{ At string }
			Settings wire.GroupSettings
		})
	}
	group := func() any {
		return &settings.Document{Table: settings.Groups, Struct: new(struct {
			MaxDeliveries int
			Park          settings.Choice
			Extra         settings.Extra `json:"-"`
		}), Strict: true}
	}
	for _, c := range []struct {
		document   func() any
		body, want string
	}{
		{plain, `{"max":1,"MAX":2} `, ""},
		{plain, `{"mux":1}`, `: unknown field "mux"`},
		{plain, `{"start":{"it":1}}`, `: unknown field "it"`},
		{plain, `{"` + strings.Repeat("x", 200) + `":1}`, "expected JSON object"},
		{plain, `{"max":"1"}`, ": max cannot be a JSON string"},
		{plain, `{"max":1.5}`, ": max cannot be a JSON number 1.5"},
		{plain, `{"start":{"at":true}}`, ": start.at cannot be a JSON bool"},
		{plain, `{"settings":{"maxDeliveries":"1"}}`, "maxDeliveries cannot be a JSON string"},
		{plain, `{"settings":{"burst":"1"}}`, ": burst must be " + settings.Count.Description},
		{plain, `[]`, "expected JSON object"},
		{plain, `{"max":`, "expected JSON object"},
		{plain, `{} {}`, "unexpected data after the JSON object"},
		{group, `{"burst":1,"maxDeliveries":1}`, ""},
		{group, `{"bust":1}`, `: unknown field "bust"`},
		{group, `{"maxDeliveries":[]}`, ": maxDeliveries cannot be a JSON array"},
		{group, `{"park":"yes"}`, ": park cannot be a JSON string"},
	} {
		var got string
		if e := Decode([]byte(c.body), c.document()); e != nil {
			got = e.Text()
		}
		if !strings.HasSuffix(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%.40s: %q, want %q at its end", c.body, got, c.want)
		}
	}
}
