package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

// A line is one workload of the comparison, which each system under test runs in turn.
type line struct {
	Name  string         `json:"name"`
	Title string         `json:"title"`
	Set   string         `json:"set"`
	W     bench.Workload `json:"workload"`
	// Contenders are the systems and client types to measure. Each of them is measured Rounds times, alternating with the others.
	Contenders []contender `json:"contenders"`
	Rounds     int         `json:"rounds"`
	// Backlog, if set, is the number of messages that each system stores before the first round. In each turn a new consumer group then
	// receives and acknowledges them, until W ends or none is left.
	Backlog int64 `json:"backlog,omitempty"`
	// BullMQ runs BullMQ jobs under Node.js instead of publishing.
	BullMQ bool `json:"bullmq,omitempty"`
	// Waiting is the number of jobs that BullMQ's queue has when a turn begins.
	Waiting int64 `json:"waiting,omitempty"`
	// Worker, if set, is the language of a process that drains W.Messages with W.Consumers handlers, or sends them.
	Worker string `json:"worker,omitempty"`
	// List, if set, names the workload of Valkey list commands that the clients run instead of publishing.
	List string `json:"list,omitempty"`
	// Keys, if set, is the command, SET or GET, that the clients send instead of publishing, in pipelines of W.Batch. Each
	// picks one of Keyspace keys, which each system stores before the first round.
	Keys     string `json:"keys,omitempty"`
	Keyspace int64  `json:"keyspace,omitempty"`
	// NoWait is set if no client sends WAIT, so that a peer's reply waits for its primary's disk alone.
	NoWait bool `json:"noWait,omitempty"`
	// Latency makes the report compare latency instead of throughput: end-to-end latency if W.Timed is set, and otherwise publish
	// latency.
	Latency bool `json:"latency,omitempty"`
	// Fresh stops all clusters first, so that none carries the data and background work of earlier workloads.
	Fresh bool `json:"fresh,omitempty"`
	// SlowFollower slows one follower's volume during each turn's warm-up.
	SlowFollower bool `json:"slowFollower,omitempty"`
	// RoundTrip records the delay between the nodes of a line on volumes.
	RoundTrip time.Duration `json:"roundTrip,omitempty"`
	// program, if set, runs an external client instead of W, and returns its rate.
	program func(ctx context.Context, c cluster, w bench.Workload) (float64, error)
}

// The named sets of workloads.
const (
	setReport  = "report"
	setLists   = "lists"   // workloads of Valkey list commands; the report includes them too
	setWorkers = "workers" // the report includes these too
	setPush    = "push"    // and these
	setTLS     = "tls"     // and these
	setVolumes = "volumes" // and these
	setValkey  = "valkey"
	setExtra   = "extra" // workloads that run only when requested by name
)

// reportSets are in the order of their measurement.
var reportSets = []string{setReport, setLists, setWorkers, setPush, setTLS, setVolumes}

// The names of the systems. A suffix that starts with + names a variant of the same program.
const (
	sysTercet   = "tercet"
	sysAlways   = "jetstream-always"
	sysDefault  = "jetstream-default"
	sysValkey   = "valkey"
	sysKvrocks  = "kvrocks"
	sysPostgres = "postgres"
	sysRabbit   = "rabbitmq"
	sysFloor    = "floor"
	sysSmall    = "tercet+256MiB"
	sysAll      = "tercet+all"
	sysMajority = "tercet+majority"
	sysSlow1    = "tercet+1ms"
	sysSlow5    = "tercet+5ms"
	sysFar      = "tercet+rtt5"
	// zoned is the name suffix of a system that runs with a simulated cross-zone round trip (zoneRTT) between its nodes.
	zoned = "+rtt1"
)

const (
	zoneRTT = time.Millisecond
	// linePath is the name of the workload that also counts how many fsyncs and network round trips a publish waits for. Its systems
	// sysSlow5 and sysFar add the delay pathStep, far above the noise, to each of them.
	linePath = "clients-1"
	pathStep = 5 * time.Millisecond
)

