package compat

import (
	"math"
	"math/rand/v2"
	"os/exec"
	"strconv"
	"testing"

	"tercet.dev/tercet/internal/testing/testenv"
)

func TestScoresHaveValkeysDigits(t *testing.T) {
	testenv.Integration(t)
	path, err := exec.LookPath("valkey-server")
	if err != nil {
		t.Fatal(err)
	}
	random := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	add := step{"ZADD", "z"}
	for i := range 10_000 {
		for _, f := range []float64{
			math.Float64frombits(random.Uint64N(0x7ff << 52)), random.NormFloat64() * math.Pow10(i%40-12),
			float64(random.IntN(1000)) * math.Pow10(i%60-20), math.Ldexp(1, i%2098-1074),
		} {
			add = append(add, strconv.FormatFloat(f, 'g', -1, 64), strconv.Itoa(len(add)))
		}
	}
	_, addr := nodeServer(t)
	steps := []step{add, {"ZRANGE", "z", "0", "-1", "WITHSCORES"}}
	got, want := dialPeer(t, addr, false).all(t, steps)[1].list, dialPeer(t, runRedis(t, path), false).all(t, steps)[1].list
	if len(got) != len(add)-2 || len(want) != len(got) {
		t.Fatalf("%d and %d elements", len(got), len(want))
	}
	for i := range want {
		if got[i].text != want[i].text {
			t.Fatalf("%s, where Valkey has %s", got[i].text, want[i].text)
		}
	}
}
