package seal

import (
	"reflect"
	"testing"
)

func FuzzDecodePlan(f *testing.F) {
	f.Add((&Plan{Mode: Fenced, Restored: true, Steps: []Step{{7, true, []byte("purge"), nil}, {300, false, []byte("set"), new(uint64(5))}}}).Encode())
	f.Add((&Plan{Mode: Released, Deleted: 300}).Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, err := DecodePlan(b); err == nil {
			if again, err := DecodePlan(p.Encode()); err != nil || !reflect.DeepEqual(p, again) {
				t.Fatalf("%+v became %+v, %v", p, again, err)
			}
		}
	})
}
