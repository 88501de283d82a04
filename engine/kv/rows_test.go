package kv

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

// TestOverlayAgainstMap covers several pages and runs, keys with equal heads, views and rollbacks.
func TestOverlayAgainstMap(t *testing.T) {
	rng := rand.New(rand.NewPCG(testenv.Seed(t), 1))
	model := map[string]string{}
	randomKey := func() string { return fmt.Sprint([]string{"", "one long head/"}[rng.IntN(2)], rng.IntN(2*runRows)) }
	write := func(o *Overlay, n int) {
		for range n {
			if key := randomKey(); rng.IntN(4) == 0 {
				o.Delete([]byte(key))
				delete(model, key)
			} else {
				model[key] = fmt.Sprint(rng.Uint32())
				o.Set([]byte(key), []byte(model[key]))
			}
		}
	}
	compare := func(what string, rows RowReader, want map[string]string) {
		t.Helper()
		from, to := randomKey(), randomKey()
		from, to = min(from, to), max(from, to)
		var got []string
		rows.Scan([]byte(from), []byte(to), func(key, value []byte) bool {
			got = append(got, string(key))
			return string(value) == want[string(key)]
		})
		keys := slices.DeleteFunc(slices.Collect(maps.Keys(want)), func(key string) bool { return key < from || key >= to })
		slices.Sort(keys)
		if !slices.Equal(got, keys) {
			t.Fatalf("%s has %d rows from %q to %q, want %d", what, len(got), from, to, len(keys))
		}
		for range 2000 {
			key := randomKey()
			if value, found, _ := rows.Get([]byte(key)); string(value) != want[key] || found != (want[key] != "") {
				t.Fatalf("%s has %q for %s, want %q", what, value, key, want[key])
			}
		}
	}
	base := NewOverlay(nil)
	write(base, 10_000)
	o := NewOverlay(base)
	for _, n := range []int{0, 1, 7, pageRows, runRows, runRows} {
		write(o, n)
		o.Save()
		saved, size := maps.Clone(model), o.Bytes()
		write(o, n+3)
		compare("the overlay", o, model)
		compare("the view", o.View(base), saved)
		o.Rollback()
		if o.Bytes() != size {
			t.Fatalf("%d bytes after the rollback, want %d", o.Bytes(), size)
		}
		model = saved
		compare("the overlay after a rollback", o, model)
	}
}
