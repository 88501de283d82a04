package seal_test

import (
	"reflect"
	"testing"

	"tercet.dev/tercet/engine/proto/seal"
)

func FuzzDecodeRouteWrite(f *testing.F) {
	f.Add((&seal.RouteWrite{Route: []byte("{}"), Groups: []seal.GroupWrite{
		{Name: []byte("a"), Value: []byte("{}")}, {Name: []byte("b")},
	}}).Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if w, err := seal.DecodeRouteWrite(b); err == nil {
			if again, err := seal.DecodeRouteWrite(w.Encode()); err != nil || !reflect.DeepEqual(w, again) {
				t.Fatalf("%+v became %+v, %v", w, again, err)
			}
		}
	})
}
