package testenv

import "testing"

func TestSeed(t *testing.T) {
	for _, c := range []struct {
		seed, campaign string
		fixed          bool
	}{
		{"", "", true},
		{"", "1", false},
		{"random", "", false},
		{"7", "1", true},
	} {
		t.Setenv("TERCET_SEED", c.seed)
		t.Setenv("TERCET_TEST_ALL", c.campaign)
		t.Setenv("TERCET_CAMPAIGN", "")
		first, second := Seed(t), Seed(t)
		if (first == second) != c.fixed || c.seed == "7" && first != 7 {
			t.Errorf("%+v: seeds %d and %d", c, first, second)
		}
	}
}
