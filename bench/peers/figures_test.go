package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"tercet.dev/tercet/bench"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestSpread(t *testing.T) {
	if s := spreadOf([]float64{3, 1, 2, 10}); s != (spread{1, 2.5, 10, 4}) {
		t.Errorf("%+v", s)
	}
	if s := spreadOf(nil); s.text(rateText) != "–" {
		t.Errorf("nothing is %q", s.text(rateText))
	}
	if got := spreadOf([]float64{12345, 11000, 13500}).text(rateText); got != "12,300 ±10%" {
		t.Errorf("%q", got)
	}
}

// sample is a run of two rounds in which Tercet's leader beats every peer but Kvrocks and its follower does not.
func sample(name string) *results {
	lines, _ := selectLines(reportShape.lines(), []string{name})
	l := lineResult{line: lines[0], Done: make([]round, 2)}
	l.Rounds = 2
	speed := map[string]float64{
		"tercet/resp": 3000, "tercet/resp-follower": 1000, sysValkey: 500, sysAlways: 1500, sysFloor: 4000, sysKvrocks: 5000,
		"tercet/go-redis": 2400, "valkey/go-redis": 1600, "tercet/http": 1800, "tercet+5ms/resp": 160, "tercet+rtt5/resp": 100,
	}
	for n := range l.Done {
		for _, c := range l.Contenders {
			m := measurement{Contender: c, Error: "it fell over"}
			if v := speed[c.String()] * (0.9 + 0.2*float64(n)); v > 0 {
				m = measurement{Contender: c, Rate: v, ServerMicros: 6e4 / v, P50: int64(1e6 / v)}
			}
			l.Done[n].Turns = append(l.Done[n].Turns, m)
		}
	}
	return &results{
		Format: resultsFormat, Lines: []lineResult{l}, Systems: []systemResult{
			{Name: sysValkey, Version: "Valkey 9"}, {Name: sysAlways, Version: "NATS 2"}, {Name: sysKvrocks, Version: "Kvrocks 2"},
		},
		Kill: &bench.DisruptReport{Timeline: []bench.TimelineStep{{Acknowledged: 5}, {Failed: 2}, {Acknowledged: 3}}},
	}
}

func TestRender(t *testing.T) {
	for name, wants := range map[string][]string{
		"get": {
			"| no WAIT: GET, 50 clients | 3,000 ±10% | 1,000 ±10% | Kvrocks 5,000 ±10% | 0.60 | – | Valkey 500 |",
			"| no WAIT: GET, 50 clients | 20.2 µs ±10% | 60.6 µs ±10% | 121.2 µs ±10% | 12.1 µs ±10% |", "(no-wait.svg)",
			"- no WAIT: GET, 50 clients: behind Kvrocks, with clients at the leader and at a follower.",
		},
		"clients-1": {"| Valkey 2.02 ms ±10% | 6.00 |", "| the leader | 5.98 ms | 9.76 ms | 1 | 2 |", "(latency.svg)"},
		"clients-256": {
			"| client library: publish, 256 clients | 2,400 ±10% | – | Valkey 1,600 ±10% | 1.50 | – | NATS 1,500 |",
			"| publish, 256 clients | 3,000 ±10% | 1,000 ±10% | NATS, as above | 2.00 | 4,000 ±10% | Valkey 500 |",
			"| HTTP: publish, 256 clients | 1,800 ±10% | – | NATS, as above | 1.20 | – | – |", ": behind NATS, with clients at a follower.",
			"`rabbitmq` has no result from round 1 on: it fell over", "(throughput.svg)", "(leader-kill.svg)",
		},
	} {
		dir := t.TempDir()
		if err := write(sample(name), dir); err != nil {
			t.Fatal(err)
		}
		if err := run(t.Context(), []string{"render", "-out", dir}); err != nil {
			t.Fatal(err)
		}
		text, _ := os.ReadFile(filepath.Join(dir, "report.md"))
		for _, want := range wants {
			if !strings.Contains(string(text), want) {
				t.Errorf("%s lacks %q:\n%s", name, want, text)
			}
		}
	}
}

func TestRenderVolumes(t *testing.T) {
	lines, _ := selectLines(reportShape.lines(), []string{"volume-batch"})
	r := &results{Lines: []lineResult{{line: lines[0], Done: make([]round, 1)}}}
	for i, c := range lines[0].Contenders {
		r.Systems = append(r.Systems, systemResult{Name: c.System, Version: c.System + " 1"})
		r.Lines[0].Done[0].Turns = append(r.Lines[0].Done[0].Turns, measurement{Contender: c, Rate: []float64{600, 300, 100, 400, 200}[i]})
	}
	text := markdown(r, nil)
	if !strings.Contains(text, "| publish, 16 clients, batches of 100 | 600 | 300 | 100 | 400 | 200 | 1.50 |") || strings.Contains(text, "## Throughput") {
		t.Errorf("want the row in the table of volumes alone:\n%s", text)
	}
}

