package main

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

// render writes report.md and its charts. It writes the page even if a chart fails.
func render(r *results, dir string, png bool) error {
	charts, err := drawAll(r, dir, png)
	if failed := writeFile(dir, "report.md", markdown(r, charts)); failed != nil {
		return failed
	}
	return err
}

type page struct {
	strings.Builder
	*results
	// charts maps each chart's name to the Markdown that embeds its image.
	charts map[string]string
}

// paragraph appends a block, unless it is empty.
func (p *page) paragraph(format string, args ...any) {
	if text := strings.TrimSpace(fmt.Sprintf(format, args...)); text != "" {
		p.WriteString(text + "\n\n")
	}
}

// table appends a Markdown table. align is the delimiter cell, such as "--:", for all columns but the first.
func (p *page) table(align string, head []string, rows [][]string) {
	var text strings.Builder
	text.WriteString("| " + strings.Join(head, " | ") + " |\n|---|" + strings.Repeat(align+"|", len(head)-1) + "\n")
	for _, cells := range rows {
		text.WriteString("| " + strings.Join(cells, " | ") + " |\n")
	}
	p.paragraph("%s", text.String())
}

func markdown(r *results, charts map[string]string) string {
	p := &page{results: r, charts: charts}
	p.paragraph("# Tercet beside its peers")
	p.paragraph("`%s` at %s, %s, in %s. %s; a 4 KiB fsync takes %s.\nThree nodes of each system and the clients share this machine and its disk. "+
		"The method is in docs/benchmarks.md, and `results.json` has every turn.",
		r.Command, r.Version, r.At.UTC().Format("2006-01-02 15:04 UTC"), r.Took.Round(time.Second), machineText(r.Machine), millisText(millis(r.Sync.Microseconds())))
	p.volumes()
	if rows := r.rows(comparisonSets...); len(rows) > 0 {
		p.comparison(rows)
		p.noWait()
		p.slower(rows)
	}
	p.tls()
	p.push()
	p.jobBacklog()
	p.path()
	p.growth()
	p.extras()
	p.durability()
	p.systems()
	p.notes()
	if r.Profiles != "" {
		p.paragraph("## Profiles\n\n```\n%s```", r.Profiles)
	}
	return strings.TrimSuffix(p.String(), "\n")
}

func (p *page) comparison(rows []row) {
	p.paragraph("## Throughput and latency")
	p.paragraph("Messages or operations per second, or latency: median ± half the range of alternating rounds (%d) of %s. Messages have 1 KiB, list elements, values and jobs 100 B.\n"+
		"In the rows “client library”, Tercet and Valkey are driven by go-redis, and elsewhere by a minimal RESP or HTTP client, or by a job framework. "+
		"NATS always uses nats.go, and RabbitMQ amqp091-go.\n"+frameworksText+"\nThe peers' clients connect to the leader. A ratio above 1 means that Tercet's leader beats the best peer. "+
		"A workload's rows give each peer's figure once.", p.Lines[0].Rounds, p.Lines[0].W.Duration)
	var cells [][]string
	shown := map[contender]bool{}
	for _, w := range rows {
		if !w.further {
			clear(shown)
		}
		if w.invalid != "" {
			cells = append(cells, []string{w.title, "invalid", "–", "–", "–", "–", "–"})
			continue
		}
		best := "–"
		var others []string
		for i, peer := range w.peers {
			switch {
			case i == 0 && shown[peer.who]:
				best = peer.product + ", as above"
			case i == 0:
				best = peer.product + " " + peer.text(w.format)
			case !shown[peer.who]:
				others = append(others, peer.product+" "+w.format(peer.median))
			}
			shown[peer.who] = true
		}
		cells = append(cells, []string{
			w.title, w.leader.text(w.format), w.follower.text(w.format), best, w.ratio(), w.floor.text(w.format), cmp.Or(strings.Join(others, "; "), "–"),
		})
	}
	p.table("--:", []string{"workload", "Tercet, leader", "Tercet, follower", "best peer", "ratio", "floor", "other peers"}, cells)
	if p.RoundTrip > 0 {
		p.paragraph("For “1 ms between nodes”, a proxy delays all traffic between nodes. Its measured round trip is %s.", millisText(millis(p.RoundTrip.Microseconds())))
	}
	p.paragraph("%s\n\n%s", p.charts[chartThroughput], p.charts[chartLatency])
}