// program is the name of a system without its variant.
func program(system string) string {
	name, _, _ := strings.Cut(system, "+")
	return name
}

// both returns two contenders for a Tercet system: RESP clients of its leader, and of a follower.
func both(system string) []contender {
	return []contender{{system, wayRESP}, {system, wayRESP + atFollower}}
}

// native returns a contender for each system, with the system's own client type.
func native(systems ...string) (who []contender) {
	for _, system := range systems {
		who = append(who, contender{system, wayNative})
	}
	return who
}

// everyone returns Tercet, the other queues that fsync and the fsync-only stub, all with the name suffix variant.
func everyone(variant string) []contender {
	return append(both(sysTercet+variant), native(sysValkey+variant, sysAlways+variant, sysRabbit+variant, sysFloor+variant)...)
}

type shape struct {
	warmup, duration time.Duration
	rounds           int
	backlog, keys    int64
	// growth lists the numbers of stored messages and keys at which the growth benchmark measures, in ascending order.
	growth []int64
	// jobs is the size of the BullMQ backlog.
	jobs int64
	// counted makes workloads end after a number of messages instead of a time, so that a slow machine completes them too.
	counted bool
}

var (
	reportShape = shape{warmup: 500 * time.Millisecond, duration: 5 * time.Second, rounds: 3, backlog: 800_000, keys: 1e6, jobs: 1e6,
		growth: []int64{1e6, 1e7}}
	fullShape = shape{warmup: 2 * time.Second, duration: 8 * time.Second, rounds: 5, backlog: 1_500_000, keys: 1e6, jobs: 1e6,
		growth: reportShape.growth}
	trialShape = shape{warmup: 100 * time.Millisecond, rounds: 3, backlog: 30_000, keys: 20_000, jobs: 20_000,
		growth: []int64{20_000, 200_000}}
	smokeShape = shape{rounds: 1, backlog: 2_000, keys: 2_000, jobs: 2_000, growth: []int64{20_000}, counted: true}
)

type lineTable struct {
	shape
	set   string
	lines []line
}

func (t *lineTable) add(name, title string, who []contender, change func(l *line, w *bench.Workload)) {
	l := line{Name: name, Title: title, Set: t.set, Contenders: who, Rounds: t.rounds, W: bench.Workload{
		Size: 1024, Batch: 1, Publishers: 16, Warmup: t.warmup, Duration: t.duration, Retention: time.Minute, Seed: 1,
	}}
	change(&l, &l.W)
	if w := &l.W; t.counted {
		w.Messages = cmp.Or(l.Backlog, int64(max(100, 2*w.Publishers*w.Batch*max(1, w.Window/8))))
	}
	t.lines = append(t.lines, l)
}

func clients(n int) func(*line, *bench.Workload) {
	return func(l *line, w *bench.Workload) { w.Publishers, l.Latency = n, n == 1 }
}

func consume(w *bench.Workload, consumers, groups int) {
	w.Consumers, w.Groups, w.Group, w.ReceiveMax, w.Sequential = consumers, groups, "g", settleAt, true
}

func drain(backlog int64, consumers, count int) func(*line, *bench.Workload) {
	return func(l *line, w *bench.Workload) {
		consume(w, consumers, 1)
		l.Backlog, w.Publishers, w.Retention, w.ReceiveMax = backlog, 0, time.Hour, count
	}
}

func paced(l *line, w *bench.Workload) {
	consume(w, 4, 1)
	l.Latency, w.Timed, w.Rate, w.Publishers = true, true, 500, 4
}

func listOf(mode string) func(*line, *bench.Workload) {
	return func(l *line, w *bench.Workload) { l.List, w.Publishers, w.Size = mode, 50, 100 }
}

func (s shape) lines() []line {
	t := &lineTable{shape: s}
	t.report()
	t.workers()
	t.push()
	t.tls()
	t.volumes()
	t.valkey()
	t.extra()
	return t.lines
}

// valkeyPair holds the contenders of the workloads that only the Valkey protocol has.
var valkeyPair = []contender{{sysTercet, wayRESP}, {sysValkey, wayNative}}

