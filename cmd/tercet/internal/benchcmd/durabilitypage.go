package benchcmd

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/page"
)

func count(n int64) string { return bench.FormatCount(float64(n)) }

func seconds(d time.Duration) string { return fmt.Sprintf("%.1f s", d.Seconds()) }

// timelineChart draws a load with its pauses, and with the times at which the missing messages were acknowledged.
func timelineChart(t bench.Timeline, w bench.Workload, missing string) page.Timeline {
	chart := page.Timeline{
		Title: "Acknowledged writes over time", Counts: t.Acknowledged, Ceiling: 3 * w.Rate, Bands: bands(page.Lost, t.Lost, missing),
	}
	for _, p := range t.Pauses {
		chart.Bands = append(chart.Bands, page.Band{Kind: page.Pause, At: p.At, For: p.For, Label: seconds(p.For)})
	}
	return chart
}

// bands joins the intervals with a count into bands, which end at a second without any. Each is labelled with its sum.
func bands(kind page.BandKind, counts []int64, noun string) (all []page.Band) {
	var sum int64
	for i, n := range counts {
		if n == 0 {
			continue
		}
		at := time.Duration(i) * bench.TimelineEvery
		if len(all) == 0 || at-all[len(all)-1].At-all[len(all)-1].For >= time.Second {
			all, sum = append(all, page.Band{Kind: kind, At: at}), 0
		}
		sum += n
		last := &all[len(all)-1]
		last.For, last.Label = at+bench.TimelineEvery-last.At, count(sum)+" "+noun
	}
	return all
}

func lossSentence(server string, lost, acknowledged int64) string {
	if lost == 0 {
		return fmt.Sprintf("%s lost none of %s acknowledged writes", server, count(acknowledged))
	}
	return fmt.Sprintf("%s lost %s of %s acknowledged writes", server, count(lost), count(acknowledged))
}

const statesDiffer = " But the replicas' states differ."

func unfinishedSentence(failure error) string {
	return page.Sentence("the check did not finish, so it is unknown whether writes were lost: " + failure.Error())
}

func faultCount(n int) string {
	if n == 1 {
		return "1 fault"
	}
	return fmt.Sprint(n, " faults")
}

// pauseMin is the shortest time without an acknowledgement that is a pause. A slow load has long gaps of its own.
func pauseMin(w bench.Workload) time.Duration {
	const usual = 250 * time.Millisecond
	if w.Rate <= 0 {
		return usual
	}
	return max(usual, time.Duration(2*float64(time.Second)/w.Rate))
}

// withoutGaps removes the pauses that are only the load's own gaps.
func withoutGaps(t bench.Timeline, w bench.Workload) bench.Timeline {
	t.Pauses = slices.DeleteFunc(slices.Clone(t.Pauses), func(p bench.Pause) bool { return p.For < pauseMin(w) })
	return t
}

func pauseSentence(t bench.Timeline, longest time.Duration) string {
	if len(t.Pauses) == 0 {
		return fmt.Sprintf("Writes never paused for longer than %d ms.", longest.Milliseconds())
	}
	if len(t.Pauses) == 1 {
		return "Writes paused once, for " + seconds(t.Pauses[0].For) + "."
	}
	var sum time.Duration
	for _, p := range t.Pauses {
		sum += p.For
	}
	return fmt.Sprintf("Writes paused %d times, for %s at most and %s in all.", len(t.Pauses), seconds(longest), seconds(sum))
}

// slowSentence gives the longest time for which a slow disk kept the rate down, or is empty if no disk was slow. A disk that
// turned slow while another zone was out of sync is a second fault, and has its own figure.
func slowSentence(faults []bench.FaultDone) string {
	var parts []string
	for _, second := range []bool{false, true} {
		var longest time.Duration
		var text string
		for _, f := range faults {
			took, bound := f.Recovered, "for at most "+seconds(f.Recovered)
			if took < 0 {
				took, bound = f.For, "for all of its "+seconds(f.For)
			}
			if f.Delay > 0 && f.SecondZone == second && took >= longest {
				longest, text = took, bound
			}
		}
		if text != "" && second {
			text += " when another zone was already out of sync"
		}
		if text != "" {
			parts = append(parts, text)
		}
	}
	if parts == nil {
		return ""
	}
	return "A slow disk kept publishes below 0.7 of their rate " + strings.Join(parts, ", and ") + "."
}

func loadFact(w bench.Workload) string {
	rate := "at full speed"
	if w.Rate > 0 {
		rate = "at " + bench.FormatCount(w.Rate) + " a second, and made up for any delay in a burst"
	}
	return fmt.Sprintf("%d clients published numbered messages of %s %s. A pause is %d ms or more without an acknowledgement.",
		w.Publishers, bench.FormatBytes(int64(w.Size)), rate, pauseMin(w).Milliseconds())
}