func TestRenderGrowth(t *testing.T) {
	text := markdown(&results{Growth: []growthStep{{
		Kind: "keys", Target: 10_000_000, Stored: 7_654_321, RSS: 900 << 20, Restart: 2500 * time.Millisecond,
		Write: measurement{Rate: 20_000, ServerMicros: 80}, Read: measurement{Rate: 30_000, ServerMicros: 40},
	}}}, nil)
	for _, want := range []string{
		"| 7,650,000 keys | 20,000 | 80.0 µs | 30,000 | 40.0 µs | 900 MiB | 2.5 s |", "Growth to 10,000,000 keys: the time limit ended it at 7,654,321.",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the page lacks %q:\n%s", want, text)
		}
	}
}

func TestSlowerGrowthIsListed(t *testing.T) {
	step := func(peer, kind string, target int64, writes, reads float64) growthStep {
		return growthStep{Peer: peer, Kind: kind, Target: target, Write: measurement{Rate: writes}, Read: measurement{Rate: reads}}
	}
	r := sample("get")
	r.Growth = []growthStep{
		step("", "messages", 1000, 1, 1),
		step("", "keys", 1000, 100, 900), step(sysKvrocks, "keys", 1000, 400, 800),
		step("", "keys", 9000, 500, 300), step(sysKvrocks, "keys", 9000, 200, 600),
	}
	want := "at a follower.\n- Writes with 1,000 keys: 0.25 of Kvrocks.\n- Reads with 9,000 keys: 0.50 of Kvrocks.\n\n"
	if text := markdown(r, nil); !strings.Contains(text, want) {
		t.Errorf("the page lacks %q:\n%s", want, text)
	}
}

func TestRenderBacklogsOfPeers(t *testing.T) {
	m := measurement{Rate: 2000, ServerMicros: 80}
	text := markdown(&results{
		Systems: []systemResult{{Name: sysKvrocks, Version: "Kvrocks 2"}, {Name: sysSmall, Version: "Tercet+256MiB 1"}},
		Growth:  []growthStep{{Peer: sysKvrocks, Kind: "keys", Stored: 1000, RSS: 9 << 20, Write: m, Read: m}},
		Jobs:    []jobStep{{System: sysSmall, Waiting: 1000, Add: m, Work: measurement{LostCores: 1}, Written: 1536, RSS: 9 << 20}},
	}, nil)
	for _, want := range []string{
		"| 1,000 keys in Kvrocks | 2,000 | 80.0 µs | 2,000 | 80.0 µs | 9 MiB | – |", "| Tercet, 1,000 | 2,000 | 80.0 µs |", "| 9 MiB | 1.5 KiB |",
		"1,000 BullMQ jobs in Tercet: other work took 1.0 CPUs",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the page lacks %q:\n%s", want, text)
		}
	}
}

func TestDisturbanceInvalidatesLine(t *testing.T) {
	const usual = 5 * time.Millisecond
	if why := (&round{Probes: [2]time.Duration{usual, 9 * time.Millisecond}}).disturbance(usual); why != "" {
		t.Errorf("a quiet round: %s", why)
	}
	for name, disturbed := range map[string]round{
		"slow probe":   {Probes: [2]time.Duration{usual, 11 * time.Millisecond}},
		"failed probe": {Probes: [2]time.Duration{0, usual}},
		"crowded turn": {Probes: [2]time.Duration{usual, usual}, Turns: []measurement{{LostCores: 0.7}}},
	} {
		r := sample("clients-256")
		r.Lines[0].Done[1].Disturbed = disturbed.disturbance(usual)
		if text := markdown(r, nil); !strings.Contains(text, "| invalid |") || strings.Contains(text, "±10%") {
			t.Errorf("%s:\n%s", name, text)
		}
	}
}

func TestSteps(t *testing.T) {
	for slower, want := range map[float64]int{0.1: 0, 6.2: 1, 11.1: 2} {
		if got := steps(spread{median: 0.6}, spread{median: slower}); got != want {
			t.Errorf("%v ms: %d steps, want %d", slower, got, want)
		}
	}
}