// noWait appends what each system waits for in the workloads without WAIT, and their CPU time.
func (p *page) noWait() {
	var cells [][]string
	for i := range p.Lines {
		if l := &p.Lines[i]; l.NoWait && l.Set == setReport {
			texts := []string{l.Title}
			for _, c := range append(both(sysTercet), native(sysValkey, sysKvrocks, sysPostgres)...) {
				texts = append(texts, l.spread(c, serverCPU).text(microsText))
			}
			cells = append(cells, texts)
		}
	}
	if len(cells) == 0 {
		return
	}
	p.paragraph("## The rows “no WAIT”\n\nThe guarantees differ in these rows. Tercet replies to a write when all three nodes have fsynced it, " +
		"and its reads are linearizable at every node.\nValkey and Kvrocks reply when the primary has fsynced it. They do not wait for " +
		"their two replicas, so a failover can lose the write,\nand the primary serves reads without checking that it is still the primary. Postgres, like Tercet, waits for three disks.\n" +
		"Valkey also delivers a message before it replicates it, whatever its publisher waits for. Tercet delivers only what two disks have.")
	p.paragraph("CPU time per command or job, summed over the three servers:")
	p.table("--:", []string{"workload", "Tercet, leader", "Tercet, follower", "Valkey", "Kvrocks", "Postgres"}, cells)
	p.paragraph("%s", p.charts[chartNoWait])
}

func (p *page) slower(rows []row) {
	p.paragraph("## Where Tercet is slower")
	var items []string
	for _, w := range p.rows(setVolumes) {
		w.title = "On cloud volumes, " + w.title
		rows = append(rows, w)
	}
	for _, w := range rows {
		if len(w.peers) == 0 {
			continue
		}
		var behind []string
		for i, own := range []spread{w.leader, w.follower} {
			if own.n > 0 && w.advantage(own, w.peers[0].spread) < 1 {
				behind = append(behind, []string{"at the leader", "at a follower"}[i])
			}
		}
		if len(behind) > 0 {
			items = append(items, fmt.Sprintf("- %s: behind %s, with clients %s.", w.title, w.peers[0].product, strings.Join(behind, " and ")))
		}
	}
	for _, w := range p.tlsRows() {
		if w.secure.n > 0 && w.secure.median < w.valkey.median {
			items = append(items, fmt.Sprintf("- With TLS, %s: behind Valkey, with clients at the leader.", w.title))
		}
	}
	items = slices.Concat(items, p.slowerWithBacklog(), p.slowerWithGrowth())
	if len(items) == 0 {
		items = []string{"No peer beats Tercet in a valid row."}
	}
	p.paragraph("%s\n\nSystems that acknowledge before an fsync are not compared.", strings.Join(items, "\n"))
}

// steps returns how many fsyncs or round trips a publish waits for in sequence. base is its normal latency, and slower its latency with
// each such operation delayed by pathStep.
func steps(base, slower spread) int {
	return max(0, int(math.Round((slower.median-base.median)/millis(pathStep.Microseconds()))))
}

