package benchcmd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/limits"
)

// queueFigure starts three servers, measures, and prints. The servers may push to this machine.
func (a *app) queueFigure(ctx context.Context, o *benchCluster, w bench.Workload, measure func(ctx context.Context, s *bench.Subject) (*bench.QueueReport, error)) error {
	o.serverArgs = append([]string{"--push-allow=127.0.0.0/8"}, o.serverArgs...)
	return a.withCluster(ctx, o, false, func(ctx context.Context, s *bench.Subject) error {
		if err := bench.Fits(s.Dir, w, len(s.Nodes)); err != nil {
			return cli.WithExit(cli.ExitPrecondition, err)
		}
		r, err := measure(ctx, s)
		if err != nil {
			return err
		}
		r.Command, r.Version = commandLine(), a.Version
		return a.Print(r, r.Text)
	})
}

func (a *app) benchPushCommand() *cobra.Command {
	var o campaignFlags
	var concurrencies []int
	var kill string
	cmd := &cobra.Command{
		Use:   "push",
		Short: "Measure the rate and latency of push delivery",
		Long: `Publishes over HTTP and pushes the messages to an endpoint in this process, which acknowledges each one.
For each concurrency (the subscription's maxConcurrency) it measures the maximum rate, and then the
latency from publish to callback at half that rate. Last, it drains a stored backlog by push, and by as
many pollers that receive one message each, in three alternating rounds.

--kill instead pushes 500 messages a second, kills, terminates or pauses the leader, and reports the
longest gap between pushes.`,
		Example: cli.Examples(`
			tercet bench push
			tercet bench push --kill leader --duration 10s
			tercet bench push --concurrency 16 --duration 30s
			tercet bench push --concurrency 1,256 --size 100 -o json`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.Topic, o.Group, o.Consumers, o.ReceiveMax = "push", "g", 1, 1
			w, err := o.workload()
			if err != nil {
				return err
			}
			for _, c := range concurrencies {
				if c < 1 || c > 1024 {
					return cli.Usage(fmt.Errorf("--concurrency %d: want 1 to 1024", c))
				}
			}
			d := bench.Disruption(kill)
			if kill != "" && d != bench.KillLeader && d != bench.TermLeader && d != bench.PauseLeader {
				return cli.Usage(fmt.Errorf("--kill %q: want %s, %s or %s", kill, bench.KillLeader, bench.TermLeader, bench.PauseLeader))
			}
			return a.queueFigure(cmd.Context(), &o.benchCluster, w, func(ctx context.Context, s *bench.Subject) (*bench.QueueReport, error) {
				if kill != "" {
					return bench.PushDisrupted(ctx, s, w, d, a.progress())
				}
				return bench.Push(ctx, s, w, concurrencies, a.progress())
			})
		},
	}
	o.registerShape(cmd, 64, 1024, 1)
	o.register(cmd)
	f := cmd.Flags()
	f.IntSliceVar(&concurrencies, "concurrency", []int{1, 16, 256}, "pushes at once, one measurement after the other")
	f.StringVar(&kill, "kill", "", "`what` to do to the leader: leader (SIGKILL), term-leader, or pause-leader")
	f.DurationVar(&o.Duration, "duration", 5*time.Second, "how long each part is measured")
	f.DurationVar(&o.Warmup, "warmup", time.Second, "warm-up time")
	f.DurationVar(&o.Retention, "retention", 10*time.Minute, "retention of the messages")
	return cmd
}

func (a *app) benchKeysCommand() *cobra.Command {
	var o campaignFlags
	var live int64
	var pairs int
	cmd := &cobra.Command{
		Use:   "keys",
		Short: "Compare publishes with idempotency keys with publishes without",
		Long: `Publishes over HTTP, without and with an idempotency key for each message, in turn in one run, and compares
the rates: single messages, then batches of 100. --live messages with keys of their own are published before
and stay known meanwhile.`,
		Example: cli.Examples(`
			tercet bench keys
			tercet bench keys --live 10000000
			tercet bench keys --duration 10s --pairs 3 -o json`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.Topic = "keys"
			w, err := o.workload()
			if err != nil {
				return err
			}
			if live < 0 || pairs < 1 {
				return cli.Usage(errors.New("--live must not be negative, and --pairs at least 1"))
			}
			return a.queueFigure(cmd.Context(), &o.benchCluster, w, func(ctx context.Context, s *bench.Subject) (*bench.QueueReport, error) {
				return bench.Keys(ctx, s, w, live, pairs, a.progress())
			})
		},
	}
	o.registerShape(cmd, 256, 1024, 1)
	o.register(cmd)
	f := cmd.Flags()
	f.Int64Var(&live, "live", 0, "messages with keys that are published before")
	f.IntVar(&pairs, "pairs", 2, "measurements of each, in turn")
	f.DurationVar(&o.Duration, "duration", 4*time.Second, "how long each part is measured")
	f.DurationVar(&o.Warmup, "warmup", time.Second, "warm-up time")
	f.DurationVar(&o.Retention, "retention", limits.RetentionMin, "retention of the messages that are measured")
	return cmd
}

