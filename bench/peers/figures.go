package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"tercet.dev/tercet/bench"
)

type spread struct {
	min, median, max float64
	n                int
}

func spreadOf(values []float64) spread {
	if len(values) == 0 {
		return spread{}
	}
	v := slices.Sorted(slices.Values(values))
	median := v[len(v)/2]
	if len(v)%2 == 0 {
		median = (median + v[len(v)/2-1]) / 2
	}
	return spread{v[0], median, v[len(v)-1], len(v)}
}

// text formats the median, followed by half the range as a percentage of the median: "12,300 ±4%".
func (s spread) text(format func(float64) string) string {
	switch s.n {
	case 0:
		return "–"
	case 1:
		return format(s.median)
	}
	return fmt.Sprintf("%s ±%.0f%%", format(s.median), 50*(s.max-s.min)/s.median)
}

// rateText writes a rate with three significant digits: 12,300.
func rateText(x float64) string {
	unit := math.Pow(10, max(0, math.Floor(math.Log10(x))-2))
	return countText(int64(math.Round(x/unit) * unit))
}

func countText(n int64) string { return strings.ReplaceAll(bench.FormatCount(float64(n)), " ", ",") }

func microsText(us float64) string { return fmt.Sprintf("%.1f µs", us) }

func millisText(ms float64) string { return fmt.Sprintf("%.2f ms", ms) }

// figure is a metric on which systems are compared, such as throughput or p99 latency.
type figure struct {
	name string
	// latency is set if the metric is a latency in milliseconds, so that lower is better.
	latency bool
	of      func(m *measurement) float64
}

var (
	rate = figure{"", false, func(m *measurement) float64 { return m.Rate }}
	p50  = figure{", p50", true, func(m *measurement) float64 { return millis(m.P50) }}
	p99  = figure{", p99", true, func(m *measurement) float64 { return millis(m.P99) }}
	// serverCPU is the servers' CPU time per operation, in microseconds. It has a table of its own.
	serverCPU = figure{of: func(m *measurement) float64 { return m.ServerMicros }}
)

func (f figure) format(x float64) string {
	if f.latency {
		return millisText(x)
	}
	return rateText(x)
}

// advantage returns the factor by which a's median is better than b's: higher for a rate, lower for a latency.
func (f figure) advantage(a, b spread) float64 {
	if f.latency {
		return b.median / a.median
	}
	return a.median / b.median
}

// invalid returns why a workload's results do not count, or "".
func (l *lineResult) invalid() string {
	for _, r := range l.Done {
		if r.Disturbed != "" {
			return r.Disturbed
		}
	}
	return ""
}

// spread returns the minimum, median and maximum of one system's metric over the rounds, or nothing if the results are invalid.
func (l *lineResult) spread(who contender, f figure) spread {
	if l.invalid() != "" {
		return spread{}
	}
	var values []float64
	for _, r := range l.Done {
		for i := range r.Turns {
			if m := &r.Turns[i]; m.Contender == who && m.Error == "" && f.of(m) > 0 {
				values = append(values, f.of(m))
			}
		}
	}
	return spreadOf(values)
}

// row is one metric of one workload in the comparison table, for one of Tercet's client types.
type row struct {
	figure
	title, invalid string
	// further is set if the row above has the same workload and metric, with another client type.
	further                 bool
	leader, follower, floor spread
	noWait                  bool
	// peers holds the other systems' results, best first.
	peers []peerFigure
}

type peerFigure struct {
	product string
	spread
	who contender
}

// ratio returns Tercet's advantage over the best peer.
func (w *row) ratio() string {
	if len(w.peers) == 0 || w.leader.n == 0 {
		return "–"
	}
	return fmt.Sprintf("%.2f", w.advantage(w.leader, w.peers[0].spread))
}

// comparisonSets have their rows in the main table.
var comparisonSets = []string{setReport, setLists, setWorkers, setValkey}

func (r *results) rows(sets ...string) []row {
	var all []row
	for i := range r.Lines {
		l := &r.Lines[i]
		if !slices.Contains(sets, l.Set) {
			continue
		}
		figures := []figure{rate}
		if l.Latency {
			figures = []figure{p50}
			if l.W.Timed {
				figures = append(figures, p99)
			}
		}
		for _, f := range figures {
			first := len(all)
			for _, own := range l.Contenders {
				if slices.Contains([]string{sysTercet, sysTercet + zoned, sysTercet + onVolume}, own.System) && !strings.HasSuffix(own.Way, atFollower) {
					w := r.row(l, own, f)
					w.further = len(all) > first
					all = append(all, w)
				}
			}
		}
	}
	return all
}

func (r *results) row(l *lineResult, own contender, f figure) row {
	w := row{figure: f, title: l.Title + f.name, invalid: l.invalid(), leader: l.spread(own, f), follower: l.spread(contender{own.System, own.Way + atFollower}, f)}
	w.noWait = l.NoWait
	w.title = map[string]string{wayHTTP: "HTTP: ", wayGoRedis: "client library: "}[own.Way] + w.title
	for _, c := range l.Contenders {
		switch s := l.spread(c, f); {
		case s.n == 0 || program(c.System) == sysTercet:
		case program(c.System) == sysValkey && (c.Way == wayGoRedis) != (own.Way == wayGoRedis):
		case program(c.System) == sysFloor:
			if own.Way == wayRESP {
				w.floor = s
			}
		default:
			product, _, _ := strings.Cut(r.system(c.System).Version, " ")
			w.peers = append(w.peers, peerFigure{product, s, c})
		}
	}
	slices.SortFunc(w.peers, func(a, b peerFigure) int { return cmp.Compare(1, f.advantage(a.spread, b.spread)) })
	return w
}