func (p *page) path() {
	l := p.line(linePath)
	if l == nil {
		return
	}
	var cells [][]string
	for i, way := range []string{wayRESP, wayRESP + atFollower} {
		base, disk, network := l.spread(contender{sysTercet, way}, p50), l.spread(contender{sysSlow5, way}, p50), l.spread(contender{sysFar, way}, p50)
		if min(base.n, disk.n, network.n) > 0 {
			cells = append(cells, []string{
				[]string{"the leader", "a follower"}[i], millisText(disk.median - base.median), millisText(network.median - base.median),
				fmt.Sprint(steps(base, disk)), fmt.Sprint(steps(base, network)),
			})
		}
	}
	if len(cells) > 0 {
		p.paragraph("## What a publish waits for\n\nThe increase of the row “%s, p50” when every fsync, or every round trip between nodes, takes 5 ms longer. "+
			"It shows how many are in the path.", l.Title)
		p.table("--:", []string{"client at", "fsync + 5 ms", "round trip + 5 ms", "fsyncs", "round trips"}, cells)
	}
}

// growth appends the results of the growth benchmark.
func (p *page) growth() {
	var cells [][]string
	for _, g := range p.Growth {
		restart := "–"
		if g.Peer == "" {
			restart = fmt.Sprintf("%.1f s", g.Restart.Seconds())
		}
		cells = append(cells, []string{
			rateText(float64(g.Stored)) + " " + p.kindOf(g), rateText(g.Write.Rate), microsText(g.Write.ServerMicros),
			rateText(g.Read.Rate), microsText(g.Read.ServerMicros), fmt.Sprintf("%s MiB", countText(g.RSS>>20)), restart,
		})
	}
	if len(cells) > 0 {
		p.paragraph("## Growth\n\nOne run of Tercet, unless a row names a peer, with messages and values of 100 B. A write is a publish, or a `SET` of a new key. " +
			"A read is a receive with its ack, or a `GET` of a random key.\nCPU time is the sum over the three nodes, and memory the largest resident size among them. " +
			"A restart follows `kill -9` of all nodes, and lasts until a write is acknowledged.")
		p.table("--:", []string{"stored", "writes/s", "CPU per write", "reads/s", "CPU per read", "a node's memory", "restart"}, cells)
	}
}

// slowerWithGrowth lists the steps of the growth benchmark in which a peer is faster.
func (p *page) slowerWithGrowth() (items []string) {
	for _, own := range p.Growth {
		for _, peer := range p.Growth {
			if own.Peer != "" || peer.Peer == "" || peer.Kind != own.Kind || peer.Target != own.Target {
				continue
			}
			compare := func(phase string, ours, theirs float64) {
				if ours < theirs {
					items = append(items, fmt.Sprintf("- %s with %s %s: %.2f of %s.",
						phase, countText(own.Target), own.Kind, ours/theirs, p.productOf(peer.Peer)))
				}
			}
			compare("Writes", own.Write.Rate, peer.Write.Rate)
			compare("Reads", own.Read.Rate, peer.Read.Rate)
		}
	}
	return items
}

// kindOf says what a growth step stores, and in which peer.
func (p *page) kindOf(g growthStep) string {
	if g.Peer == "" {
		return g.Kind
	}
	return g.Kind + " in " + p.productOf(g.Peer)
}

// extras appends a table of results for each optional workload, which runs only when requested by name.
func (p *page) extras() {
	for i := range p.Lines {
		if l := &p.Lines[i]; l.Set == setExtra {
			var cells [][]string
			for _, c := range l.Contenders {
				cells = append(cells, []string{c.String(), l.spread(c, rate).text(rateText), l.spread(c, p50).text(millisText), l.spread(c, p99).text(millisText)})
			}
			p.paragraph("## %s: %s", l.Name, l.Title)
			p.table("--:", []string{"system", "messages/s", "p50", "p99"}, cells)
		}
	}
}

