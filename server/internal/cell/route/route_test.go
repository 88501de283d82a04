package route

import (
	"fmt"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func hashed(cells ...Cell) Placement { return In(Root).Over(cells, wire.KeysHashed) }

// TestOwnersAreFixed guards the hash, which stored routes depend on.
func TestOwnersAreFixed(t *testing.T) {
	var owners string
	for i := range 24 {
		owners += fmt.Sprint(hashed(0, 1, 2, 7).Owner(fmt.Sprint("key", i), ""))
	}
	if want := "222720701210117000001717"; owners != want {
		t.Errorf("owners %s, want %s", owners, want)
	}
}

func TestAddingACellMovesOnlyItsKeys(t *testing.T) {
	const keys = 10_000
	counts := map[Cell]int{}
	for i := range keys {
		key := fmt.Sprint(i)
		before, after := hashed(0, 1, 2).Owner("", key), hashed(0, 1, 2, 3).Owner("", key)
		counts[after]++
		if after != before && after != 3 {
			t.Fatalf("key %s moved from %d to %d", key, before, after)
		}
	}
	for cell := range Cell(4) {
		if n := counts[cell]; n < keys/4*9/10 || n > keys/4*11/10 {
			t.Errorf("cell %d has %d of %d keys", cell, n, keys)
		}
	}
}

func TestMovesMessageKeys(t *testing.T) {
	byIdempotency := In(Root).Over([]Cell{0, 1}, wire.KeysIdempotency)
	for _, c := range []struct {
		from, to Placement
		want     bool
	}{
		{In(0), In(1), true}, {In(0), byIdempotency, false}, {byIdempotency, byIdempotency.Over([]Cell{0, 1}, wire.KeysHome), false},
		{byIdempotency, hashed(0, 1), true}, {hashed(0, 1), hashed(1, 0), false}, {hashed(0, 1), hashed(0, 1, 2), true},
	} {
		if got := c.from.MovesMessageKeys(c.to); got != c.want {
			t.Errorf("%v to %v: %t", c.from, c.to, got)
		}
	}
}

func TestForget(t *testing.T) {
	for _, c := range []struct {
		route Route
		want  string
	}{
		{Route{Placement: hashed(1, 2, 3), Draining: []Cell{0}}, "[1 3] [0]"},
		{Route{Placement: In(2), Draining: []Cell{1, 3}}, "[1] [3]"},
		{Route{Placement: In(2)}, "[0] []"},
		{Route{Placement: In(1), Draining: []Cell{2}}, "[1] []"},
	} {
		c.route.Forget([]Cell{2})
		if fmt.Sprint(c.route.Open, c.route.Draining) != c.want {
			t.Errorf("got %v %v, want %s", c.route.Open, c.route.Draining, c.want)
		}
	}
}
