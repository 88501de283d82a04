package spill

import "testing"

func TestResizeEvictsInSteps(t *testing.T) {
	const records, small, large = 5000, 8, 1000
	p := testPool(t, large)
	tr := Tree[wideKey, wideValue]{Pool: p}
	for i := range uint64(records) {
		tr.Put(wideKey{i}, wideValue{i})
	}
	full := len(p.clock)
	for done := false; !done; {
		before := len(p.clock)
		done = p.Resize(small * pageBytes)
		if n := before - len(p.clock); n <= 0 || n > resizePages {
			t.Fatalf("a step has evicted %d of %d pages", n, before)
		}
	}
	if len(p.clock) != small || !p.Resize(large*pageBytes) {
		t.Fatalf("%d pages are left, or growing takes steps", len(p.clock))
	}
	for i := range uint64(records) {
		if _, v, ok := tr.Ceiling(wideKey{i}); !ok || v[0] != i {
			t.Fatalf("record %d is %v, %t", i, v, ok)
		}
	}
	if len(p.clock) != full {
		t.Errorf("%d of %d pages have returned", len(p.clock), full)
	}
}
