//go:build !portable

package e2e

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/test/harness"
)

// cellCPU must leave enough of the machine to the clients, or three cells cannot use their quotas.
var cellCPU = flag.Float64("cell-cpu", 0.15, "CPUs that each capped node of the cell benchmarks may use; at least 0.1")

// cpuPeriod is the period of that quota. The kernel accepts no quota below 1 ms.
const cpuPeriod = 10 * time.Millisecond

// cappedClusters makes clusters whose nodes each start in a cgroup with a CPU quota. It skips the benchmark if it cannot create one.
func cappedClusters(b *testing.B, count int) []*harness.Cluster {
	parent, cpuQuota := "/sys/fs/cgroup/cpu", time.Duration(*cellCPU*float64(cpuPeriod)).Round(time.Microsecond)
	limits := [][2]string{{"cpu.cfs_period_us", fmt.Sprint(cpuPeriod.Microseconds())}, {"cpu.cfs_quota_us", fmt.Sprint(cpuQuota.Microseconds())}}
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		parent = "/sys/fs/cgroup"
		limits = [][2]string{{"../cgroup.subtree_control", "+cpu"}, {"cpu.max", fmt.Sprint(cpuQuota.Microseconds(), cpuPeriod.Microseconds())}}
	}
	return newClusters(b, count, harness.Options{Wrap: func(string) []string {
		dir, err := os.MkdirTemp(parent, "tercet-bench-")
		if err != nil {
			b.Skipf("needs root and the cpu cgroup controller: %v", err)
		}
		// This runs after the node has been killed. The group stays busy briefly after that.
		b.Cleanup(func() {
			if err := harness.Poll(10*time.Second, func() error { return os.Remove(dir) }); err != nil {
				b.Error(err)
			}
		})
		for _, limit := range limits {
			if err := os.WriteFile(filepath.Join(dir, limit[0]), []byte(limit[1]), 0); err != nil {
				b.Skipf("needs root and the cpu cgroup controller: %v", err)
			}
		}
		return []string{"sh", "-c", `echo $$ > "$0/cgroup.procs" && exec "$@"`, dir}
	}})
}

// cpuTime returns the CPU time that the nodes have used so far.
func cpuTime(b *testing.B, nodes []*harness.Node) (total time.Duration) {
	for _, n := range nodes {
		var t unix.Timespec
		// The clock ID that clock_getcpuclockid(3) returns.
		if err := unix.ClockGettime(int32(^n.Process().PID<<3|2), &t); err != nil {
			b.Fatal(err)
		}
		total += time.Duration(t.Nano())
	}
	return total
}

// cpuMeter measures whether the quotas limit a run, or the machine does.
type cpuMeter struct {
	b     *testing.B
	cells []*harness.Cluster
	// used has the CPU time of each node, and under nil that of the clients.
	used map[*harness.Node]time.Duration
}

// toggle starts the measurement, and then ends it.
func (m *cpuMeter) toggle() {
	for _, n := range nodesOf(m.cells...) {
		m.used[n] = cpuTime(m.b, []*harness.Node{n}) - m.used[n]
	}
	var own unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &own); err != nil {
		m.b.Fatal(err)
	}
	m.used[nil] = time.Duration(own.Utime.Nano()+own.Stime.Nano()) - m.used[nil]
}

// percentages returns how much of its quota the busiest node of a cell used on average, and how much
// of the machine all nodes and the clients used.
func (m *cpuMeter) percentages(elapsed time.Duration) (quota, machine float64) {
	total := m.used[nil]
	for _, c := range m.cells {
		var busiest time.Duration
		for _, n := range c.Nodes {
			busiest, total = max(busiest, m.used[n]), total+m.used[n]
		}
		quota += 100 * busiest.Seconds() / elapsed.Seconds() / *cellCPU / float64(len(m.cells))
	}
	return quota, 100 * total.Seconds() / elapsed.Seconds() / float64(runtime.NumCPU())
}

// samples holds each figure of each round, by unit.
type samples map[string][]float64

func (s samples) add(unit string, value float64) { s[unit] = append(s[unit], value) }

// report reports the medians and logs all rounds.
func (s samples) report(b *testing.B) {
	for unit, values := range s {
		b.ReportMetric(slices.Sorted(slices.Values(values))[len(values)/2], unit)
		b.Logf("%s: %.5g", unit, values)
	}
}

// cellLoad is a closed loop of single 1 KiB publishes, with the same number of clients on every node.
func cellLoad(topic string, nodes []*harness.Node, d time.Duration) bench.Workload {
	return bench.Workload{Topic: topic, Publishers: 48 * len(nodes), Size: 1024, Batch: 1, Warmup: time.Second, Duration: d, Retention: time.Hour}
}