func TestOneCommitPerReport(t *testing.T) {
	r := &results{Version: "abc1234"}
	if err := r.resume(&results{Version: "abc1234-dirty"}); err != nil {
		t.Error(err)
	}
	if r.resume(&results{Version: "def5678"}) == nil {
		t.Error("another commit is accepted")
	}
}

func TestGrowthNamesItsCommit(t *testing.T) {
	r := &results{Version: "abc1234", Notes: []string{"Another note."}}
	for _, version := range []string{"def5678", "0123abc-dirty"} {
		if err := r.resumeGrowth(&results{Version: version, Command: "growth -again"}); err != nil {
			t.Fatal(err)
		}
	}
	if want := []string{"Another note.", "Growth was measured at 0123abc with `growth -again`, on " + bench.ThisMachine(".").CPU + "."}; !slices.Equal(r.Notes, want) {
		t.Errorf("notes %q, want %q", r.Notes, want)
	}
}

// TestLinkDelays checks only the lower bound, which holds on any machine.
func TestLinkDelays(t *testing.T) {
	h := newHost()
	defer h.close()
	if got, err := h.roundTrip(zoneRTT); err != nil || got < zoneRTT {
		t.Errorf("a round trip of %s, %v", got, err)
	}
}

// TestSmokeClaims: the smoke run names what it did not try, and fails for what is built here and for proofs that prove nothing.
func TestSmokeClaims(t *testing.T) {
	r := &results{Systems: []systemResult{{Name: sysTercet}, {Name: sysRabbit}}}
	if got := r.outcome(time.Minute); !strings.HasPrefix(got, "every driver works") {
		t.Errorf("%q", got)
	}
	r.Systems[1].Skipped = "not installed: apt-get install rabbitmq-server"
	if got := r.outcome(time.Minute); strings.Contains(got, "every driver works") || !strings.Contains(got, "rabbitmq (not installed") {
		t.Errorf("%q", got)
	}
	if err := check(r); err != nil {
		t.Errorf("a package that is not installed: %v", err)
	}
	r.Systems[0].Skipped = "not installed: make bench-build"
	if err := check(r); err == nil {
		t.Error("a program that was not built is accepted")
	}
	failed := sample("clients-256")
	failed.Systems = append(failed.Systems, systemResult{Name: sysTercet}, systemResult{Name: sysRabbit}, systemResult{Name: sysFloor})
	if err := check(failed); err == nil || err.Error() != "clients-256, rabbitmq: no result" {
		t.Errorf("a failed turn: %v", err)
	}

	proof := func() *bench.DurabilityReport {
		return &bench.DurabilityReport{
			Faults: []bench.FaultDone{{Kind: bench.FaultPause}, {Kind: bench.FaultKill}}, Balance: bench.Balance{Acknowledged: 9},
			Zones: make([]bench.ZoneBalance, 3), Equal: true,
		}
	}
	if err := checkDurability(proof()); err != nil {
		t.Error(err)
	}
	for name, spoil := range map[string]func(*bench.DurabilityReport){
		"no kill":           func(r *bench.DurabilityReport) { r.Faults = r.Faults[:1] },
		"no messages":       func(r *bench.DurabilityReport) { r.Balance.Acknowledged = 0 },
		"a zone is missing": func(r *bench.DurabilityReport) { r.Zones = r.Zones[:2] },
		"a zone lost one":   func(r *bench.DurabilityReport) { r.Zones[1].Lost = 1 },
		"unequal replicas":  func(r *bench.DurabilityReport) { r.Equal = false },
	} {
		r := proof()
		spoil(r)
		if checkDurability(r) == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestLinesAreSound(t *testing.T) {
	seen := map[string]bool{}
	systems := map[string]bool{}
	for _, s := range allSystems("bin") {
		systems[s.name()] = true
	}
	for _, s := range []shape{reportShape, smokeShape} {
		for _, l := range s.lines() {
			w := l.W
			w.Topic = "t"
			if l.Worker != "" { // a client library splits a batch into requests
				w.Batch = min(w.Batch, 100)
			}
			if err := w.Validate(); err != nil {
				t.Errorf("%s: %v", l.Name, err)
			}
			if !s.counted && seen[l.Name] {
				t.Errorf("%s stands twice", l.Name)
			}
			seen[l.Name] = true
			for _, c := range l.Contenders {
				if !systems[c.System] {
					t.Errorf("%s: no system %s", l.Name, c.System)
				}
			}
		}
	}
	if _, err := selectLines(reportShape.lines(), []string{"no-such-line"}); err == nil {
		t.Error("a line that does not exist was selected")
	}
}
