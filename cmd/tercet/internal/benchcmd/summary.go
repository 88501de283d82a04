package benchcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/wal/disk"
)

const (
	summaryMessageBytes = 1024
	// summaryDuration is the default of --duration. The loads' message limits grow in proportion to a longer one.
	summaryDuration = 3 * time.Second
	// summaryLogBytes is the space of three nodes' logs, which a longer run does not raise.
	summaryLogBytes = 2 << 30
	// summaryProbe is the duration of each measurement of the disk.
	summaryProbe = 500 * time.Millisecond
)

// summaryLoads run in order on one cluster. Batches come first, because they fill a new node's log
// soonest, and leave the backlog that the consumers read. Messages limits each load, so that a faster
// machine needs no more space.
var summaryLoads = []struct {
	name string
	via  bench.Via
	bench.Workload
}{
	{"HTTP, 16 clients, batches of 100", bench.ViaHTTP, bench.Workload{Topic: "backlog", Publishers: 16, Batch: 100, Messages: 250_000}},
	{"HTTP, 256 clients", bench.ViaHTTP, bench.Workload{Topic: "http", Publishers: 256, Messages: 60_000}},
	{"HTTP, 1 client", bench.ViaHTTP, bench.Workload{Topic: "http", Publishers: 1, Messages: 5000}},
	{"Valkey, 256 clients", bench.ViaRESP, bench.Workload{Topic: "valkey", Publishers: 256, Messages: 60_000}},
	{"Valkey, 1 client", bench.ViaRESP, bench.Workload{Topic: "valkey", Publishers: 1, Messages: 5000}},
	{"HTTP, 16 clients, batches of 100", bench.ViaHTTP,
		bench.Workload{Topic: "backlog", Consumers: 16, Group: "g", ReceiveMax: 100, Sequential: true}},
}

var summaryFaults = []struct {
	name       string
	disruption bench.Disruption
	// duration leaves room for the election or the restart: the fault comes after a third of it.
	duration time.Duration
}{
	{"kill -9 the leader", bench.KillLeader, 6 * time.Second},
	{"kill -9 all nodes, restart after 2 s", bench.KillAll, 9 * time.Second},
}

// A summary has one report for each of summaryLoads and summaryFaults.
type summary struct {
	Version string                 `json:"version"`
	Loads   []*bench.Report        `json:"loads"`
	Faults  []*bench.DisruptReport `json:"faults"`
	// Flush measures the disk with one writer, and SharedFlush with one for each node.
	Flush       bench.ProbeResult `json:"flush"`
	SharedFlush bench.ProbeResult `json:"sharedFlush"`
}

func (a *app) benchSummaryCommand() *cobra.Command {
	var (
		cluster  benchCluster
		duration time.Duration
	)
	cmd := &cobra.Command{
		Use:   "summary",
		Short: "Measure throughput, latency and durability in about a minute",
		Long: `Starts three nodes and measures publishing and consuming with clients on sockets. On a second cluster it
then kills the leader, and then all nodes, under load, and reads every acknowledged message back. The exit
code is 1 if one is missing. Each row is a run of 'tercet bench publish'. It needs about 3 GiB of
free space, and more with a longer --duration.

A kill leaves the kernel's cache intact. 'tercet bench durability' also simulates power loss.`,
		Example: cli.Examples(`
			tercet bench summary
			tercet bench summary --dir /var/lib/tercet --duration 10s
			tercet bench summary -o json`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if duration <= 0 || duration > time.Minute {
				return cli.Usage(fmt.Errorf("--duration %s: want more than 0 and at most 1m", duration))
			}
			if err := checkSummarySpace(cmp.Or(cluster.dir, os.TempDir()), duration); err != nil {
				return err
			}
			r := &summary{Version: a.Version}
			err := a.withCluster(cmd.Context(), &cluster, false, func(ctx context.Context, s *bench.Subject) error {
				return r.measure(ctx, s, duration, a.Err)
			})
			if err != nil {
				return err
			}
			return a.withCluster(cmd.Context(), &cluster, true, func(ctx context.Context, s *bench.Subject) error {
				failed := r.disrupt(ctx, s, a.Err)
				return errors.Join(a.Print(r, r.text), failed, r.check())
			})
		},
	}
	cluster.register(cmd)
	cmd.Flags().DurationVar(&duration, "duration", summaryDuration, "about how long to measure each way of publishing; a fast machine ends sooner")
	return cmd
}

// messageLimit returns how many messages load i may publish after its warm-up, which adds a tenth.
func messageLimit(i int, duration time.Duration) int64 {
	return max(10, summaryLoads[i].Messages*duration.Milliseconds()/summaryDuration.Milliseconds())
}

func checkSummarySpace(dir string, duration time.Duration) error {
	need := int64(summaryLogBytes)
	for i := range summaryLoads {
		need += 3 * messageLimit(i, duration) * summaryMessageBytes * 5 / 4 // with the warm-up and the encoding
	}
	free, err := disk.OS().Free(dir)
	if err == nil && free < need {
		err = fmt.Errorf("the run needs %s in %s, where %s are free; choose another --dir or a shorter --duration",
			bench.FormatBytes(need), dir, bench.FormatBytes(free))
	}
	return err
}

func loadName(i int) string {
	if summaryLoads[i].Consumers > 0 {
		return "consume: " + summaryLoads[i].name
	}
	return "publish: " + summaryLoads[i].name
}

func (r *summary) announce(progress io.Writer, step string) {
	fmt.Fprintf(progress, "[%d/%d] %s\n", len(r.Loads)+len(r.Faults)+1, len(summaryLoads)+len(summaryFaults), step)
}

