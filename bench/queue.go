package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"tercet.dev/tercet/internal/syncutil"
)

// This file benchmarks push delivery.

// QueueReport is the result of a push benchmark, with a row per phase.
type QueueReport struct {
	Command string     `json:"command,omitempty"`
	Version string     `json:"version,omitempty"`
	At      time.Time  `json:"at"`
	Machine Machine    `json:"machine"`
	Rows    []QueueRow `json:"rows"`
	// Idle is the highest resident memory of any server before the run, and Peak the highest during it. Added is the largest increase of
	// any one server.
	Idle  int64 `json:"idle,omitempty"`
	Peak  int64 `json:"peak,omitempty"`
	Added int64 `json:"added,omitempty"`
}

// QueueRow is one phase of a QueueReport.
type QueueRow struct {
	Name string `json:"name"`
	// Messages is the number of messages processed in this phase. Elapsed is the time that took, and PerSecond the resulting rate.
	Messages  int64         `json:"messages"`
	Elapsed   time.Duration `json:"elapsed"`
	PerSecond float64       `json:"perSecond"`
	// Latency is the time from publish to push delivery.
	Latency *Percentiles `json:"latency,omitempty"`
	// Ratio is set in the second row of a pair. It is this row's rate divided by the previous row's.
	Ratio float64 `json:"ratio,omitempty"`
	// Gap is the longest time without a push after a server was disrupted, GapBefore the longest one before that.
	Gap       time.Duration `json:"gap,omitempty"`
	GapBefore time.Duration `json:"gapBefore,omitempty"`
	// Failed counts the failed requests by error code.
	Failed map[string]int64 `json:"failed,omitempty"`
}

func newQueueReport(s *Subject) *QueueReport {
	return &QueueReport{At: time.Now(), Machine: s.Machine()}
}

// Text writes the report as text.
func (r *QueueReport) Text(w io.Writer) error {
	b := newTable(r.Command)
	b.storage(r.Machine)
	for _, row := range r.Rows {
		fmt.Fprintf(b, "%-28s %s messages in %s, %s/s", row.Name, FormatCount(float64(row.Messages)), row.Elapsed.Round(time.Millisecond), FormatCount(row.PerSecond))
		if row.Latency != nil && row.Latency.Count > 0 {
			fmt.Fprintf(b, "; p50 %.2f ms, p99 %.2f ms", float64(row.Latency.P50)/1000, float64(row.Latency.P99)/1000)
		}
		if row.Ratio != 0 {
			fmt.Fprintf(b, "; %.2f × the row above", row.Ratio)
		}
		if row.Gap > 0 {
			fmt.Fprintf(b, "; then %d ms without a push (before it %d ms)", row.Gap.Milliseconds(), row.GapBefore.Milliseconds())
		}
		for code, n := range row.Failed {
			fmt.Fprintf(b, "; %d failed with %s", n, code)
		}
		b.WriteByte('\n')
	}
	if r.Peak > 0 {
		fmt.Fprintf(b, "memory of a node: %s idle, %s at the peak, largest increase %s\n", FormatBytes(r.Idle), FormatBytes(r.Peak), FormatBytes(r.Added))
	}
	_, err := io.WriteString(w, b.String())
	return err
}

// watchMemory samples the servers' memory into the report until stop is called.
func (r *QueueReport) watchMemory(ctx context.Context, s *Subject) (stop func()) {
	if s.Pids == nil {
		return func() {}
	}
	idle := map[string]int64{}
	for id, pid := range s.Pids() {
		if u, err := ReadProcess(pid); err == nil {
			idle[id], r.Idle = u.RSS, max(r.Idle, u.RSS)
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		for ; ctx.Err() == nil; syncutil.Sleep(ctx, 100*time.Millisecond) {
			for id, pid := range s.Pids() {
				if u, err := ReadProcess(pid); err == nil {
					r.Peak, r.Added = max(r.Peak, u.RSS), max(r.Added, u.RSS-idle[id])
				}
			}
		}
	})
	return func() { cancel(); wg.Wait() }
}

func (s *Subject) leaderNode(ctx context.Context) (SubjectNode, error) {
	c, err := s.waitInSync(ctx)
	if err != nil {
		return SubjectNode{}, err
	}
	n, ok := s.node(c.Leader)
	if !ok {
		return n, errors.New("the leader is not among the given servers")
	}
	return n, nil
}

