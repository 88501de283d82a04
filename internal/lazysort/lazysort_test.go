package lazysort

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"testing"
)

func TestAscending(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for n := range 100 {
		items := random.Perm(n)
		want := slices.Sorted(slices.Values(items))
		if got := slices.Collect(Ascending(items, cmp.Compare)); !slices.Equal(got, want) {
			t.Errorf("%d items: %v", n, got)
		}
	}
}

func TestTheFirstItemTakesLinearTime(t *testing.T) {
	const n = 10_000
	comparisons := 0
	for range Ascending(rand.New(rand.NewPCG(1, 2)).Perm(n), func(a, b int) int { comparisons++; return a - b }) {
		break
	}
	if comparisons > 2*n {
		t.Errorf("%d comparisons for %d items", comparisons, n)
	}
}
