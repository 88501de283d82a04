package scripting

import (
	"testing"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

func FuzzScriptRequest(f *testing.F) {
	unit := Unit{Transaction: true, Watches: []proto.Watch{{Key: "k", Version: 1}}, Steps: []Step{{sha: "x", keys: 1, args: [][]byte{{'k'}}}}}
	f.Add((&scriptRequest{databases: 16, units: unit.appendTo(nil)}).appendTo(nil))
	f.Add((&Outcome{Replies: [][]byte{{0}}, Notes: []Note{{Args: [][]byte{{'c'}, {'m'}}}}}).appendTo(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if q, ok := readScriptRequest(b); ok {
			r := codec.Reader{Rest: q.units}
			if u := readScriptUnit(&r, new(unitBuffer)); !r.Failed && len(u.appendTo(nil))+len(r.Rest) != len(q.units) {
				t.Errorf("a unit does not encode as it was read: %+v", u)
			}
		}
		r := codec.Reader{Rest: b}
		if o := readUnitOutcome(&r); !r.Failed && len(o.appendTo(nil))+len(r.Rest) != len(b) {
			t.Errorf("an outcome does not encode as it was read: %+v", o)
		}
	})
}