func (r *summary) probe(ctx context.Context, s *bench.Subject) (err error) {
	o := bench.ProbeOptions{Dir: s.Dir, Direct: bench.DirectWorks(s.Dir), Prefilled: true, Duration: summaryProbe, Delay: s.Delay}
	if r.Flush, err = bench.Probe(ctx, o); err == nil {
		o.Streams = len(s.Nodes)
		r.SharedFlush, err = bench.Probe(ctx, o)
	}
	return err
}

// requestLimit returns how many requests a second the disk allows a client that waits for each response.
func (r *summary) requestLimit() float64 {
	return 1 / max(r.SharedFlush.Median(), time.Microsecond).Seconds()
}

// warmUpMessages returns a tenth of load i's limit, or what the disk allows in a third of the duration if that is less.
func (r *summary) warmUpMessages(i int, duration time.Duration) int64 {
	requests := 1 + int64(r.requestLimit()*duration.Seconds()/3)
	return min(messageLimit(i, duration)/10, requests*int64(summaryLoads[i].Publishers*max(1, summaryLoads[i].Batch)))
}

func (r *summary) measure(ctx context.Context, s *bench.Subject, duration time.Duration, progress io.Writer) error {
	if err := r.probe(ctx, s); err != nil {
		return fmt.Errorf("measure the disk: %w", err)
	}
	// With a directory, Measure would ask for room for the logs again before each load.
	nodes := *s
	nodes.Dir = ""
	for i, load := range summaryLoads {
		r.announce(progress, loadName(i))
		run := func(messages int64) (*bench.Report, error) {
			ctx, cancel := context.WithTimeout(ctx, time.Minute+10*duration) // a cluster that refuses would never reach the count
			defer cancel()
			w := load.Workload
			w.Size, w.Batch, w.Retention, w.Messages = summaryMessageBytes, max(1, w.Batch), limits.RetentionDefault, messages
			return bench.Measure(ctx, &nodes, bench.Plan{Workload: w, Via: load.via})
		}
		var report *bench.Report
		var err error
		if limit := messageLimit(i, duration); load.Consumers > 0 {
			report, err = run(r.Loads[0].Result.Messages)
		} else if report, err = run(r.warmUpMessages(i, duration)); err == nil { // the warm-up's rate tells how many messages take the duration
			report, err = run(min(limit, 1+int64(report.MessagesPerSecond*duration.Seconds())))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", loadName(i), err)
		}
		report.Machine = bench.ThisMachine(s.Dir)
		r.Loads = append(r.Loads, report)
	}
	return nil
}

func (r *summary) disrupt(ctx context.Context, s *bench.Subject, progress io.Writer) error {
	for _, f := range summaryFaults {
		r.announce(progress, f.name)
		report, err := bench.Disrupt(ctx, s, bench.Workload{
			Topic: string(f.disruption), Publishers: 24, Size: summaryMessageBytes,
			Duration: f.duration, Retention: limits.RetentionDefault,
		}, f.disruption)
		if err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
		r.Faults = append(r.Faults, report)
	}
	return nil
}

// check returns an error unless every fault run had acknowledged messages and kept them all.
func (r *summary) check() (err error) {
	for i, f := range r.Faults {
		if f.Balance.Acknowledged == 0 {
			err = errors.Join(err, fmt.Errorf("%s: no publish was acknowledged", summaryFaults[i].name))
		}
		err = errors.Join(err, checkIntact(f.Balance.Lost, f.Equal))
	}
	return err
}

func (r *summary) text(w io.Writer) error {
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	m := r.Loads[0].Machine
	fmt.Fprintf(t, "\nTercet %s on %s. Three nodes and the clients share %d CPUs and one disk.\n",
		r.Version, m.Platform, m.CPUs)
	fmt.Fprintf(t, "A flush takes %.2f ms, and %.2f ms when all three nodes flush. Each publish waits for that,\n"+
		"so this disk limits one client to about %s requests a second.\n\n",
		float64(r.Flush.Sync.P50)/1000, float64(r.SharedFlush.Sync.P50)/1000, bench.FormatCount(r.requestLimit()))
	const label = "%-42s\t"
	fmt.Fprintf(t, label+"messages/s\tp50 ms\tp99 ms\terrors\t\n", "messages of "+bench.FormatBytes(summaryMessageBytes))
	for i, l := range r.Loads {
		rate, latency := l.MessagesPerSecond, l.Latency
		if l.ReceiveLatency != nil {
			rate, latency = l.AcknowledgedPerSecond, *l.ReceiveLatency
		}
		var failed int64
		for _, n := range l.Result.Failed {
			failed += n
		}
		fmt.Fprintf(t, label+"%s\t%.1f\t%.1f\t%d\t\n", loadName(i), bench.FormatCount(rate),
			float64(latency.P50)/1000, float64(latency.P99)/1000, failed)
	}
	fmt.Fprintf(t, "\t\t\t\t\t\n"+label+"acknowledged\tlost\tduplicated\tpause\t\n", "while publishing")
	for i, f := range r.Faults {
		b := f.Balance
		fmt.Fprintf(t, label+"%s\t%d\t%d\t%s\t\n", summaryFaults[i].name, bench.FormatCount(float64(b.Acknowledged)),
			b.Lost, b.Duplicates, pauseText(f))
	}
	return t.Flush()
}

// pauseText marks the pause as a lower bound if it lasted until the load ended.
func pauseText(f *bench.DisruptReport) string {
	middle := min(len(f.Timeline), int((f.DisruptedAt+f.Gap/2)/bench.TimelineEvery))
	text := fmt.Sprintf("%.1f s", f.Gap.Seconds())
	if !slices.ContainsFunc(f.Timeline[middle:], func(s bench.TimelineStep) bool { return s.Acknowledged > 0 }) {
		return "> " + text
	}
	return text
}
