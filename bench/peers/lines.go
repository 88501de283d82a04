package main

import (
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
	// Drain publishes W.Messages first, and measures how fast consumers then receive and acknowledge them.
	Drain bool `json:"drain,omitempty"`
	// List, if set, names the workload of Valkey list commands that the clients run instead of publishing.
	List string `json:"list,omitempty"`
	// Latency makes the report compare latency instead of throughput: end-to-end latency if W.Timed is set, and otherwise publish
	// latency.
	Latency bool `json:"latency,omitempty"`
}

// The named sets of workloads.
const (
	setReport = "report"
	setLists  = "lists" // workloads of Valkey list commands; the report includes them too
	setValkey = "valkey"
	setExtra  = "extra" // workloads that run only when requested by name
)

// The names of the systems. A suffix that starts with + names a variant of the same program.
const (
	sysTercet   = "tercet"
	sysRaftWAL  = "raft-wal"
	sysAlways   = "jetstream-always"
	sysDefault  = "jetstream-default"
	sysValkey   = "valkey"
	sysRabbit   = "rabbitmq"
	sysFloor    = "floor"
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
	// linePath is the name of the workload that counts how many fsyncs and network round trips a publish waits for. It adds the delay
	// pathStep, far above the noise, to each of them, and measures the increase in latency.
	linePath = "path"
	pathStep = 5 * time.Millisecond
)

// program is the name of a system without its variant.
func program(system string) string {
	name, _, _ := strings.Cut(system, "+")
	return name
}

// both returns two benchmark contenders for each client type in ways: one connected to the system's leader, and one to a follower.
func both(system string, ways ...string) []contender {
	var all []contender
	for _, way := range ways {
		all = append(all, contender{system, way}, contender{system, way + atFollower})
	}
	return all
}

// contenders returns the systems that most workloads measure: Tercet with each of the given client types, the other queues that fsync,
// and the fsync-only stub.
func contenders(variant string, ways ...string) []contender {
	all := both(sysTercet+variant, ways...)
	for _, name := range []string{sysValkey, sysAlways, sysRabbit, sysFloor} {
		all = append(all, contender{name + variant, wayNative})
	}
	return all
}

type shape struct {
	warmup, duration time.Duration
	rounds           int
	backlog          int64
	// counted makes workloads end after a number of messages instead of a time, so that a slow machine completes them too.
	counted bool
}

var (
	reportShape = shape{warmup: 400 * time.Millisecond, duration: 1400 * time.Millisecond, rounds: 3, backlog: 50_000}
	fullShape   = shape{warmup: 2 * time.Second, duration: 6 * time.Second, rounds: 5, backlog: 1_000_000}
	trialShape  = shape{warmup: 100 * time.Millisecond, rounds: 3, backlog: 2_000}
	smokeShape  = shape{rounds: 1, backlog: 2_000, counted: true}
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
	if w := &l.W; t.counted && !l.Drain {
		w.Messages = int64(max(100, 2*w.Publishers*w.Batch*max(1, w.Window/8)))
	}
	t.lines = append(t.lines, l)
}

func clients(n int) func(*line, *bench.Workload) {
	return func(l *line, w *bench.Workload) { w.Publishers, l.Latency = n, n == 1 }
}

func consume(w *bench.Workload, consumers, groups int) {
	w.Consumers, w.Groups, w.Group, w.ReceiveMax = consumers, groups, "g", settleAt
}

func drain(backlog int64, consumers, count int) func(*line, *bench.Workload) {
	return func(l *line, w *bench.Workload) {
		consume(w, consumers, 1)
		l.Drain, w.Batch, w.Messages, w.Retention, w.ReceiveMax = true, 100, backlog, time.Hour, count
	}
}

func paced(l *line, w *bench.Workload) {
	consume(w, 4, 1)
	l.Latency, w.Timed, w.Rate, w.Publishers = true, true, 500, 4
}

