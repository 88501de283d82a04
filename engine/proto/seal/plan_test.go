package seal_test

import (
	"reflect"
	"testing"

	"tercet.dev/tercet/engine/proto/seal"
)

func FuzzDecodePlan(f *testing.F) {
	f.Add((&seal.Plan{Mode: seal.Fenced, Restored: true, Steps: []seal.Step{
		{Version: 7, Destructive: true, Command: []byte("purge")}, {Version: 300, Command: []byte("set"), Owed: new(uint64(5))},
	}}).Encode())
	f.Add((&seal.Plan{Mode: seal.Released, Deleted: 300}).Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, err := seal.DecodePlan(b); err == nil {
			if again, err := seal.DecodePlan(p.Encode()); err != nil || !reflect.DeepEqual(p, again) {
				t.Fatalf("%+v became %+v, %v", p, again, err)
			}
		}
	})
}