func balanceCells(name string, b bench.Balance) []string {
	return []string{name, count(b.Acknowledged), count(b.Lost), count(b.Duplicates), count(b.Unacknowledged)}
}

var balanceHeading = []string{"read back from", "acknowledged", "lost", "duplicated", "stored without an acknowledgement"}

// page lays out a run on running servers.
func (r *watchReport) page() page.Page {
	server, timeline := r.Server.Product(), withoutGaps(r.timeline, r.Workload)
	p := page.Page{
		Title: "Does " + server + " lose writes?", Command: r.Command, Version: r.Version, At: r.At, Machine: bench.ThisMachine(""),
		Conclusion: []string{lossSentence(server, r.Balance.Lost, r.Balance.Acknowledged) + ".", pauseSentence(timeline, r.Longest)},
		Tables:     []page.Table{{balanceHeading, balanceCells("the current primary", r.Balance)}},
		Facts: []string{
			r.Server.Location() + ". An acknowledged write is " + r.Server.Acknowledgement + ".", loadFact(r.Workload),
			"The benchmark injected no fault, and repeated no write. Failed requests show when the clients met a fault.",
		},
	}
	missing := "lost"
	if r.Unknown > 0 {
		missing = "not found"
		p.Conclusion[0] = fmt.Sprintf("It is unknown whether %s lost %s of %s acknowledged writes, because %s.",
			server, count(r.Unknown), count(r.Balance.Acknowledged), r.Why)
	}
	if r.Eviction != nil {
		p.Warnings = append(p.Warnings, page.Sentence(r.Eviction.Error()))
	}
	p.Warnings = append(p.Warnings, r.Warnings...)
	if r.Failed > 0 {
		p.Facts = append(p.Facts, page.Sentence(fmt.Sprintf("%s requests failed, the first with: %s", count(r.Failed), r.FirstError)))
	} else if len(timeline.Pauses) == 0 && r.Balance.Lost+r.Unknown == 0 {
		p.Warnings = append(p.Warnings, "No request failed or waited, so the clients may have met no fault. Kill a node or fail over during the run.")
	}
	chart := timelineChart(timeline, r.Workload, missing)
	chart.Bands = append(chart.Bands, bands(page.Failed, timeline.Failed, "failed")...)
	p.Timelines = []page.Timeline{chart}
	return p
}

// durabilityPage lays out a run on the command's own cluster. failure is why its check did not finish, or nil.
func durabilityPage(r *bench.DurabilityReport, failure error) page.Page {
	timeline := withoutGaps(r.Timeline, r.Workload)
	p := page.Page{
		Title: "Does Tercet lose writes?", Command: r.Command, Version: r.Version, At: r.At, Machine: r.Machine,
		Conclusion: []string{
			fmt.Sprintf("%s in %s, counted in the cluster and in each zone alone.",
				lossSentence("Tercet", r.Lost(), r.Balance.Acknowledged), faultCount(len(r.Faults))),
			pauseSentence(timeline, r.Longest),
		},
		Facts: []string{r.Machine.Storage.String(), loadFact(r.Workload), "The clients wrote to both ports of all three nodes."},
	}
	if slow := slowSentence(r.Faults); slow != "" {
		p.Conclusion = append(p.Conclusion, slow)
	}
	switch {
	case failure != nil:
		p.Conclusion[0] = unfinishedSentence(failure)
	case !r.Equal:
		p.Conclusion[0] += statesDiffer
	}
	if warning := r.Machine.Storage.Warning(); warning != "" {
		p.Warnings = append(p.Warnings, warning)
	}
	balances := page.Table{balanceHeading, balanceCells("the cluster", r.Balance)}
	for _, z := range r.Zones {
		balances = append(balances, balanceCells(z.Node+" alone", z.Balance))
	}
	chart, faults, power := timelineChart(timeline, r.Workload, "lost"), page.Table{{"fault", "at", "details"}}, false
	for _, f := range r.Faults {
		name := string(f.Kind) + " " + strings.Join(f.Victims, ", ")
		chart.Bands = append(chart.Bands, page.Band{Kind: page.Fault, At: f.At, For: f.For, Label: name})
		faults = append(faults, []string{name, seconds(f.At), f.Detail()})
		power = power || f.Kind == bench.FaultPower
	}
	if power {
		p.Facts = append(p.Facts, "Each node had an ext4 image on that file system, whose unsynced writes a power loss discards.")
	} else {
		p.Warnings = append(p.Warnings, "No fault was a power loss. A kill leaves the kernel's cache intact, so this run does not test the flushes.")
	}
	p.Tables, p.Timelines, p.Details = []page.Table{balances}, []page.Timeline{chart}, faults
	return p
}
