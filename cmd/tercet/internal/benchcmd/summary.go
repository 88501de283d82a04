package benchcmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/wal/disk"
)

const (
	summaryMessageBytes = 1024
	// summaryDuration is the default of --duration. The loads' message limits grow in proportion to a longer one.
	summaryDuration = 3 * time.Second
	// summaryLogBytes is the space of three nodes' logs, which a longer run does not raise.
	summaryLogBytes = 2 << 30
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
	{"Tercet's Valkey port, 256 clients", bench.ViaRESP, bench.Workload{Topic: "valkey", Publishers: 256, Messages: 60_000}},
	{"Tercet's Valkey port, 1 client", bench.ViaRESP, bench.Workload{Topic: "valkey", Publishers: 1, Messages: 5000}},
	{"HTTP, 16 clients, batches of 100", bench.ViaHTTP,
		bench.Workload{Topic: "backlog", Consumers: 16, Group: "g", ReceiveMax: 100, Sequential: true}},
}

var summaryFaults = []struct {
	name       string
	disruption bench.Disruption
	// duration leaves room for the election or the restart: the fault comes after a third of it.
	duration time.Duration
}{
	{"kill -9 the leader", bench.KillLeader, 4500 * time.Millisecond},
	{"kill -9 all nodes, restart after 2 s", bench.KillAll, 9 * time.Second},
	{"freeze the leader (pause-leader)", bench.PauseLeader, 5 * time.Second},
	// Last, because the zone stays out of sync for half a minute. The fault comes after 2 s.
	{"slow down a follower's disk", bench.SlowFollower, 13 * time.Second},
}

// A summary has one report for each of summaryLoads and summaryFaults.
type summary struct {
	Version string                 `json:"version"`
	Size    int                    `json:"size"`
	Loads   []*bench.Report        `json:"loads"`
	Faults  []*bench.DisruptReport `json:"faults"`
	// Connector is nil if that run did not finish.
	Connector *bench.CounterReport `json:"connector"`
	// Flush measures the disk with one writer, and SharedFlush with one for each node.
	Flush       bench.ProbeResult `json:"flush"`
	SharedFlush bench.ProbeResult `json:"sharedFlush"`

	storage *bench.Storage
	// failure is why the fault runs did not finish, or nil.
	failure error
	// steps counts the steps that have begun.
	steps int
}

type summaryFlags struct {
	benchCluster
	target.Flags
	size             cli.ByteSize
	duration         time.Duration
	clients          int
	html             string
	beside, besideCA string
	besideLogin      target.LoginFlags
}

func (a *app) benchSummaryCommand() *cobra.Command {
	o := summaryFlags{size: summaryMessageBytes}
	cmd := &cobra.Command{
		Use:   "summary",
		Short: "Measure throughput, latency and durability in about a minute",
		Long: `Starts three nodes and measures publishing and consuming with clients on sockets. On a second cluster it
then kills the leader, kills all nodes, freezes the leader and slows a follower's disk, under load, and
reads every acknowledged message back. The exit code is 1 if one is missing. It needs about 3 GiB of free
space, and more with a longer --duration. A kill leaves the kernel's cache intact; 'tercet bench
durability' also simulates power loss.

With --server or --context it measures running servers instead, and injects no fault. It first says what
it will write, uses only new random names, and deletes them, also on Ctrl-C. A token needs the scopes
publish, receive and admin. With --password-file, it measures a cluster's Valkey port too.

--beside runs the same stream and list workloads on Tercet's Valkey port and on a Valkey or Redis
server, in alternating rounds, and prints the ratios. A server with replicas runs them with and without
WAIT. Its address may be that of a sentinel, or of any node in cluster mode.`,
		Example: cli.Examples(`
			tercet bench summary
			tercet bench summary --dir /var/lib/tercet --duration 10s
			tercet bench summary --context prod --size 200
			tercet bench summary --beside rediss://cache:6379 --html bench.html`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := o.checkFlags(cmd); err != nil {
				return err
			}
			if o.Explicit() || o.beside != "" {
				return a.compareRunning(cmd.Context(), &o)
			}
			return a.summarize(cmd.Context(), &o)
		},
	}
	o.register(cmd)
	o.Register(cmd)
	f := cmd.Flags()
	f.DurationVar(&o.duration, "duration", summaryDuration, "about how long to measure each workload; a fast machine ends sooner")
	f.Var(&o.size, "size", "size of a message's body")
	f.IntVar(&o.clients, "clients", 32, "clients of the busiest workloads, with --server, --context or --beside")
	f.StringVar(&o.html, "html", "", "also write the report, with charts, to this `file`")
	f.StringVar(&o.beside, "beside", "", "`URL` of a Valkey or Redis server to compare with: redis://HOST:PORT, or rediss for TLS")
	f.StringVar(&o.besideCA, "beside-ca", "", "PEM `file` with the CAs of --beside (default: the system's)")
	o.besideLogin.Register(f, "beside-", "--beside")
	return cmd
}

