package seal

import (
	"reflect"
	"testing"
)

func FuzzDecodeRouteWrite(f *testing.F) {
	f.Add((&RouteWrite{[]byte("{}"), []GroupWrite{{[]byte("a"), []byte("{}")}, {[]byte("b"), nil}}}).Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if w, err := DecodeRouteWrite(b); err == nil {
			if again, err := DecodeRouteWrite(w.Encode()); err != nil || !reflect.DeepEqual(w, again) {
				t.Fatalf("%+v became %+v, %v", w, again, err)
			}
		}
	})
}