func (s shape) lines() []line {
	t := &lineTable{shape: s}
	t.report()
	t.valkey()
	t.extra()
	return t.lines
}

func (t *lineTable) report() {
	t.set = setReport
	resp, withHTTP := contenders("", wayRESP), contenders("", wayRESP, wayHTTP)
	t.add("clients-256", "publish, 256 clients", withHTTP, clients(256))
	t.add("batch", "publish, 16 clients, batches of 100", withHTTP, func(_ *line, w *bench.Workload) { w.Batch = 100 })
	t.add("roundtrip", "publish, receive and ack, 16 + 4 clients", resp, func(_ *line, w *bench.Workload) { consume(w, 4, 1) })
	t.add("fanout-3", "fan-out to 3 groups, deliveries", resp, func(_ *line, w *bench.Workload) { consume(w, 6, 3) })
	t.add("drain", "drain a backlog, 4 consumers, 100 a read", withHTTP, drain(t.backlog, 4, settleAt))
	t.add("clients-1", "publish, 1 client", resp, clients(1))
	t.add("rate-500", "publish to consumer at 500/s", resp, paced)

	t.set = setLists
	for _, list := range [][2]string{{listPush, "LPUSH"}, {listAlternate, "LPUSH then BRPOP"}, {listWorkers, "half LPUSH, half BRPOP"}} {
		t.add("list-"+list[0], list[1]+", 50 clients", append(both(sysTercet, wayRESP), contender{System: sysValkey}, contender{System: sysFloor}),
			func(l *line, w *bench.Workload) { l.List, w.Publishers, w.Size = list[0], 50, 100 })
	}

	t.set = setReport
	t.add(linePath, "publish, 1 client, slower fsyncs and round trips", slices.Concat(both(sysTercet, wayRESP), both(sysSlow5, wayRESP), both(sysFar, wayRESP)),
		func(l *line, w *bench.Workload) {
			l.Latency, w.Publishers, w.Warmup, w.Duration = true, 1, w.Warmup/2, w.Duration/2
		})
	t.add("rtt-1", "1 ms between nodes: publish, 1 client", contenders(zoned, wayRESP), clients(1))
	t.add("rtt-256", "1 ms between nodes: publish, 256 clients", contenders(zoned, wayRESP), clients(256))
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
	all := slices.Concat(inside(sysTercet), contenders("", wayRESP, wayHTTP), []contender{{System: sysDefault}})
	for _, n := range []int{16, 64, 1024} {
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
	pipelining := slices.DeleteFunc(contenders("", wayRESP), func(c contender) bool { return c.System == sysValkey })
	t.add("window", "publish, 16 clients, 64 requests in flight each", append(inside(sysTercet), pipelining...),
		func(_ *line, w *bench.Workload) { w.Window = 64 })
	t.add("push", "16 publishers, 16 consumers: push and pull", append(inside(sysTercet), contender{sysTercet, wayPush}, contender{sysTercet, wayHTTP}),
		func(_ *line, w *bench.Workload) { consume(w, 16, 1); w.Timed = true })
	t.add("baseline", "256 publishers in the leader, and on hashicorp/raft-wal", inside(sysTercet, sysRaftWAL), clients(256))
	t.add("durability-1", "1 publisher in the leader, by durability", inside(sysTercet, sysAll, sysMajority), clients(1))
	t.add("durability-256", "256 publishers in the leader, by durability", inside(sysTercet, sysAll, sysMajority), clients(256))
	t.add("slow-disk", "1 publisher in the leader, slower fsyncs", inside(sysTercet, sysSlow1, sysSlow5), clients(1))
	t.add("drain-10", "drain a tenfold backlog in the leader, 64 consumers", inside(sysTercet), drain(10*t.backlog, 64, settleAt))
}

// selectLines returns the named workloads or, without names, those in the given sets.
func selectLines(all []line, names []string, sets ...string) ([]line, error) {
	named := func(l line, name string) bool {
		return name == l.Name || name == l.List && slices.Equal(sets, []string{setLists})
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