// report adds the report's workloads. Each contender makes the report about 20 s longer, so what the rows on volumes show is left to them.
func (t *lineTable) report() {
	t.set = setReport
	overHTTP := contender{sysTercet, wayHTTP}
	// The go-redis contenders come first, because a workload's first row shows the figures of NATS and RabbitMQ.
	library := []contender{{sysTercet, wayGoRedis}, {sysValkey, wayGoRedis}}
	t.add("clients-256", "publish, 256 clients", slices.Concat(library, everyone(""), []contender{overHTTP}), clients(256))
	t.add("drain", "drain a backlog, 4 consumers, 100 a read", append(slices.Clone(valkeyPair), overHTTP), drain(t.backlog, 4, settleAt))
	t.add(linePath, "publish, 1 client", slices.Concat(both(sysTercet), native(sysValkey), both(sysSlow5), both(sysFar)), clients(1))

	t.set = setLists
	t.add("list-"+listWorkers, "half LPUSH, half BRPOP, 50 clients", valkeyPair, listOf(listWorkers))

	t.set = setReport
	t.add("rate-500", "no WAIT before a delivery: publish to consumer at 500/s", valkeyPair, paced)
	t.noWait()
}

// lineBullMQ is the name of the workload that adds and completes BullMQ jobs.
const lineBullMQ = "bullmq"

// noWait adds the workloads of applications that send no WAIT. Those with a keyspace come last, because it stays loaded.
func (t *lineTable) noWait() {
	add := func(name, title string, who []contender, pipeline int, change func(l *line)) {
		t.add(name, "no WAIT: "+title, who, func(l *line, w *bench.Workload) {
			l.NoWait, w.Publishers, w.Size, w.Batch = true, 50, 100, pipeline
			change(l)
		})
	}
	keys := func(command string) func(*line) { return func(l *line) { l.Keys, l.Keyspace = command, t.keys } }
	add(lineBullMQ, "BullMQ jobs, added and completed", valkeyPair, 1, func(l *line) { l.BullMQ = true })
	add("lpush", "LPUSH, 50 clients", valkeyPair, 1, func(l *line) { l.List = listPush })
	add("get", "GET, 50 clients", append(both(sysTercet), native(sysValkey, sysKvrocks)...), 1, keys(keysGet))
	add("get-p16", "GET, 50 clients, pipelines of 16", valkeyPair, 16, keys(keysGet))
	add("set-p16", "SET, 50 clients, pipelines of 16", valkeyPair, 16, keys(keysSet))
}

func (t *lineTable) valkey() {
	t.set = setValkey
	who := []contender{{sysTercet, wayRESP}, {sysValkey, wayNative}, {sysFloor, wayNative}}
	for _, size := range []int{1024, 100} {
		for _, n := range []int{1, 50, 256} {
			for _, depth := range []int{1, 16} {
				t.add(fmt.Sprintf("xadd-%d-%d-p%d", size, n, depth), fmt.Sprintf("XADD %d B, clients: %d, pipeline %d", size, n, depth), who,
					func(_ *line, w *bench.Workload) { w.Size, w.Publishers, w.Batch = size, n, depth })
			}
		}
	}
	t.add("read-1", "XREADGROUP COUNT 1 and XACK, 50 consumers", who, drain(t.backlog/5, 50, 1))
	t.add("read-100", "XREADGROUP COUNT 100 and XACK, 16 consumers", who, drain(t.backlog, 16, 100))
	t.add("add-to-read", "XADD to XREADGROUP at 500/s", who, paced)
}