func (o *summaryFlags) checkFlags(cmd *cobra.Command) error {
	var invalid problems.List
	invalid.AddIf(o.duration <= 0 || o.duration > time.Minute, "--duration %s: want more than 0 and at most 1m", o.duration)
	invalid.AddIf(o.size < bench.StampSize || o.size > limits.MessageBytesMax, "--size: want %d bytes to 1MiB", bench.StampSize)
	invalid.AddIf(o.clients < 2 || o.clients > 4096, "--clients %d: want 2 to 4096", o.clients)
	invalid.AddIf(int64(o.Bytes) < o.leastBytes() && (o.Explicit() || o.beside != ""),
		"--bytes must have room for a message of --size from each of --clients")
	if o.Explicit() {
		refuseFlags(&invalid, cmd, needsOwnCluster, ownClusterFlags...)
	} else {
		refuseFlags(&invalid, cmd, needsServer, connectionFlags...)
	}
	if o.beside == "" {
		refuseFlags(&invalid, cmd, "an address", "beside")
		refuseFlags(&invalid, cmd, "--beside", "beside-ca", "beside-user", "beside-password-file", "beside-master-name")
	}
	if o.beside == "" && !o.Explicit() {
		refuseFlags(&invalid, cmd, "--server, --context or --beside", "clients", "bytes")
	}
	checkHTML(&invalid, o.html)
	return cli.Usage(invalid.Err())
}

// leastBytes is the space of one message from each client.
func (o *summaryFlags) leastBytes() int64 {
	return int64(o.clients) * int64(o.size+target.EntryOverhead)
}

// summarize measures a cluster of its own.
func (a *app) summarize(ctx context.Context, o *summaryFlags) error {
	r := &summary{Version: a.Version, Size: int(o.size)}
	if err := r.checkSpace(dataDirectory(o.dir), o.duration); err != nil {
		return err
	}
	err := a.withCluster(ctx, &o.benchCluster, false, func(ctx context.Context, s *bench.Subject) error {
		return r.measure(ctx, s, o.duration, a.Err)
	})
	if err != nil {
		return err
	}
	return a.withCluster(ctx, &o.benchCluster, true, func(ctx context.Context, s *bench.Subject) error {
		r.failure = r.disrupt(ctx, s, a.Err)
		return errors.Join(a.Print(r, r.page().Text), writeHTML(o.html, r.page()), r.failure, r.check())
	})
}

// messageLimit returns how many messages load i may publish after its warm-up, which adds a tenth. Larger messages get a
// lower limit, and so need no more space.
func (r *summary) messageLimit(i int, duration time.Duration) int64 {
	messages := summaryLoads[i].Messages * duration.Milliseconds() / summaryDuration.Milliseconds()
	return max(10, messages*summaryMessageBytes/int64(max(r.Size, summaryMessageBytes)))
}

// batch returns the messages of one of load i's requests.
func (r *summary) batch(i int) int {
	return max(1, min(summaryLoads[i].Batch, limits.BatchBytesMax/(r.Size+128)))
}

