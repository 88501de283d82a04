package benchcmd

import (
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/page"
)

// page lays the summary out, for the terminal and for HTML.
func (r *summary) page() page.Page {
	m := r.Loads[0].Machine
	p := page.Page{
		Title: "Benchmark of Tercet", Command: commandLine(), Version: r.Version, At: r.Loads[0].At, Machine: m,
		Conclusion: r.conclusion(),
		Facts: []string{
			fmt.Sprintf("Tercet %s on %s. Three nodes and the clients share %d CPUs.", r.Version, m.Platform, m.CPUs),
			r.storage.String(),
			fmt.Sprintf("Each publish waits for that, which limits one client to about %s requests a second.",
				bench.FormatCount(r.storage.RequestLimit())),
			"Each row is one short run, without TLS. A pause is the longest time without an acknowledgement.",
		},
	}
	if warning := r.storage.Warning(); warning != "" {
		p.Warnings = append(p.Warnings, warning)
	}
	loads := page.Table{{"messages of " + bench.FormatBytes(int64(r.Size)), "messages/s", "p50 ms", "p99 ms", "errors"}}
	var busiest bench.CPUReport
	for i, l := range r.Loads {
		rate, latency := l.MessagesPerSecond, l.Latency
		if l.ReceiveLatency != nil {
			rate, latency = l.AcknowledgedPerSecond, *l.ReceiveLatency
		}
		var failed int64
		for _, n := range l.Result.Failed {
			failed += n
		}
		loads = append(loads, []string{
			r.loadName(i), bench.FormatCount(rate), page.Milliseconds(latency.P50), page.Milliseconds(latency.P99), fmt.Sprint(failed),
		})
		if l.CPU != nil && l.CPU.LostCores() > busiest.LostCores() {
			busiest = *l.CPU
		}
	}
	if busiest.Busy() {
		p.Warnings = append(p.Warnings, page.BusyWarning(busiest.LostCores()))
	}
	faults := page.Table{{"while publishing to both ports", "acknowledged", "lost", "duplicated", "pause"}}
	for i, f := range r.Faults {
		b, name := f.Balance, summaryFaults[i].name
		faults = append(faults, []string{name, count(b.Acknowledged), fmt.Sprint(b.Lost), fmt.Sprint(b.Duplicates), pauseText(f)})
		band := page.Band{Kind: page.Fault, At: f.DisruptedAt, Label: "fault"}
		if f.Delay > 0 {
			band.For = f.Workload.Duration - f.DisruptedAt
			p.Facts = append(p.Facts,
				fmt.Sprintf("The slow disk takes %s more for each sync. Its pause lasts until publishes are back at 0.7 of their rate.", f.Delay))
		}
		chart := page.Timeline{Title: name, Bands: []page.Band{band}}
		for _, step := range f.Timeline[:min(len(f.Timeline), int(f.Workload.Duration/bench.TimelineEvery))] {
			chart.Counts = append(chart.Counts, step.Acknowledged)
		}
		p.Timelines = append(p.Timelines, chart)
	}
	p.Tables = []page.Table{loads, faults}
	if r.Connector != nil {
		p.Tables = append(p.Tables, connectorTable(r.Connector))
	}
	return p
}

// conclusion gives the highest rate and the lowest latency of publishes, and what the faults cost.
func (r *summary) conclusion() []string {
	rate, latency := 0.0, r.Loads[0].Latency.P50
	for _, l := range r.Loads {
		if l.ReceiveLatency == nil {
			rate, latency = max(rate, l.MessagesPerSecond), min(latency, l.Latency.P50)
		}
	}
	return []string{
		fmt.Sprintf("Three nodes on this machine acknowledged up to %s messages a second, and a single publish took %s ms.",
			bench.FormatCount(rate), page.Milliseconds(latency)),
		r.faultsSentence(),
	}
}

func (r *summary) faultsSentence() string {
	var sum bench.Balance
	equal := true
	for _, f := range r.Faults {
		sum.Acknowledged += f.Balance.Acknowledged
		sum.Lost += f.Balance.Lost
		equal = equal && f.Equal
	}
	sentence := fmt.Sprintf("%s in %s.", lossSentence("They", sum.Lost, sum.Acknowledged), faultCount(len(r.Faults)))
	if !equal {
		sentence += statesDiffer
	}
	switch {
	case r.failure == nil:
		return sentence
	case sum.Lost == 0 && equal:
		return unfinishedSentence(r.failure)
	}
	return sentence + " " + page.Sentence("the next check did not finish: "+r.failure.Error())
}

// pauseText marks the pause as a lower bound if it lasted until the load ended.
func pauseText(f *bench.DisruptReport) string {
	switch middle := min(len(f.Timeline), int((f.DisruptedAt+f.Gap/2)/bench.TimelineEvery)); {
	case f.Delay > 0 && f.Recovered < 0:
		return "> " + seconds(f.Workload.Duration-f.DisruptedAt-time.Second) // a rate is taken over a second
	case f.Delay > 0:
		return seconds(f.Recovered)
	case !slices.ContainsFunc(f.Timeline[middle:], func(s bench.TimelineStep) bool { return s.Acknowledged > 0 }):
		return "> " + seconds(f.Gap)
	}
	return seconds(f.Gap)
}