func (a *app) benchDelayedCommand() *cobra.Command {
	var o campaignFlags
	within := time.Minute
	cmd := &cobra.Command{
		Use:   "delayed",
		Short: "Measure how late delayed messages are delivered",
		Long: `Publishes messages that fall due evenly within a time, beginning 10 s after the last one was published, and
reports how long after that moment consumers inside the leader's process have them, and what memory the
nodes take.`,
		Example: cli.Examples(`
			tercet bench delayed
			tercet bench delayed --messages 10000 --within 5s
			tercet bench delayed --messages 1000000 --within 1m -o json`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			o.Topic, o.Group, o.ReceiveMax, o.Retention = "delayed", "g", limits.ReceiveMessagesMax, time.Hour
			w, err := o.workload()
			if err != nil {
				return err
			}
			if within < time.Second || w.Messages < 1 {
				return cli.Usage(errors.New("want --messages of at least 1 and --within of at least 1s"))
			}
			return a.queueFigure(cmd.Context(), &o.benchCluster, w, func(ctx context.Context, s *bench.Subject) (*bench.QueueReport, error) {
				return bench.Delayed(ctx, s, w, within, a.progress())
			})
		},
	}
	o.registerShape(cmd, 16, 100, 100)
	o.register(cmd)
	f := cmd.Flags()
	f.Int64Var(&o.Messages, "messages", 1_000_000, "how many messages")
	f.IntVar(&o.Consumers, "consumers", 64, "consumers that receive and acknowledge them")
	f.DurationVar(&within, "within", within, "time within which they fall due")
	return cmd
}

func (a *app) benchLargeCommand() *cobra.Command {
	var o campaignFlags
	size := cli.ByteSize(100 << 20)
	var rounds, atOnce int
	cmd := &cobra.Command{
		Use:   "large",
		Short: "Send and receive large messages, alone or beside small ones",
		Long: `Sends a large message over HTTP, receives it, compares it, acknowledges it, and reports how long sending and
receiving take and what memory the nodes need for it.

With --beside it publishes small messages at a given rate instead, first alone and then while so many clients
send and receive large messages, and reports what that does to the latency of the small ones.`,
		Example: cli.Examples(`
			tercet bench large
			tercet bench large --size 8MiB --rounds 20
			tercet bench large --beside 10 --duration 30s -o json`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if size < 1 || int64(size) > limits.LargeMessageBytesMax || rounds < 1 || atOnce < 0 || atOnce > 100 {
				return cli.Usage(fmt.Errorf("want --size of 1 byte to %s, --rounds of at least 1, and --beside of 0 to 100", bench.FormatBytes(limits.LargeMessageBytesMax)))
			}
			if atOnce == 0 {
				w := bench.Workload{Publishers: 1, Messages: int64(rounds), Size: int(size)}
				return a.queueFigure(cmd.Context(), &o.benchCluster, w, func(ctx context.Context, s *bench.Subject) (*bench.QueueReport, error) {
					return bench.Large(ctx, s, int64(size), rounds)
				})
			}
			o.Topic = "small"
			w, err := o.workload()
			if err != nil {
				return err
			}
			return a.queueFigure(cmd.Context(), &o.benchCluster, w, func(ctx context.Context, s *bench.Subject) (*bench.QueueReport, error) {
				return bench.Beside(ctx, s, w, int64(size), atOnce, a.progress())
			})
		},
	}
	o.size, o.Batch, o.Publishers = 1024, 1, 16
	o.register(cmd)
	f := cmd.Flags()
	f.Var(&size, "size", "size of the message")
	f.IntVar(&rounds, "rounds", 5, "how many messages")
	f.IntVar(&atOnce, "beside", 0, "number of clients that send large messages while small ones are measured")
	f.Float64Var(&o.Rate, "rate", 200, "small messages a second")
	f.DurationVar(&o.Duration, "duration", 10*time.Second, "how long small messages are measured, alone and beside large ones")
	f.DurationVar(&o.Warmup, "warmup", 2*time.Second, "warm-up time")
	f.DurationVar(&o.Retention, "retention", limits.RetentionMin, "retention of the small messages")
	return cmd
}
