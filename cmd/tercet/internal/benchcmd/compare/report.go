package compare

import (
	"slices"
	"time"

	"tercet.dev/tercet/bench"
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
	// Eviction is set if the run was stopped for one, and Limited if it wrote less than usual.
	Eviction *target.Eviction `json:"eviction,omitempty"`
	Limited  string           `json:"limited,omitempty"`
	// Warnings name the servers whose evictions could not be watched.
	Warnings []string `json:"warnings,omitempty"`
}

// A Server is one port that was measured.
type Server struct {
	target.Description
	Beside bool `json:"beside,omitempty"`
}

// A Row has the figures of one workload.
type Row struct {
	// Name is the Workload's, and says so if Wait is set: each write at a side with replicas then waits for them all.
	Name     string   `json:"name"`
	Workload string   `json:"workload"`
	Wait     bool     `json:"wait,omitempty"`
	Server   Figures  `json:"server"`
	Beside   *Figures `json:"beside,omitempty"`
	// Ratios has, for each round, the server's rate divided by the other's. It is missing if a side has failed.
	Ratios []float64 `json:"ratios,omitempty"`
}

// Figures are one side's.
type Figures struct {
	// Rates has the messages a second of each round.
	Rates []float64 `json:"rates"`
	// Latency is that of a request, over all rounds. For consumers it is that of the receive.
	Latency bench.Percentiles `json:"latency"`
	Errors  int64             `json:"errors"`
	// Failure says why a turn has no result. The side then skips the workload's other rounds.
	Failure string `json:"failure,omitempty"`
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

func newRow(workload string, wait bool, sides ...*tally) Row {
	row := Row{Name: workload, Workload: workload, Wait: wait, Server: sides[0].Figures}
	if wait {
		row.Name += ", with WAIT"
	}
	if len(sides) == 1 {
		return row
	}
	row.Beside = &sides[1].Figures
	if row.Server.Failure == "" && row.Beside.Failure == "" {
		for round, rate := range row.Server.Rates {
			row.Ratios = append(row.Ratios, rate/row.Beside.Rates[round])
		}
	}
	return row
}

// Incomplete counts the rows in which a side has no result.
func (r *Report) Incomplete() (rows int) {
	for _, row := range r.Rows {
		if row.Server.Failure != "" || row.Beside != nil && row.Beside.Failure != "" {
			rows++
		}
	}
	return rows
}

func median(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }

// noise is the least difference that counts as one, even if all rounds agree.
const noise = 0.05

// side returns 1 for a win and -1 for a loss, but only if every round shows it.
func (row Row) side() int {
	switch {
	case slices.Min(row.Ratios) > 1+noise:
		return 1
	case slices.Max(row.Ratios) < 1/(1+noise):
		return -1
	}
	return 0
}

// pair returns the two servers that are compared. The second is the zero Server without a comparison.
func (r *Report) pair() (server, beside Server) {
	for _, s := range r.Servers {
		if s.Beside {
			beside = s
		} else {
			server = s
		}
	}
	return server, beside
}

// names returns what the report calls the two sides. The second is empty without a comparison.
func (r *Report) names() (server, beside string) {
	own, other := r.pair()
	if other.Product() == own.Product() {
		return own.Product(), "the other " + other.Product()
	}
	return own.Product(), other.Product()
}

func (r *Report) nameOf(s Server) string {
	server, beside := r.names()
	if s.Beside {
		return beside
	}
	return server
}
