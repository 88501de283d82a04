package main

import (
	"context"
	"fmt"

	"tercet.dev/tercet/bench"
	draining "tercet.dev/tercet/bench/internal/drain"
)

var pushing, polling = contender{sysTercet, wayPush}, contender{sysTercet, wayHTTP}

// push adds the workloads in which Tercet's pushes drain a backlog, beside its own pollers.
func (t *lineTable) push() {
	t.set = setPush
	for _, n := range []int{1, 256} {
		t.add(fmt.Sprint("push-", n), fmt.Sprintf("push beside polling, %d at once", n), []contender{pushing, polling}, drain(max(t.backlog/8, 2000), n, 1))
	}
}

func runPush(ctx context.Context, c *tercetCluster, w bench.Workload, backlog int64, way string, hooks bench.Hooks) (*bench.Result, error) {
	leader, err := c.leader(ctx)
	if err != nil {
		return nil, err
	}
	turn := draining.Turn{Server: "http://" + c.http[leader], Topic: w.Topic, Group: w.Group, Backlog: backlog, AtOnce: w.Consumers, Push: way == wayPush,
		Warmup: w.Warmup, Duration: w.Duration, Begin: hooks.Begin, End: hooks.End}
	messages, elapsed, err := turn.Run(ctx)
	return &bench.Result{Elapsed: elapsed, Acknowledged: messages, Receive: bench.NewHistogram()}, err
}

func (r *results) resumePush(run *results) error { return r.resumePart(run, "Push was measured at ") }

// push appends the rates of pushes and pollers.
func (p *page) push() {
	var cells [][]string
	for i := range p.Lines {
		l := &p.Lines[i]
		if pushed, polled := l.spread(pushing, rate), l.spread(polling, rate); l.Set == setPush && pushed.n > 0 && polled.n > 0 {
			cells = append(cells, []string{fmt.Sprint(l.W.Consumers), pushed.text(rateText), polled.text(rateText), fmt.Sprintf("%.2f", rate.advantage(pushed, polled)),
				l.spread(pushing, serverCPU).text(microsText), l.spread(polling, serverCPU).text(microsText)})
		}
	}
	if len(cells) > 0 {
		p.paragraph("## Push beside polling\n\nA Go application drains a backlog of 1 KiB messages at the leader, with net/http. Its endpoint acknowledges each message before it responds,\n" +
			"under a `maxConcurrency`; as many pollers receive one message each. CPU time is the sum over the three nodes.")
		p.table("--:", []string{"at once", "push/s", "polling/s", "push ÷ polling", "CPU per push", "CPU per message polled"}, cells)
	}
}
