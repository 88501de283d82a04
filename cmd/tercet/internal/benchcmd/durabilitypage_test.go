package benchcmd

import (
	"encoding/json"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/page"
)

func TestBandsJoinCloseIntervals(t *testing.T) {
	counts := make([]int64, 40)
	counts[2], counts[5], counts[30] = 1, 2, 4
	want := []page.Band{
		{Kind: page.Lost, At: 200 * time.Millisecond, For: 400 * time.Millisecond, Label: "3 lost"},
		{Kind: page.Lost, At: 3 * time.Second, For: 100 * time.Millisecond, Label: "4 lost"},
	}
	if got := bands(page.Lost, counts, "lost"); !slices.Equal(got, want) {
		t.Errorf("%+v", got)
	}
}

func TestDurabilityPageConcludesOnlyWhatWasChecked(t *testing.T) {
	r := &bench.DurabilityReport{
		Machine: bench.Machine{Storage: new(bench.Storage)}, Balance: bench.Balance{Acknowledged: 9}, Equal: true,
		Zones: []bench.ZoneBalance{{Node: "n1", Lost: 2}},
	}
	for want, failure := range map[string]error{"lost 2 of 9": nil, "unknown whether writes were lost: no leader": errors.New("no leader")} {
		var html strings.Builder
		if err := durabilityPage(r, failure).HTML(&html); err != nil || !strings.Contains(html.String(), want) {
			t.Errorf("%v, or no %q in:\n%s", err, want, &html)
		}
	}
}

func TestSlowSentenceSeparatesASecondFault(t *testing.T) {
	slow := func(recovered time.Duration, second bool) bench.FaultDone {
		return bench.FaultDone{Delay: time.Second, For: 12 * time.Second, Recovered: recovered, SecondZone: second}
	}
	faults := []bench.FaultDone{{Kind: bench.FaultPause, For: time.Minute}, slow(5*time.Second, false), slow(-1, true), slow(time.Second, false)}
	const want = "for at most 5.0 s, and for all of its 12.0 s when another zone was already out of sync."
	if got := slowSentence(faults); !strings.HasSuffix(got, want) || slowSentence(faults[:1]) != "" {
		t.Errorf("%q", got)
	}
}

func TestGapsOfASlowLoadAreNoPauses(t *testing.T) {
	timeline := bench.Timeline{Pauses: []bench.Pause{{For: 510 * time.Millisecond}, {At: time.Second, For: 3 * time.Second}}}
	for rate, want := range map[float64]string{2: "paused once, for 3.0 s", 500: "paused 2 times", 0: "paused 2 times"} {
		w := bench.Workload{Rate: rate}
		own := &bench.DurabilityReport{Machine: bench.Machine{Storage: new(bench.Storage)}, Workload: w, Timeline: timeline}
		for _, p := range []page.Page{(&watchReport{Workload: w, timeline: timeline}).page(), durabilityPage(own, nil)} {
			if !strings.Contains(p.Conclusion[1], want) {
				t.Errorf("at %g a second: %s", rate, p.Conclusion[1])
			}
		}
	}
}

func TestEveryFormOfAWatchHasItsWarnings(t *testing.T) {
	const warning = "The rate is lowered"
	r := &watchReport{Warnings: []string{warning}}
	var out strings.Builder
	err := errors.Join(r.text(&out), r.page().HTML(&out), json.NewEncoder(&out).Encode(r))
	if err != nil || strings.Count(out.String(), warning) != 3 {
		t.Errorf("%v\n%s", err, &out)
	}
}
