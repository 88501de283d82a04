package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/launch"
)

type gatewayShape struct {
	warmup, duration time.Duration
	rounds           int
	backlog          int64 // number of messages to receive and acknowledge
	requests         int   // number of redis-benchmark requests
	entries          int64 // number of entries that the bridge copies
}

// gatewayBench measures the overhead of Tercet's gateway, stream bridge and pass-through proxy, by comparing them with direct access
// to a Redis server.
type gatewayBench struct {
	o      options
	s      gatewayShape
	host   *host
	dir    string
	tercet string
	began  time.Time
	rows   [][]string
	table  strings.Builder
}

func gatewayTable(ctx context.Context, o options) error {
	s := gatewayShape{warmup: time.Second, duration: 4 * time.Second, rounds: 3, backlog: 20_000, requests: 1_000_000, entries: 400_000}
	if o.measure > 0 { // a short trial run
		s.duration, s.backlog, s.requests, s.entries = o.measure, 500, 2_000, 3_000
	}
	s.warmup, s.rounds = cmp.Or(o.warmup, s.warmup), cmp.Or(o.rounds, s.rounds)
	binary, err := which(filepath.Join(o.bin, "tercet"))
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp(o.dir, "tercet-peers-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	g := &gatewayBench{o: o, s: s, host: newHost(), dir: dir, tercet: binary, began: time.Now()}
	defer g.host.close()
	err = errors.Join(g.operations(ctx), g.passThrough(ctx), g.bridge(ctx))
	return errors.Join(err, o.print("gateway", g.markdown(ctx)))
}

func (g *gatewayBench) note(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "%s %s\n", time.Since(g.began).Round(time.Second), fmt.Sprintf(format, args...))
}

// server starts a redis-server without persistence, like a default ElastiCache.
func (g *gatewayBench) server(ctx context.Context, name, cpu string) (*process, string, error) {
	binary, err := which("redis-server")
	if err != nil {
		return nil, "", err
	}
	ports, err := freePorts(1)
	if err != nil {
		return nil, "", err
	}
	addr := loopback(ports[0])
	program, args := on(cpu, binary, "--bind", "127.0.0.1", "--port", strconv.Itoa(ports[0]), "--save", "", "--appendonly", "no")
	p, err := g.host.start(filepath.Join(g.dir, name), name, nil, program, args...)
	if err != nil {
		return nil, "", err
	}
	return p, addr, p.awaitPing(ctx, addr)
}

type taken struct {
	rate, p50, p99    float64 // rate in messages per second; latencies in milliseconds
	server, inBetween float64 // CPU microseconds per message, of the server and of the gateway
}

// measure runs a workload, and records the processes' CPU time over the measured period.
func (g *gatewayBench) measure(ctx context.Context, w bench.Workload, d prepared, server, between *process) (taken, error) {
	var cpu [2][2]time.Duration
	read := func(at int) {
		for i, p := range []*process{server, between} {
			if p != nil {
				if u, err := bench.ReadProcess(p.PID); err == nil {
					cpu[i][at] = u.CPU()
				}
			}
		}
	}
	r, err := drive(ctx, w, d, bench.Hooks{Begin: func() { read(0) }, End: func() { read(1) }})
	if err != nil {
		return taken{}, err
	}
	h, n := r.Publish, r.Messages
	if w.Publishers == 0 {
		h, n = r.Receive, r.Acknowledged
	}
	if n == 0 {
		return taken{}, fmt.Errorf("no message completed; failed: %v", r.Failed)
	}
	per := func(i int) float64 { return float64((cpu[i][1] - cpu[i][0]).Microseconds()) / float64(n) }
	return taken{
		rate: float64(n) / r.Elapsed.Seconds(), p50: millis(h.Quantile(50).Microseconds()), p99: millis(h.Quantile(99).Microseconds()), server: per(0), inBetween: per(1),
	}, nil
}

func medianOf(all []taken) taken {
	pick := func(f func(t taken) float64) float64 {
		var v []float64
		for _, t := range all {
			v = append(v, f(t))
		}
		return spreadOf(v).median
	}
	return taken{
		pick(func(t taken) float64 { return t.rate }), pick(func(t taken) float64 { return t.p50 }), pick(func(t taken) float64 { return t.p99 }),
		pick(func(t taken) float64 { return t.server }), pick(func(t taken) float64 { return t.inBetween }),
	}
}

