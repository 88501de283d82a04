package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

// The systems without a front: the baseline, and the server that the bridge copies from.
const (
	sysDirect = "direct"
	sysSource = "source"
	pinned    = "-pinned"
)

// gatewayTable compares the gateway, the pass-through and the bridge with direct access to a server.
func gatewayTable(ctx context.Context, o options) error {
	binary, err := which(filepath.Join(o.bin, "tercet"))
	if err != nil {
		return err
	}
	r, ctx, cancel := newRunner(ctx, o)
	defer cancel()
	for _, front := range []string{"", frontGateway, frontNode, frontHAProxy} {
		as := cmp.Or(front, sysDirect)
		r.systems = append(r.systems, upstream{as, front, binary, false}, upstream{as + pinned, front, binary, true})
	}
	r.systems = append(r.systems, upstream{as: sysSource})
	if err := r.run(ctx, gatewayLines(r, o, binary)); err != nil {
		return err
	}
	text, err := gatewayMarkdown(r.results)
	return errors.Join(err, o.print("gateway", text))
}

func gatewayLines(r *runner, o options, binary string) (lines []line) {
	backlog, requests, entries := int64(20_000), int64(1_000_000), int64(400_000)
	if o.measure > 0 { // a short trial run
		backlog, requests, entries = 500, 2_000, 3_000
	}
	add := func(l line, systems ...string) {
		l.Name, l.Rounds = fmt.Sprint("gateway-", len(lines)+1), cmp.Or(o.rounds, 3)
		l.W.Size, l.W.Batch, l.W.Retention, l.W.Seed = 1024, 1, time.Hour, 1
		for _, system := range systems {
			l.Contenders = append(l.Contenders, contender{System: system})
		}
		lines = append(lines, l)
	}
	for _, clients := range []int{1, 16} {
		w := bench.Workload{Publishers: clients, Warmup: cmp.Or(o.warmup, time.Second), Duration: cmp.Or(o.measure, 4*time.Second)}
		add(line{Title: fmt.Sprint("publish, clients: ", clients), W: w}, sysDirect, frontGateway)
	}
	add(line{Title: "receive 10 and acknowledge, clients: 16", Backlog: backlog,
		W: bench.Workload{Consumers: 16, Group: "g", ReceiveMax: 10, Messages: backlog}}, sysDirect, frontGateway)
	for _, command := range []string{"SET", "GET"} {
		add(line{Title: command + ", 50 clients, pipelines of 16", W: bench.Workload{Messages: requests}, program: redisBenchmark(command)},
			sysDirect, frontNode, frontHAProxy, sysDirect+pinned, frontNode+pinned)
	}
	add(line{Title: "bridge, " + countText(entries) + " entries of 1 KiB", W: bench.Workload{Messages: entries},
		program: r.bridge(binary)}, sysDirect, sysTercet)
	return lines
}

// redisBenchmark returns a program that sends one command to an upstream.
func redisBenchmark(command string) func(context.Context, cluster, bench.Workload) (float64, error) {
	return func(ctx context.Context, to cluster, w bench.Workload) (float64, error) {
		c := to.(*upstreamCluster)
		host, port, _ := strings.Cut(c.addr, ":")
		args := c.on("0", "redis-benchmark", "-h", host, "-p", port, "-P", "16", "-c", "50", "-n", fmt.Sprint(w.Messages),
			"-d", "100", "-r", "10000", "-t", command, "--csv")
		out, err := exec.CommandContext(ctx, args[0], args[1:]...).Output()
		if err != nil {
			return 0, fmt.Errorf("redis-benchmark: %w: %s", err, out)
		}
		_, row, _ := strings.Cut(string(out), `"`+command+`","`)
		perSecond, _, _ := strings.Cut(row, `"`)
		return strconv.ParseFloat(perSecond, 64)
	}
}

// bridge returns a program that copies a stream from sysSource. The start of its process counts.
func (r *runner) bridge(binary string) func(context.Context, cluster, bench.Workload) (float64, error) {
	return func(ctx context.Context, c cluster, w bench.Workload) (float64, error) {
		if err := r.fill(ctx, line{W: w, Backlog: w.Messages}, contender{sysSource, wayRESP}); err != nil {
			return 0, err
		}
		var to string
		switch c := c.(type) {
		case *upstreamCluster:
			to = c.addr
		case *tercetCluster:
			to = strings.Join(c.valkey, ",")
		}
		stream, began := r.backlogs[contender{sysSource, wayRESP}], time.Now()
		out, err := exec.CommandContext(ctx, binary, "bridge", "--from", r.clusters[sysSource].(*upstreamCluster).addr,
			"--to", to, "--stream", stream.Topic, "--copy", w.Topic, "--once").CombinedOutput()
		if err != nil {
			return 0, fmt.Errorf("tercet bridge: %w: %s", err, out)
		}
		return float64(stream.Messages) / time.Since(began).Seconds(), c.clean(ctx, w)
	}
}

// gatewayMarkdown returns the table, and the errors of the measurements that failed.
func gatewayMarkdown(res *results) (text string, err error) {
	var rows [][]string
	cpu := figure{of: func(m *measurement) float64 { return m.ServerMicros }}
	for _, l := range res.Lines {
		for _, who := range l.Contenders {
			rows = append(rows, []string{l.Title, who.String(),
				cmp.Or(res.system(who.System).Skipped, l.invalid(), l.spread(who, rate).text(rateText)),
				l.spread(who, p50).text(millisText), l.spread(who, p99).text(millisText), l.spread(who, cpu).text(rateText)})
		}
		for _, done := range l.Done {
			for _, m := range done.Turns {
				if m.Error != "" {
					err = errors.Join(err, fmt.Errorf("%s: %s: %s", l.Title, m.Contender, m.Error))
				}
			}
		}
	}
	var p page
	p.paragraph("# Gateway, bridge and pass-through\n\n`%s` at %s. %s; redis-server in memory, and everything on this machine. "+
		"Medians of alternating rounds. A pinned front has a CPU of its own.", res.Command, res.Version, machineText(res.Machine))
	p.table("---", []string{"workload", "system", "per second", "p50", "p99", "servers' CPU µs a message"}, rows)
	return p.String(), err
}