func (r *summary) checkSpace(dir string, duration time.Duration) error {
	need := int64(summaryLogBytes)
	for i := range summaryLoads {
		need += 3 * r.messageLimit(i, duration) * int64(r.Size) * 5 / 4 // with the warm-up and the encoding
	}
	free, err := disk.OS().Free(dir)
	if err == nil && free < need {
		err = fmt.Errorf("the run needs %s in %s, where %s are free; choose another --dir or a shorter --duration",
			bench.FormatBytes(need), dir, bench.FormatBytes(free))
	}
	return err
}

func (r *summary) loadName(i int) string {
	if summaryLoads[i].Consumers > 0 {
		return "consume: " + summaryLoads[i].name
	}
	return "publish: " + strings.Replace(summaryLoads[i].name, "batches of 100", fmt.Sprint("batches of ", r.batch(i)), 1)
}

func (r *summary) announce(progress io.Writer, step string) {
	r.steps++
	fmt.Fprintf(progress, "[%d/%d] %s\n", r.steps, len(summaryLoads)+1+len(summaryFaults), step)
}

// warmUpMessages returns a tenth of load i's limit, or what the disk allows in a third of the duration if that is less.
func (r *summary) warmUpMessages(i int, duration time.Duration) int64 {
	requests := 1 + int64(r.storage.RequestLimit()*duration.Seconds()/3)
	return min(r.messageLimit(i, duration)/10, requests*int64(summaryLoads[i].Publishers*r.batch(i)))
}

func (r *summary) measure(ctx context.Context, s *bench.Subject, duration time.Duration, progress io.Writer) error {
	r.storage, r.Flush, r.SharedFlush = s.Storage, s.Storage.Flush, s.Storage.SharedFlush
	// With a directory, Measure would ask for room for the logs again before each load.
	nodes := *s
	nodes.Dir = ""
	for i, load := range summaryLoads {
		r.announce(progress, r.loadName(i))
		run := func(messages int64) (*bench.Report, error) {
			ctx, cancel := context.WithTimeout(ctx, time.Minute+10*duration) // a cluster that refuses would never reach the count
			defer cancel()
			w := load.Workload
			w.Size, w.Batch, w.Retention, w.Messages = r.Size, r.batch(i), limits.RetentionDefault, messages
			return bench.Measure(ctx, &nodes, bench.Plan{Workload: w, Via: load.via})
		}
		var report *bench.Report
		var err error
		if limit := r.messageLimit(i, duration); load.Consumers > 0 {
			report, err = run(r.Loads[0].Result.Messages)
		} else if report, err = run(r.warmUpMessages(i, duration)); err == nil { // the warm-up's rate tells how many messages take the duration
			report, err = run(min(limit, 1+int64(report.MessagesPerSecond*duration.Seconds())))
		}
		if err != nil {
			return fmt.Errorf("%s: %w", r.loadName(i), err)
		}
		report.Machine = s.Machine()
		r.Loads = append(r.Loads, report)
	}
	return nil
}

func (r *summary) disrupt(ctx context.Context, s *bench.Subject, progress io.Writer) (err error) {
	r.announce(progress, connectorFault+", through a connector")
	if r.Connector, err = countThroughConnector(ctx, s); err != nil {
		return fmt.Errorf("through a connector: %w", err)
	}
	for _, f := range summaryFaults {
		r.announce(progress, f.name)
		report, err := bench.Disrupt(ctx, s, bench.Workload{
			Topic: string(f.disruption), Publishers: 24, Size: min(r.Size, summaryMessageBytes),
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
func (r *summary) check() error {
	err := checkCounters(r.Connector)
	for i, f := range r.Faults {
		if f.Balance.Acknowledged == 0 {
			err = errors.Join(err, fmt.Errorf("%s: no publish was acknowledged", summaryFaults[i].name))
		}
		err = errors.Join(err, checkIntact(f.Balance.Lost, f.Equal))
	}
	return err
}