// runLoad runs a workload through some nodes, and returns the CPU time that all nodes of the installation used while it was measured.
func runLoad(b *testing.B, in *installation, via []*harness.Node, w bench.Workload, hooks bench.Hooks) (r *bench.Result, cpu time.Duration) {
	driver := &bench.HTTPDriver{Workload: w}
	for _, n := range via {
		driver.Addrs = append(driver.Addrs, n.HTTP)
	}
	begin, end := hooks.Begin, hooks.End
	hooks.Begin = func() {
		cpu = cpuTime(b, nodesOf(in.cells...))
		if begin != nil {
			begin()
		}
	}
	hooks.End = func() {
		cpu = cpuTime(b, nodesOf(in.cells...)) - cpu
		if end != nil {
			end()
		}
	}
	if err := driver.Prepare(); err != nil {
		b.Fatal(err)
	}
	r, err := bench.Run(b.Context(), w, driver, hooks)
	if err != nil {
		b.Fatal(err)
	}
	if len(r.Failed) > 0 {
		b.Logf("%s: failed requests: %v", w.Topic, r.Failed)
	}
	return r, cpu
}

// BenchmarkCellThroughput publishes, receives and acknowledges on one topic, in one cell and in three by turns. Only the balancer
// spreads the topic. The ratio measures scaling only if three-quota-% is about as high as one-quota-%;
// otherwise lower -cell-cpu. separate-ratio is that of three unrelated clusters, which is the most that
// this machine allows.
func BenchmarkCellThroughput(b *testing.B) {
	one, three := startCells(b, cappedClusters(b, 1)...), startCells(b, cappedClusters(b, 3)...)
	three.call(http.MethodPatch, "/v1/cells", map[string]int{"windowSeconds": 3, "disk": 1}, nil) // a full disk would leave no cell with room
	separate := []*installation{one, startCells(b, cappedClusters(b, 1)...), startCells(b, cappedClusters(b, 1)...)}
	s := samples{}
	load := func(in *installation, d time.Duration, hooks bench.Hooks) (r *bench.Result, messages float64, cpu time.Duration) {
		nodes := nodesOf(in.cells...)
		w := cellLoad("hot", nodes, d)
		w.Consumers, w.Group, w.ReceiveMax = 4*len(nodes), "g", 100
		r, cpu = runLoad(b, in, nodes, w, hooks)
		return r, float64(min(r.Messages, r.Acknowledged)), cpu
	}
	runSeparate := func(d time.Duration) float64 {
		var rates [3]float64
		var running sync.WaitGroup
		for i, in := range separate {
			running.Go(func() {
				r, messages, _ := load(in, d, bench.Hooks{})
				rates[i] = messages / r.Elapsed.Seconds()
			})
		}
		running.Wait()
		return rates[0] + rates[1] + rates[2]
	}
	run := func(in *installation, d time.Duration) (rate float64) {
		meter := cpuMeter{b, in.cells, map[*harness.Node]time.Duration{}}
		r, messages, cpu := load(in, d, bench.Hooks{Begin: meter.toggle, End: meter.toggle})
		name := map[*installation]string{one: "one", three: "three"}[in]
		quota, machine := meter.percentages(r.Elapsed)
		s.add(name+"-msg/s", messages/r.Elapsed.Seconds())
		s.add(name+"-cpu-µs/msg", float64(cpu.Microseconds())/messages)
		s.add(name+"-quota-%", quota)
		s.add(name+"-machine-%", machine)
		return messages / r.Elapsed.Seconds()
	}
	began := time.Now()
	for run(three, 9*time.Second); len(three.route("hot").Open) < 3; run(three, 4*time.Second) {
		if time.Since(began) > time.Minute {
			var cells wire.Cells
			three.call(http.MethodGet, "/v1/cells", nil, &cells)
			b.Fatalf("the balancer has not spread the topic: %+v", cells)
		}
	}
	b.Logf("within %v: %s", time.Since(began).Round(time.Second), three.route("hot").Reason)
	runSeparate(9 * time.Second)
	clear(s)
	for b.Loop() {
		rate := run(one, 4*time.Second)
		s.add("ratio", run(three, 4*time.Second)/rate)
		s.add("separate-ratio", runSeparate(4*time.Second)/rate)
	}
	s.report(b)
}

