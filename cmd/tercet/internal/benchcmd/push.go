package benchcmd

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

// measurePush starts three servers, measures, and prints. The servers may push to this machine.
func (a *app) measurePush(ctx context.Context, o *benchCluster, w bench.Workload, measure func(ctx context.Context, s *bench.Subject) (*bench.QueueReport, error)) error {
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
	var o struct {
		benchCluster
		workloadFlags
	}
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
			return a.measurePush(cmd.Context(), &o.benchCluster, w, func(ctx context.Context, s *bench.Subject) (*bench.QueueReport, error) {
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