func (t *lineTable) extra() {
	t.set = setExtra
	inside := func(systems ...string) (who []contender) {
		for _, s := range systems {
			who = append(who, contender{s, wayLeader})
		}
		return who
	}
	all := slices.Concat(inside(sysTercet), everyone(""), []contender{{sysTercet, wayHTTP}, {sysTercet, wayHTTP + atFollower}}, native(sysDefault))
	t.add("batch", "publish, 16 clients, batches of 100", append(everyone(""), contender{sysTercet, wayHTTP}), func(_ *line, w *bench.Workload) { w.Batch = 100 })
	t.add("roundtrip", "publish, receive and ack, 16 + 4 clients", everyone(""), func(_ *line, w *bench.Workload) { consume(w, 4, 1) })
	t.add("fanout-3", "fan-out to 3 groups, deliveries", everyone(""), func(_ *line, w *bench.Workload) { consume(w, 6, 3) })
	t.add("list-"+listAlternate, "LPUSH then BRPOP, 50 clients", append(both(sysTercet), native(sysValkey, sysFloor)...), listOf(listAlternate))
	t.add("rtt-16", "1 ms between nodes: publish, 16 clients", everyone(zoned), clients(16))
	t.add("rtt-256", "1 ms between nodes: publish, 256 clients", everyone(zoned), clients(256))
	for _, n := range []int{64, 1024} {
		t.add(fmt.Sprint("clients-", n), fmt.Sprintf("publish, %d clients", n), all, clients(n))
	}
	// The largest message size, 1023 KiB, just fits in a stream entry together with its field name.
	for _, size := range []int64{100, 16 << 10, 1023 << 10} {
		t.add("size-"+strings.ReplaceAll(bench.FormatBytes(size), " ", ""), "publish, 64 clients, "+bench.FormatBytes(size), all,
			func(_ *line, w *bench.Workload) { w.Publishers, w.Size = 64, int(size) })
	}
	t.add("mixed", "publish, 64 clients, 100 B to 16 KiB", all, func(_ *line, w *bench.Workload) { w.Publishers, w.Sizes = 64, []int{100, 1 << 10, 16 << 10} })
	t.add("topics-64", "publish, 256 clients, 64 topics", slices.DeleteFunc(slices.Clone(all), func(c contender) bool { return c.System == sysRabbit }),
		func(_ *line, w *bench.Workload) { w.Publishers, w.Topics = 256, 64 })
	// Leave Valkey out of the pipelined workload: on Valkey 9.1, a run with many pipelined WAITs on one connection does not finish.
	pipelining := slices.DeleteFunc(everyone(""), func(c contender) bool { return c.System == sysValkey })
	t.add("window", "publish, 16 clients, 64 requests in flight each", append(inside(sysTercet), pipelining...),
		func(_ *line, w *bench.Workload) { w.Window = 64 })
	t.add("push", "16 publishers, 16 consumers: push and pull", append(inside(sysTercet), contender{sysTercet, wayPush}, contender{sysTercet, wayHTTP}),
		func(_ *line, w *bench.Workload) { consume(w, 16, 1); w.Timed, w.Sequential = true, false })
	t.add("durability-1", "1 publisher in the leader, by durability", inside(sysTercet, sysAll, sysMajority), clients(1))
	t.add("durability-256", "256 publishers in the leader, by durability", inside(sysTercet, sysAll, sysMajority), clients(256))
	t.add("slow-disk", "1 publisher in the leader, slower fsyncs", inside(sysTercet, sysSlow1, sysSlow5), clients(1))
	t.add("drain-leader", "drain a backlog in the leader, 64 consumers", inside(sysTercet), func(l *line, w *bench.Workload) {
		drain(t.backlog, 64, settleAt)(l, w)
		w.Messages = t.backlog // only a count can end the run: consumers inside the leader do not call Hooks.Received
	})
}

// selectLines returns the named workloads or, without names, those in the given sets.
func selectLines(all []line, names []string, sets ...string) ([]line, error) {
	named := func(l line, name string) bool {
		return name == l.Name || name == l.List && !l.NoWait && slices.Equal(sets, []string{setLists})
	}
	for _, name := range names {
		if !slices.ContainsFunc(all, func(l line) bool { return named(l, name) }) {
			return nil, fmt.Errorf("no line is named %q: see tercet-peers list", name)
		}
	}
	return slices.DeleteFunc(all, func(l line) bool {
		if len(names) == 0 {
			return !slices.Contains(sets, l.Set)
		}
		return !slices.ContainsFunc(names, func(name string) bool { return named(l, name) })
	}), nil
}