// operations compares XADD, and XREADGROUP with XACK, with the equivalent requests through the gateway.
func (g *gatewayBench) operations(ctx context.Context) error {
	server, addr, err := g.server(ctx, "upstream", "")
	if err != nil {
		return err
	}
	defer server.stop(0)
	ports, err := freePorts(1)
	if err != nil {
		return err
	}
	front := loopback(ports[0])
	gate, err := g.host.start(filepath.Join(g.dir, "gateway"), "gateway", nil, g.tercet, "gateway", "--upstream", addr, "--http", front)
	if err != nil {
		return err
	}
	defer gate.stop(time.Second)
	if err := gate.Await(ctx, "it is ready", func() error { return launch.Default.Ready(ctx, "http://"+front) }); err != nil {
		return err
	}
	g.table.WriteString("\n| operation | | p50 | p99 | messages/s | server, CPU a message | gateway, CPU a message |\n|---|---|---|---|---|---|---|\n")
	base := bench.Workload{Size: 1024, Batch: 1, Warmup: g.s.warmup, Duration: g.s.duration, Retention: time.Hour, Seed: 1}
	topic := 0
	for _, x := range []struct {
		name                           string
		publishers, consumers, perCall int
	}{{"publish, 1 client", 1, 0, 0}, {"publish, 16 clients", 16, 0, 0}, {"receive 10 and acknowledge, 16 clients", 0, 16, 10}} {
		var direct, through []taken
		for round := range g.s.rounds {
			for _, way := range []bool{round%2 == 0, round%2 != 0} { // alternate whether the direct or the gateway run comes first
				w := base
				w.Topic, w.Publishers = fmt.Sprintf("bench-%d", topic), x.publishers
				topic++
				if x.consumers > 0 {
					fill := base
					fill.Topic, fill.Publishers, fill.Batch, fill.Warmup, fill.Duration, fill.Messages = w.Topic, 8, 50, 0, 0, g.s.backlog
					w.Consumers, w.Group, w.ReceiveMax, w.Messages, w.Warmup, w.Duration = x.consumers, "g", x.perCall, g.s.backlog, 0, 0
					if _, err := redisCommand(ctx, addr, "XGROUP", "CREATE", w.Topic, "g", "0", "MKSTREAM"); err != nil {
						return err
					}
					var fillBy prepared = &bench.HTTPDriver{Addrs: []string{front}, Workload: fill}
					if way {
						fillBy = &bench.RESPDriver{Addrs: []string{addr}, Workload: fill}
					}
					if _, err := g.measure(ctx, fill, fillBy, nil, nil); err != nil {
						return fmt.Errorf("%s: backlog: %w", x.name, err)
					}
				}
				var t taken
				var err error
				if way {
					t, err = g.measure(ctx, w, &bench.RESPDriver{Addrs: []string{addr}, Workload: w}, server, nil)
					direct = append(direct, t)
				} else {
					t, err = g.measure(ctx, w, &bench.HTTPDriver{Addrs: []string{front}, Workload: w}, server, gate)
					through = append(through, t)
				}
				if err != nil {
					return fmt.Errorf("%s: %w", x.name, err)
				}
				g.note("%s, directly %v: p50 %.3f ms, %.0f/s", x.name, way, t.p50, t.rate)
				// Empty the Redis server between runs. FLUSHALL also deletes the secret that the gateway stores there, so a gateway
				// started later would create a new one.
				if _, err := redisCommand(ctx, addr, "FLUSHALL"); err != nil {
					return err
				}
			}
		}
		d, t := medianOf(direct), medianOf(through)
		for _, row := range []struct {
			name string
			t    taken
		}{{"directly", d}, {"gateway", t}} {
			fmt.Fprintf(&g.table, "| %s | %s | %.3f ms | %.3f ms | %s | %.1f µs | %.1f µs |\n", x.name, row.name, row.t.p50, row.t.p99,
				bench.FormatCount(row.t.rate), row.t.server, row.t.inBetween)
		}
	}
	return nil
}

