package hll

import (
	"math"
	"strconv"
	"testing"
)

func TestCountIsClose(t *testing.T) {
	var s Sketch
	var counts Counts
	for i, next := 1, 1; i <= 1_000_000; i++ {
		s.Add([]byte(strconv.Itoa(i)))
		if i == next {
			var decoded Sketch
			if err := decoded.Parse(s.Bytes()); err != nil || decoded.packed != s.packed {
				t.Fatalf("%d elements do not survive the encoding: %v", i, err)
			}
			if n := decoded.Count(); math.Abs(float64(n)/float64(i)-1) > 0.025 {
				t.Errorf("%d elements are counted as %d", i, n)
			}
			for range 2 { // the slot has the last value's count, and then this one's
				if n, err := counts.Of(0, s.Bytes()); n != s.Count() || err != nil {
					t.Errorf("%d elements are remembered as %d: %v", i, n, err)
				}
			}
			next *= 10
		}
	}
}

func FuzzParse(f *testing.F) {
	var s Sketch
	for i := range 2000 {
		s.Add([]byte(strconv.Itoa(i)))
		if i%999 == 0 {
			f.Add(s.Bytes())
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var s, again Sketch
		if s.Parse(b) != nil {
			return
		}
		if err := again.Parse(s.Bytes()); err != nil || again.packed != s.packed || again.Count() != s.Count() || s.Count() < 0 || len(b) > BytesMax {
			t.Errorf("%q does not survive the encoding: %v", b, err)
		}
	})
}
