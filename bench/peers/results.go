package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

const resultsFormat = 3

// results is the raw data of a run, as stored in results.json.
type results struct {
	Format  int            `json:"format"`
	Command string         `json:"command"`
	Version string         `json:"version"`
	At      time.Time      `json:"at"`
	Took    time.Duration  `json:"took"`
	Machine bench.Machine  `json:"machine"`
	Systems []systemResult `json:"systems"`
	Lines   []lineResult   `json:"lines"`
	// Sync is the median fsync time of all disk probes. RoundTrip is the measured round trip of a simulated cross-zone link.
	Sync      time.Duration `json:"sync"`
	RoundTrip time.Duration `json:"roundTrip,omitempty"`

	Growth     []growthStep            `json:"growth,omitempty"`
	Jobs       []jobStep               `json:"jobs,omitempty"`
	Kill       *bench.DisruptReport    `json:"kill,omitempty"`
	Durability *bench.DurabilityReport `json:"durability,omitempty"`
	// Profiles lists the functions that used the most CPU on each node, as pprof prints them.
	Profiles string `json:"profiles,omitempty"`
	// Notes list the failures that belong to no particular workload.
	Notes []string `json:"notes,omitempty"`
}

type systemResult struct {
	Name string `json:"name"`
	// Version is the system's product name followed by its version.
	Version string `json:"version,omitempty"`
	Promise string `json:"promise"`
	// Skipped says why the system was not measured.
	Skipped string `json:"skipped,omitempty"`
}

type lineResult struct {
	line
	Done []round `json:"done"`
}

// round holds one measurement of every system on a workload, and the disk's fsync time before and after them.
type round struct {
	Probes [2]time.Duration `json:"probes"`
	Turns  []measurement    `json:"turns"`
	// Disturbed says why these measurements are invalid, such as a slow disk or other load on the machine. It is empty if they are
	// valid.
	Disturbed string `json:"disturbed,omitempty"`
}

// measurement is the result of one system and client type in one round of a workload.
type measurement struct {
	Contender contender `json:"contender"`
	// Elapsed is the length of the measured period.
	Elapsed time.Duration `json:"elapsed"`
	// Rate is the throughput in messages per second: of acknowledgements if the workload has consumers, and otherwise of publishes.
	Rate float64 `json:"rate"`
	// P50 and P99 are latency percentiles in microseconds. They measure end-to-end latency if the workload is timed, receive latency
	// if it has no publishers, and otherwise publish latency.
	P50    int64            `json:"p50us"`
	P99    int64            `json:"p99us"`
	Failed map[string]int64 `json:"failed,omitempty"`
	// ServerMicros and ClientMicros are CPU time per message.
	ServerMicros float64 `json:"serverUs"`
	ClientMicros float64 `json:"clientUs"`
	// LostCores is the average number of CPUs taken by other programs and the hypervisor.
	LostCores float64 `json:"lostCores"`
	// Error says why there is no result.
	Error string `json:"error,omitempty"`
}

// system returns the record of a system, or nil.
func (r *results) system(name string) *systemResult {
	if i := slices.IndexFunc(r.Systems, func(s systemResult) bool { return s.Name == name }); i >= 0 {
		return &r.Systems[i]
	}
	return nil
}

// line returns the results of the named workload, or nil.
func (r *results) line(name string) *lineResult {
	if i := slices.IndexFunc(r.Lines, func(l lineResult) bool { return l.Name == name }); i >= 0 {
		return &r.Lines[i]
	}
	return nil
}

// resume notes that run measures some workloads again. It returns an error unless run is of the same commit, because the report's
// workloads are compared with each other.
func (r *results) resume(run *results) error {
	if run.commit() != r.commit() {
		return fmt.Errorf("the report is of %s and this is %s: its workloads have one commit, so run it without -again", r.Version, run.Version)
	}
	r.Notes = append(r.Notes, fmt.Sprintf("Measured again at the same commit with `%s`.", run.Command))
	return nil
}

func (r *results) resumeGrowth(run *results) error {
	return r.resumePart(run, "Growth was measured at ")
}

func (r *results) resumeWorkers(run *results) error {
	return r.resumePart(run, "The workers were measured at ")
}

func (r *results) resumeJobs(run *results) error {
	return r.resumePart(run, "BullMQ's jobs and backlog were measured at ")
}

// resumePart notes that run replaces rows that are compared with no others, so they may be of another commit.
func (r *results) resumePart(run *results, prefix string) error {
	r.Notes = slices.DeleteFunc(r.Notes, func(note string) bool { return strings.HasPrefix(note, prefix) })
	r.Notes = append(r.Notes, fmt.Sprintf("%s%s with `%s`, on %s.", prefix, run.commit(), run.Command, bench.ThisMachine(".").CPU))
	return nil
}

// commit returns the git revision without "-dirty", since writing the report itself modifies the working tree.
func (r *results) commit() string { return strings.TrimSuffix(r.Version, "-dirty") }

func read(dir string) (*results, error) {
	file := filepath.Join(dir, "results.json")
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var res results
	if err := json.Unmarshal(text, &res); err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	if res.Format != resultsFormat {
		return nil, fmt.Errorf("%s is from another version of this program: run make bench-report", file)
	}
	return &res, nil
}

// write replaces results.json atomically.
func write(res *results, dir string) error {
	text, err := json.MarshalIndent(res, "", " ")
	if err != nil {
		return err
	}
	if err := writeFile(dir, "results.json.new", string(text)+"\n"); err != nil {
		return err
	}
	return os.Rename(filepath.Join(dir, "results.json.new"), filepath.Join(dir, "results.json"))
}

func writeFile(dir, name, text string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644)
}