// passThrough compares redis-benchmark against a server directly and through a node's pass-through. It measures once with all processes
// sharing the CPUs, and once with the node pinned to its own CPU, as on a separate machine.
func (g *gatewayBench) passThrough(ctx context.Context) error {
	err := g.passed(ctx, "everything on the same processors", "", "")
	if _, missing := which("taskset"); missing != nil || runtime.NumCPU() < 2 {
		return err
	}
	return errors.Join(err, g.passed(ctx, "the node on a processor of its own", "0", "1"))
}

// on wraps a command with taskset to pin it to a CPU. An empty cpu leaves it unpinned.
func on(cpu, program string, args ...string) (string, []string) {
	if cpu == "" {
		return program, args
	}
	return "taskset", append([]string{"-c", cpu, program}, args...)
}

// passed compares redis-benchmark's throughput directly and through a Tercet node's pass-through proxy. The node is pinned to the CPU
// own, and the Redis server and redis-benchmark to the CPU others.
func (g *gatewayBench) passed(ctx context.Context, where, others, own string) error {
	benchmark, err := which("redis-benchmark")
	if err != nil {
		return err
	}
	server, addr, err := g.server(ctx, "cache"+own, others)
	if err != nil {
		return err
	}
	defer server.stop(0)
	ports, err := freePorts(4)
	if err != nil {
		return err
	}
	front, dir := loopback(ports[2]), filepath.Join(g.dir, "node"+own)
	program, args := on(own, g.tercet, "server", "--node-id", "n1", "--data", filepath.Join(dir, "data"), "--http", loopback(ports[0]),
		"--peer", loopback(ports[1]), "--valkey", front, "--upstream-except", "kept*")
	node, err := g.host.start(dir, "node", []string{"TERCET_UPSTREAM=" + addr}, program, args...)
	if err != nil {
		return err
	}
	defer node.stop(5 * time.Second)
	if err := node.Await(ctx, "it serves", func() error {
		_, err := redisCommand(ctx, front, "XADD", "kept-probe", "*", "a", "b")
		return err
	}); err != nil {
		return err
	}
	ways := []struct{ name, addr string }{{"directly", addr}, {"passed on", front}}
	if binary, err := which("haproxy"); err == nil && own == "" {
		plain := loopback(ports[3])
		proxy, err := g.haproxy(ctx, binary, plain, addr)
		if err != nil {
			return err
		}
		defer proxy.stop(0)
		ways = append(ways, struct{ name, addr string }{"by HAProxy", plain})
	}
	rates := map[string]map[string][]float64{}
	for round := range g.s.rounds {
		for i := range ways {
			way := ways[(i+round)%len(ways)]
			found, err := pipelined(ctx, others, benchmark, way.addr, g.s.requests)
			if err != nil {
				return err
			}
			for name, rate := range found {
				if rates[name] == nil {
					rates[name] = map[string][]float64{}
				}
				rates[name][way.name] = append(rates[name][way.name], rate)
				g.note("redis-benchmark -P 16 -c 50 -t %s, %s, %s: %.0f/s", name, where, way.name, rate)
			}
		}
	}
	for _, name := range []string{"SET", "GET"} {
		direct, passed, plain := spreadOf(rates[name]["directly"]), spreadOf(rates[name]["passed on"]), spreadOf(rates[name]["by HAProxy"])
		if direct.n == 0 || passed.n == 0 {
			return fmt.Errorf("redis-benchmark gave no result for %s: %v", name, rates)
		}
		text := fmt.Sprintf("%s/s directly, %s/s passed on", direct.text(rateText), passed.text(rateText))
		if plain.n > 0 {
			text += fmt.Sprintf(", %s/s through HAProxy", plain.text(rateText))
		}
		g.rows = append(g.rows, []string{"pass-through: " + name + ", 50 clients, pipeline 16, " + where, text})
	}
	return nil
}

func (g *gatewayBench) haproxy(ctx context.Context, binary, addr, server string) (*process, error) {
	config := filepath.Join(g.dir, "haproxy.cfg")
	text := fmt.Sprintf("defaults\n mode tcp\n timeout connect 5s\n timeout client 1m\n timeout server 1m\nlisten cache\n bind %s\n server cache %s\n", addr, server)
	if err := os.WriteFile(config, []byte(text), 0o600); err != nil {
		return nil, err
	}
	p, err := g.host.start(g.dir, "haproxy", nil, binary, "-f", config)
	if err != nil {
		return nil, err
	}
	return p, p.awaitPing(ctx, addr)
}