func (p *page) durability() {
	if p.Durability == nil && p.Kill == nil {
		return
	}
	p.paragraph("## Durability")
	replicas := map[bool]string{true: "The replicas ended identical.", false: "**The replicas ended different.**"}
	if d := p.Durability; d != nil {
		kinds := map[bench.FaultKind]int{}
		for _, f := range d.Faults {
			kinds[f.Kind]++
		}
		p.paragraph("Clients published to all nodes for %s while faults hit one, two or all of them (kills: %d, pauses: %d, power losses: %d).\n"+
			"The longest outage was %.1f s. Afterwards every message was read from the cluster, and from each node's disk alone. %s",
			d.Workload.Duration, kinds[bench.FaultKill], kinds[bench.FaultPause], kinds[bench.FaultPower], d.Longest.Seconds(), replicas[d.Equal])
		balance := func(who string, b bench.Balance) []string {
			return []string{who, countText(b.Acknowledged), countText(b.Lost), countText(b.Duplicates)}
		}
		cells := [][]string{balance("the cluster", d.Balance)}
		for _, z := range d.Zones {
			cells = append(cells, balance(z.Node+" alone", z.Balance))
		}
		p.table("--:", []string{"read from", "acknowledged", "lost", "duplicates"}, cells)
	}
	if k := p.Kill; k != nil {
		p.paragraph("After `kill -9` of the leader, the other nodes acknowledged nothing for %.2f s. Of %s acknowledged messages, %d were lost. %s\n\n%s",
			k.Gap.Seconds(), countText(k.Balance.Acknowledged), k.Balance.Lost, replicas[k.Equal], p.charts[chartKill])
	}
}

func (p *page) systems() {
	var cells [][]string
	for _, s := range p.Systems {
		// Omit the variants of a system, whose differences are described with their workloads.
		if s.Version != "" && (s.Name == program(s.Name) || p.system(program(s.Name)) == nil) {
			cells = append(cells, []string{s.Version, s.Promise})
		}
	}
	p.paragraph("## Systems")
	p.table("---", []string{"system", "an acknowledged write is"}, cells)
}

// notes appends the report's Notes section: skipped systems, invalid workloads and failed measurements.
func (p *page) notes() {
	var items []string
	add := func(format string, args ...any) {
		items = append(items, fmt.Sprintf("- %.300s", strings.Join(strings.Fields(fmt.Sprintf(format, args...)), " ")))
	}
	for _, s := range p.Systems {
		if s.Skipped != "" {
			add("`%s` is missing: %s", s.Name, s.Skipped)
		}
	}
	for _, l := range p.Lines {
		if why := l.invalid(); why != "" {
			add("`%s` is invalid: %s.", l.Name, why)
			continue
		}
		if len(l.Done) < l.Rounds {
			add("`%s` had time for %d of %d rounds.", l.Name, len(l.Done), l.Rounds)
		}
		for n, r := range l.Done {
			for _, m := range r.Turns {
				if m.Error != "" {
					add("`%s`, `%s` has no result from round %d on: %s", l.Name, m.Contender, n+1, m.Error)
				} else if len(m.Failed) > 0 {
					add("`%s`, `%s` had failed requests in round %d: %v", l.Name, m.Contender, n+1, m.Failed)
				} else if l.Backlog > 0 && l.W.Messages == 0 && m.Elapsed < l.W.Duration {
					add("`%s`, `%s` reached the end of the backlog after %.1f s in round %d.", l.Name, m.Contender, m.Elapsed.Seconds(), n+1)
				}
			}
		}
	}
	for _, g := range p.Growth {
		for _, problem := range g.problems() {
			add("Growth to %s %s: %s.", countText(g.Target), p.kindOf(g), problem)
		}
	}
	for _, j := range p.Jobs {
		for _, problem := range append(j.Add.problems("additions"), j.Work.problems("workers' turn")...) {
			add("%s BullMQ jobs in %s: %s.", countText(j.Waiting), p.productOf(j.System), problem)
		}
	}
	for _, note := range p.Notes {
		add("%s", note)
	}
	if len(items) > 0 {
		p.paragraph("## Notes\n\n%s", strings.Join(items, "\n"))
	}
}

func machineText(m bench.Machine) string {
	return fmt.Sprintf("%d × %s, Linux %s, %s", m.CPUs, m.CPU, m.Kernel, m.Filesystem)
}
