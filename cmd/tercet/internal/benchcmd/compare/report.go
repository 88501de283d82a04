package compare

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/page"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
)

// A Report is the result of a Plan.
type Report struct {
	Command string    `json:"command"`
	Version string    `json:"version"`
	At      time.Time `json:"at"`
	// Machine is that of the clients, and OtherWork the most of its CPUs that other programs used.
	Machine   bench.Machine `json:"machine"`
	OtherWork float64       `json:"otherWork"`
	Size      int           `json:"size"`
	Turn      time.Duration `json:"turn"`
	Servers   []Server      `json:"servers"`
	Rows      []Row         `json:"rows"`
}

// A Server is one port that was measured.
type Server struct {
	target.Description
	Beside bool `json:"beside,omitempty"`
}

// A Row has the figures of one workload.
type Row struct {
	Name   string   `json:"name"`
	Server Figures  `json:"server"`
	Beside *Figures `json:"beside,omitempty"`
	// Ratios has, for each round, the server's rate divided by the other's.
	Ratios []float64 `json:"ratios,omitempty"`
}

// Figures are one side's.
type Figures struct {
	// Rates has the messages a second of each round.
	Rates []float64 `json:"rates"`
	// Latency is that of a request, over all rounds. For consumers it is that of the receive.
	Latency bench.Percentiles `json:"latency"`
	Errors  int64             `json:"errors"`
}

// A tally adds up one side's rounds.
type tally struct {
	Figures
	latency *bench.Histogram
}

func (t *tally) add(r *bench.Result, drains bool) {
	messages, latency := r.Messages, r.Publish
	if drains {
		messages, latency = r.Acknowledged, r.Receive
	}
	if t.latency == nil {
		t.latency = bench.NewHistogram()
	}
	t.latency.Merge(latency)
	t.Rates, t.Latency = append(t.Rates, float64(messages)/r.Elapsed.Seconds()), t.latency.Percentiles()
	for _, n := range r.Failed {
		t.Errors += n
	}
}

func newRow(name string, sides []tally) Row {
	row := Row{Name: name, Server: sides[0].Figures}
	if len(sides) > 1 {
		row.Beside = &sides[1].Figures
		for round, rate := range row.Server.Rates {
			row.Ratios = append(row.Ratios, rate/row.Beside.Rates[round])
		}
	}
	return row
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// noise is the least difference that counts as one, even if all rounds agree.
const noise = 0.05

// verdict names a win or a loss only if every round shows it.
func verdict(ratios []float64) string {
	switch {
	case slices.Min(ratios) > 1+noise:
		return "faster"
	case slices.Max(ratios) < 1/(1+noise):
		return "slower"
	}
	return "within the noise"
}

func (f *Figures) cells() []string {
	middle := median(f.Rates)
	spread := 100 * (slices.Max(f.Rates) - slices.Min(f.Rates)) / 2 / middle
	return []string{
		fmt.Sprintf("%s ±%.0f%%", bench.FormatCount(middle), spread),
		page.Milliseconds(f.Latency.P50), page.Milliseconds(f.Latency.P99), fmt.Sprint(f.Errors),
	}
}

// names returns the product names of the two sides. The second is empty without a comparison.
func (r *Report) names() (server, beside string) {
	for _, s := range r.Servers {
		product, _, _ := strings.Cut(s.Name, " ")
		if s.Beside {
			beside = product
		} else {
			server = product
		}
	}
	if beside == server {
		beside = "the other " + beside
	}
	return server, beside
}

// Page lays the report out, for the terminal and for HTML.
func (r *Report) Page() page.Page {
	server, beside := r.names()
	p := page.Page{
		Title: "Benchmark of " + server, Command: r.Command, Version: r.Version, At: r.At, Machine: r.Machine, Notes: r.notes(),
	}
	for _, s := range r.Servers {
		where := "on another machine"
		if s.Local {
			where = "on this machine"
		}
		p.Facts = append(p.Facts, fmt.Sprintf("%s at %s, %s. An acknowledged write is %s.",
			s.Name, strings.Join(s.Addresses, ", "), where, s.Acknowledgement))
	}
	heading := func(side string) []string {
		return []string{side + ", messages of " + bench.FormatBytes(int64(r.Size)), "messages/s", "p50 ms", "p99 ms", "errors"}
	}
	own, other := page.Table{heading(server)}, page.Table{heading(beside)}
	ratios := page.Table{{server + " ÷ " + beside, "ratio", "range", server + " is"}}
	for _, row := range r.Rows {
		own = append(own, append([]string{row.Name}, row.Server.cells()...))
		chart := page.Chart{Title: row.Name + ": messages a second in each round", Bars: []page.Series{{Name: server, Values: row.Server.Rates}}}
		if row.Beside != nil {
			other = append(other, append([]string{row.Name}, row.Beside.cells()...))
			ratios = append(ratios, []string{
				row.Name, fmt.Sprintf("%.2f", median(row.Ratios)),
				fmt.Sprintf("%.2f to %.2f", slices.Min(row.Ratios), slices.Max(row.Ratios)), verdict(row.Ratios),
			})
			chart.Bars = append(chart.Bars, page.Series{Name: beside, Values: row.Beside.Rates})
		}
		p.Charts = append(p.Charts, chart)
	}
	if p.Tables = []page.Table{own}; beside != "" {
		p.Title, p.Tables = server+" beside "+beside, []page.Table{own, other, ratios}
	}
	return p
}

func (r *Report) notes() []string {
	notes := []string{fmt.Sprintf("A rate is the median of %d rounds of up to %s, ± half their range. Latency is per request.", Rounds, r.Turn)}
	last := r.Servers[len(r.Servers)-1]
	if last.Beside {
		notes = append(notes, "The rounds alternate. Compare what an acknowledgement means on each side before you compare the rates.")
		if first := r.Servers[0]; first.Local != last.Local {
			notes = append(notes, "One side is on this machine and the other is not: one shares its CPUs with the clients, and the other pays for the network.")
		}
	}
	if slices.ContainsFunc(r.Servers, func(s Server) bool { return !s.Local }) {
		notes = append(notes, "This machine and its network can be the limit. Run the benchmark where your application runs.")
	}
	if (bench.CPUReport{Elapsed: time.Second, Others: time.Duration(r.OtherWork * float64(time.Second))}).Busy() {
		notes = append(notes, page.BusyNote(r.OtherWork))
	}
	return notes
}

// Text writes the report for a terminal.
func (r *Report) Text(w io.Writer) error { return r.Page().Text(w) }