// awaitPing waits until the process answers PING at addr.
func (p *process) awaitPing(ctx context.Context, addr string) error {
	return p.Await(ctx, "it answers", func() error {
		_, err := redisCommand(ctx, addr, "PING")
		return err
	})
}

// pipelined runs redis-benchmark on a CPU and returns the requests per second of each command.
func pipelined(ctx context.Context, cpu, program, addr string, requests int) (map[string]float64, error) {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	program, args := on(cpu, program, "-h", host, "-p", port, "-P", "16", "-c", "50", "-n", strconv.Itoa(requests), "-d", "100", "-r", "10000",
		"-t", "set,get", "--csv")
	out, err := exec.CommandContext(ctx, program, args...).Output()
	if err != nil {
		return nil, fmt.Errorf("redis-benchmark: %w: %s", err, out)
	}
	rates := map[string]float64{}
	for line := range strings.Lines(string(out)) {
		parts := strings.Split(strings.TrimSpace(line), ",")
		if len(parts) < 2 {
			continue
		}
		if rate, err := strconv.ParseFloat(strings.Trim(parts[1], `"`), 64); err == nil {
			rates[strings.Trim(parts[0], `"`)] = rate
		}
	}
	return rates, nil
}

// bridge measures how fast `tercet bridge` copies a stream from a Redis server to a three-node Tercet cluster and, for comparison, to
// another Redis server.
func (g *gatewayBench) bridge(ctx context.Context) error {
	source, from, err := g.server(ctx, "source", "")
	if err != nil {
		return err
	}
	defer source.stop(0)
	other, second, err := g.server(ctx, "second", "")
	if err != nil {
		return err
	}
	defer other.stop(0)
	nodes, err := tercet{as: sysTercet, binary: g.tercet, valkey: true}.start(ctx, g.host, filepath.Join(g.dir, "nodes"))
	if err != nil {
		return err
	}
	cluster := nodes.(*tercetCluster)
	defer cluster.stop()
	w := bench.Workload{Topic: "orders", Size: 1024, Batch: 100, Publishers: 8, Messages: g.s.entries, Retention: time.Hour, Seed: 1}
	if _, err := drive(ctx, w, &bench.RESPDriver{Addrs: []string{from}, Workload: w}, bench.Hooks{}); err != nil {
		return err
	}
	for _, x := range []struct {
		name, to string
	}{{"three nodes, on the disks of all", strings.Join(cluster.valkey, ",")}, {"another server's memory", second}} {
		var rates []float64
		for round := range min(2, g.s.rounds) {
			began := time.Now()
			cmd := exec.CommandContext(ctx, g.tercet, "bridge", "--from", from, "--to", x.to, "--stream", "orders", "--copy", fmt.Sprintf("copy%d", round), "--once")
			var said bytes.Buffer
			cmd.Stderr = &said
			if err := cmd.Run(); err != nil {
				return fmt.Errorf("tercet bridge: %w: %s", err, said.String())
			}
			rates = append(rates, float64(g.s.entries)/time.Since(began).Seconds())
			cpu := cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
			g.note("bridge to %s: %.0f entries/s, %.1f µs of CPU an entry in the bridge", x.name, rates[round], float64(cpu.Microseconds())/float64(g.s.entries))
		}
		g.rows = append(g.rows, []string{"bridge: back-fill of " + countText(g.s.entries) + " entries of 1 KiB to " + x.name,
			spreadOf(rates).text(rateText) + " entries/s, the start of the process included"})
	}
	return nil
}

func (g *gatewayBench) markdown(ctx context.Context) string {
	var p page
	p.paragraph("# Gateway, bridge and pass-through\n\n`%s` at %s. %s; redis-server in memory, and everything on this machine. Medians of %d alternating rounds.",
		commandLine(), revision(ctx), machineText(bench.ThisMachine(g.dir)), g.s.rounds)
	p.table("---", []string{"workload", "result"}, g.rows)
	p.paragraph("%s", g.table.String())
	return p.String()
}
