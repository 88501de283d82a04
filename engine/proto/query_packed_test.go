package proto

import (
	"bytes"
	"reflect"
	"testing"

	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/proto/seal"
)

func TestTypedQueriesTravelAsInTheReleases(t *testing.T) {
	groups := []GroupInfo{{Name: "a"}, {Name: "b"}}
	for name, c := range map[string]struct {
		query, releasedQuery   Query
		answer, releasedAnswer Answer
	}{
		"inventory": {
			Query{Kind: QueryDeployments, Inventory: &inventory.Request{Deployments: []string{"d"}, Search: true}},
			Query{Kind: 53, Key: `{"Deployments":["d"],"Search":true,"After":"","Groupless":false}`},
			Answer{Inventory: &inventory.Page{Now: 7, Next: "t"}},
			Answer{Last: `{"Now":7,"Usages":null,"Next":"t"}`},
		},
		"idempotency keys": {
			Query{Kind: QuerySeal, Seal: &seal.Request{Keys: []seal.Key{{Deployment: "d", Key: "k"}}}},
			Query{Kind: 41, Key: "\x01d\x01k"},
			Answer{Seal: &seal.State{Epoch: 2, Held: []bool{true}}},
			Answer{Last: "\x02\x00\x00\x00\x00\x00\x01"},
		},
		"no origins": {
			Query{Kind: QuerySeal, Seal: &seal.Request{ForOrigins: true}},
			Query{Kind: 41, Table: "\xfforigins"},
			Answer{Seal: &seal.State{Evicts: true}},
			Answer{Last: "\x00\x00\x00\x00\x00\x00", More: true},
		},
		"backlogs": {
			Query{Kind: QueryBacklogs},
			Query{Kind: 55},
			Answer{Groups: groups, More: true, Restorable: []bool{false, true}},
			Answer{Groups: groups, More: true, Last: "\x00\x01"},
		},
	} {
		query, answer := AppendQuery(nil, &c.query), AppendAnswer(nil, &c.answer)
		if !bytes.Equal(query, AppendQuery(nil, &c.releasedQuery)) || !bytes.Equal(answer, AppendAnswer(nil, &c.releasedAnswer)) {
			t.Errorf("%s: the encoding has changed: query %q, answer %q", name, query, answer)
		}
		if got, err := DecodeQuery(query); err != nil || !reflect.DeepEqual(got, c.query) {
			t.Errorf("%s: decoded query %+v, %v", name, got, err)
		}
		if got, err := DecodeAnswerTo(&c.query, answer); err != nil || !reflect.DeepEqual(got, c.answer) {
			t.Errorf("%s: decoded answer %+v, %v", name, got, err)
		}
	}
}