// Push benchmarks pushes to an endpoint in this process, at each concurrency. It first runs at full speed to find the rate, then at half
// that rate to measure the latency from publish to callback. Last, it drains a backlog by push and by polling. w sets the duration of each part.
func Push(ctx context.Context, s *Subject, w Workload, concurrencies []int, progress func(published, acknowledged int64)) (*QueueReport, error) {
	r := newQueueReport(s)
	leader, err := s.leaderNode(ctx)
	if err != nil {
		return nil, err
	}
	stop := r.watchMemory(ctx, s)
	defer stop()
	for _, concurrency := range concurrencies {
		rate, at := 0.0, int64(concurrency)
		for _, half := range []bool{false, true} {
			one := w
			one.Topic, one.Group, one.Batch, one.Timed = fmt.Sprintf("push-%d-%t", concurrency, half), "g", 1, true
			// Use enough consumers for all pushes in flight, and at most twice as many publishers.
			one.Publishers, one.Consumers, one.ReceiveMax = min(w.Publishers, 2*concurrency), min(concurrency, 64), (concurrency+63)/64
			if half {
				one.Rate = max(1, rate/2)
			}
			d := &PushDriver{Addrs: []string{leader.HTTP}, Workload: one, Concurrency: &at}
			res, err := runPrepared(ctx, one, d, Hooks{Progress: progress})
			if err := errors.Join(err, d.Close()); err != nil {
				return r, err
			}
			rate = perSecond(res.Acknowledged, res.Elapsed)
			name := fmt.Sprintf("push, %d at once, as fast as it goes", concurrency)
			latency := res.EndToEnd.Percentiles()
			row := QueueRow{Name: name, Messages: res.Acknowledged, Elapsed: res.Elapsed, PerSecond: rate, Failed: res.Failed}
			if half {
				row.Name, row.Latency = fmt.Sprintf("push, %d at once, at half of that", concurrency), &latency
			}
			r.Rows = append(r.Rows, row)
		}
	}
	drained, err := drainRows(ctx, leader, w, concurrencies, progress)
	r.Rows = append(r.Rows, drained...)
	return r, err
}

// disruptedPushRate is the push rate during a fault, in messages per second. It is high enough to measure an outage to within a few
// milliseconds.
const disruptedPushRate = 500

// PushDisrupted disrupts the leader a third of the way through a push workload, and reports the longest gap between pushes after that.
// Publishes and acknowledgements go to the other servers.
func PushDisrupted(ctx context.Context, s *Subject, w Workload, d Disruption, progress func(published, acknowledged int64)) (*QueueReport, error) {
	r := newQueueReport(s)
	leader, err := s.leaderNode(ctx)
	if err != nil {
		return nil, err
	}
	var others []string
	for _, n := range s.Nodes {
		if n.ID != leader.ID {
			others = append(others, n.HTTP)
		}
	}
	w.Topic, w.Group, w.Batch, w.Rate, w.Consumers, w.ReceiveMax = "push", "g", 1, disruptedPushRate, 16, 1
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// Measure the gaps between pushes, treating them all as coming from one undisrupted node.
	watch := newGapWatch(1, -1)
	begin, wait := inBackground(func() error { return disrupt(ctx, s, d, d.fault(s, leader.ID, w.Duration), watch) })
	driver := &PushDriver{Addrs: others, Workload: w, Timeout: disruptedTimeout}
	res, err := runPrepared(ctx, w, driver, Hooks{
		Progress: progress,
		Begin:    begin,
		Received: func(int, []byte) { watch.published(0, time.Now(), nil) },
	})
	ended := time.Now()
	if err := errors.Join(err, driver.Close()); err != nil {
		return r, err
	}
	if err := wait(); err != nil {
		return r, err
	}
	if !watch.last.After(watch.disrupted) {
		return r, errors.New("nothing was pushed after the leader was disrupted, so there is no result: try a longer duration")
	}
	var seen DisruptReport
	watch.fill(&seen, ended)
	r.Rows = append(r.Rows, QueueRow{
		Name: "push, --kill " + string(d), Messages: res.Acknowledged, Elapsed: res.Elapsed, PerSecond: perSecond(res.Acknowledged, res.Elapsed),
		Gap: seen.Gap, GapBefore: seen.GapBefore, Failed: res.Failed,
	})
	return r, nil
}
