package compare

import (
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
)

func rates(rates ...float64) *tally { return &tally{Rates: rates} }

func TestReportShowsLossesAndCaveats(t *testing.T) {
	even := rates(100, 100, 100)
	r := Report{
		OtherWork: 1.5,
		Servers: []Server{
			{Name: "Tercet 1", Local: true},
			{Name: "Valkey 9", TLS: true, Replicas: 2, Beside: true},
		},
		Rows: []Row{
			newRow("alone", false, rates(300, 200, 400)),
			newRow("win", false, rates(300, 200, 400), even),
			newRow("win", true, rates(300, 200, 400), rates(10, 10, 10)),
			newRow("loss", false, rates(50, 50, 90), even),
			newRow("draw", false, rates(300, 300, 100), even),
			newRow("silent", false, even, &tally{Rates: []float64{1}, Failure: "no reply"}),
		},
	}
	var out strings.Builder
	if err := r.Text(&out); err != nil {
		t.Fatal(err)
	}
	text := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{
		"With WAIT 2 at Valkey, Tercet is faster in 1 of 1 workloads, at 30 to 30 times",
		"Without WAIT, Tercet is faster in 1 of 3 workloads, within the noise in 1 and slower in 1, at 0.50 to 3.00 times",
		"Valkey has no result for “silent”: no reply", "Only Valkey pays for TLS", "One side is on this machine and the other is not", "1.5 CPUs",
		"win 300 100 3.00 2.00 to 4.00 faster", "loss 50 100 0.50 0.50 to 0.90 slower", "draw 300 100 3.00 1.00 to 3.00 within the noise",
		"silent 100 – – – no result", "alone 300 ±33%",
	} {
		var found bool
		_, text, found = strings.Cut(text, want)
		if !found {
			t.Fatalf("no %q in its place in:\n%s", want, &out)
		}
	}
	if err := r.Page().HTML(&out); err != nil || r.Incomplete() != 1 {
		t.Errorf("%v; %d rows are incomplete", err, r.Incomplete())
	}
}

func TestEqualDurabilityNeedsVisibleSettings(t *testing.T) {
	on := func(disks int) *target.Durability { return &target.Durability{Disks: disks} }
	for want, valkey := range map[string]target.Description{
		"equal only with WAIT: an acknowledged write is then on 3 disks": {Durability: *on(1), WithWait: on(3)},
		"on 3 disks at Tercet, and with WAIT on 2 disks at Valkey":       {Durability: *on(1), WithWait: on(2)},
		"on 3 disks at Tercet, and on no disk at Valkey":                 {},
		"unknown, because Valkey does not show":                          {Durability: *on(1), WithWait: on(target.Unknown)},
	} {
		valkey.Name = "Valkey 9"
		r := Report{Servers: []Server{{Name: "Tercet 1", Durability: *on(3)}, {valkey, true}}}
		if got := r.durability(); !strings.Contains(got, want) {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestFailedRequestsAreCountedOnce(t *testing.T) {
	failed := func(n int64) *tally { return &tally{Rates: []float64{1}, Errors: n} }
	shared := failed(7)
	r := Report{
		Servers: []Server{
			{Name: "Tercet 1"},
			{Name: "Valkey 9", Replicas: 2, Beside: true},
		},
		Rows:     []Row{newRow("XADD", false, shared, failed(1)), newRow("XADD", true, shared, failed(2))},
		Warnings: []string{"It does not show evicted_keys."},
	}
	got := strings.Join(r.warnings(), " ")
	for _, want := range []string{"7 requests to Tercet", "3 requests to Valkey", "evicted_keys"} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in %q", want, got)
		}
	}
}