// BenchmarkCellForwarding publishes through the nodes of the topic's cell and through those of another cell by turns. With quotas the
// second cell adds its own CPU time, and without them both compete for the machine's.
func BenchmarkCellForwarding(b *testing.B) {
	for _, name := range []string{"capped", "uncapped"} {
		b.Run(name, func(b *testing.B) {
			clusters := newClusters(b, 2, harness.Options{})
			if name == "capped" {
				clusters = cappedClusters(b, 2)
			}
			in := startCells(b, clusters...)
			in.call(http.MethodPatch, "/v1/cells", map[string]any{"enabled": false}, nil)
			s := samples{}
			run := func(name string, via *harness.Cluster) float64 {
				r, cpu := runLoad(b, in, via.Nodes, cellLoad("t", via.Nodes, 2*time.Second), bench.Hooks{})
				s.add(name+"-msg/s", r.MessagesPerSecond())
				s.add(name+"-cpu-µs/msg", float64(cpu.Microseconds())/float64(r.Messages))
				return r.MessagesPerSecond()
			}
			for b.Loop() {
				direct := run("direct", clusters[0])
				s.add("ratio", run("forwarded", clusters[1])/direct)
			}
			s.report(b)
		})
	}
}

// BenchmarkCellRouteChange moves and then spreads a topic that takes 300 publishes per second with idempotency keys through nine capped
// nodes. The pause is the longest time from when a publish was due until it succeeded.
func BenchmarkCellRouteChange(b *testing.B) {
	in := startCells(b, cappedClusters(b, 3)...)
	in.call(http.MethodPatch, "/v1/cells", map[string]any{"enabled": false}, nil)
	nodes := nodesOf(in.cells...)
	s := samples{}
	round := 0
	for b.Loop() {
		round++
		topic := fmt.Sprint("t", round)
		for i, change := range []string{"none", "move", "spread"} {
			w := cellLoad(topic, nodes, 2*time.Second)
			w.Publishers, w.Rate, w.Keyed, w.Seed = 8*len(nodes), 300, true, uint64(i+1)
			var request sync.WaitGroup
			var took time.Duration
			var err error
			r, _ := runLoad(b, in, nodes, w, bench.Hooks{Begin: func() {
				request.Go(func() {
					began := time.Now()
					if body := map[string]any{"move": map[string]int{"cell": 1}}[change]; change != "none" {
						err = callNode(b.Context(), nodes[0], http.MethodPost, "/v1/topics/"+topic+"/"+change, body, nil)
					}
					took = time.Since(began)
				})
			}})
			request.Wait()
			if err != nil || len(r.Failed) > 0 || took > w.Duration*3/4 {
				b.Fatal(cmp.Or(err, errors.New("publishes failed, or the change outlasted the measurement")), took)
			}
			s.add(change+"-pause-ms", float64(r.Publish.Max().Milliseconds()))
		}
	}
	s.report(b)
}

// BenchmarkCellIdle reports what each further cell costs an idle node, in the first cell and in another, from the difference between two
// cells and eight. Run it with -benchtime 1x.
func BenchmarkCellIdle(b *testing.B) {
	const few, many, period = 2, 8, 6 * time.Second
	clusters := newClusters(b, many, harness.Options{})
	// measure returns the mean figures of the nodes of the first two cells.
	measure := func() map[string]float64 {
		time.Sleep(2 * time.Second) // handshakes are not idle cost
		before := []time.Duration{cpuTime(b, clusters[0].Nodes), cpuTime(b, clusters[1].Nodes)}
		time.Sleep(period)
		figures := map[string]float64{}
		for i, name := range []string{"first", "other"} {
			nodes := clusters[i].Nodes
			count := float64(len(nodes))
			figures[name+"-millicores"] = 1000 * (cpuTime(b, nodes) - before[i]).Seconds() / period.Seconds() / count
			for _, n := range nodes {
				status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.Process().PID))
				_, line, _ := strings.Cut(string(status), "RssAnon:")
				var kib float64
				if _, missing := fmt.Sscan(line, &kib); missing != nil {
					b.Fatal(err, missing)
				}
				fds, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", n.Process().PID))
				figures[name+"-KiB"] += kib / count
				figures[name+"-fds"] += float64(len(fds)) / count
			}
		}
		return figures
	}
	for b.Loop() {
		in := startCells(b, clusters[:few]...)
		before := measure()
		startClusters(clusters[few:]...)
		in.add(clusters[few:]...)
		after := measure()
		for unit := range after {
			b.Logf("%s: %.1f with %d cells, %.1f with %d", unit, before[unit], few, after[unit], many)
			b.ReportMetric((after[unit]-before[unit])/(many-few), unit+"/cell")
		}
	}
}
