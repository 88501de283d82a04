package compare

import (
	"strings"
	"testing"

	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
)

func TestReportShowsLossesAndCaveats(t *testing.T) {
	rates := func(rates ...float64) tally { return tally{Figures: Figures{Rates: rates}} }
	r := Report{
		OtherWork: 1.5,
		Servers: []Server{
			{Description: target.Description{Name: "Tercet 1", Local: true}},
			{Description: target.Description{Name: "Valkey 9"}, Beside: true},
		},
		Rows: []Row{
			newRow("win", []tally{rates(300, 200, 400), rates(100, 100, 100)}),
			newRow("loss", []tally{rates(50, 50, 90), rates(100, 100, 100)}),
			newRow("draw", []tally{rates(300, 300, 100), rates(100, 100, 100)}),
		},
	}
	var out strings.Builder
	if err := r.Text(&out); err != nil {
		t.Fatal(err)
	}
	text := strings.Join(strings.Fields(out.String()), " ")
	for _, want := range []string{
		"win 300 ±33%", "win 3.00 2.00 to 4.00 faster", "loss 0.50 0.50 to 0.90 slower", "draw 3.00 1.00 to 3.00 within the noise",
		"One side is on this machine and the other is not", "1.5 CPUs",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in:\n%s", want, &out)
		}
	}
}
