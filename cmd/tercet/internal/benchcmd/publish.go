package benchcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/launch"
)

type publishFlags struct {
	benchCluster
	workloadFlags
	via, format, kill string
	running           target.Flags
	spread            bool
	probe             time.Duration
	profile           string
}

func (a *app) benchPublishCommand() *cobra.Command {
	var o publishFlags
	cmd := &cobra.Command{
		Use:   "publish",
		Short: "Publish, and report rates, latencies, CPU time and the disk",
		Long: `Starts three nodes in a temporary directory, or uses those of --server or --context, publishes to them, and reports
rates, latencies, CPU time and a disk probe. A run that would not fit on the disk is refused.

On running servers it publishes to --topic and deletes nothing. Over HTTP it needs only the scope publish,
and the messages expire after --retention. Entries on a Valkey port stay.

--via leader runs the publishers inside the leader's process, which measures the replicated queue without
HTTP. Without --rate, each publisher waits for an acknowledgement before it sends again (closed loop).
With --rate, latency counts from a message's scheduled time (open loop), so a stall is charged to every
message that it delayed.`,
		Example: cli.Examples(`
			tercet bench publish --via leader --publishers 256 --size 1024
			tercet bench publish --via leader --publishers 1 --emulate-sync 5ms
			tercet bench publish --publishers 16 --batch 100
			tercet bench publish --via resp --publishers 16 --window 64
			tercet bench publish --publishers 64 --consumers 16 --rate 5000 --end-to-end --duration 30s
			tercet bench publish --via leader --publishers 16 --window 64 --topics 64
			tercet bench publish --kill term-leader
			tercet bench publish --server https://q1.example.com:7300 --ca ca.pem --token-file app.token`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var invalid problems.List
			if !o.running.Explicit() {
				refuseFlags(&invalid, cmd, needsServer, append(connectionFlags, "bytes")...)
			}
			if err := invalid.Err(); err != nil {
				return cli.Usage(err)
			}
			if o.kill != "" {
				return a.benchKill(cmd, o)
			}
			return a.benchPublish(cmd.Context(), o, cmd.Flags().Changed)
		},
	}
	o.registerShape(cmd, 256, 1024, 1)
	o.register(cmd)
	f := cmd.Flags()
	f.StringVar(&o.via, "via", "http", "where the publishers are: inside the leader, or clients over http or resp")
	f.StringVar(&o.format, "format", "compact", "framing of a batch over HTTP: compact or multipart")
	f.BoolVar(&o.spread, "spread", false, "over HTTP: publish to all servers in turn instead of the leader alone")
	f.Float64Var(&o.Rate, "rate", 0, "messages a second of all publishers together (default: as many as are acknowledged)")
	f.IntVar(&o.Consumers, "consumers", 0, "consumers that receive and acknowledge meanwhile")
	f.IntVar(&o.ReceiveMax, "receive-max", limits.ReceiveBatchMax, "messages that a receive takes at most")
	f.DurationVar(&o.Duration, "duration", 10*time.Second, "how long to measure")
	f.DurationVar(&o.Warmup, "warmup", 10*time.Second, "warm-up time; a new node's log needs about 8 s under load to allocate its files")
	f.BoolVar(&o.AllZones, "all-zones", false, "ask for durability all with each publish")
	f.DurationVar(&o.Retention, "retention", limits.RetentionMin, "retention of the messages")
	f.StringVar(&o.Topic, "topic", "bench", "topic to publish to")
	f.StringVar(&o.Group, "group", "bench", "consumer group")
	f.IntVar(&o.Window, "window", 1, "requests in flight per publisher; more than 1 with --via leader or resp")
	f.StringSliceVar(&o.sizes, "mixed-sizes", nil, "`sizes` of bodies that take turns, instead of --size")
	f.IntVar(&o.Topics, "topics", 1, "topics that the messages are spread over")
	f.IntVar(&o.Groups, "groups", 1, "consumer groups that each receive every message")
	f.BoolVar(&o.Timed, "end-to-end", false, "measure the time from when a message was due until a consumer has it")
	f.Uint64Var(&o.Seed, "seed", 1, "random seed of the message bodies")
	f.DurationVar(&o.probe, "probe", time.Second, "how long each disk probe takes; 0 for none")
	o.running.Register(cmd)
	cmd.Flags().Lookup("bytes").Usage += "; over HTTP only if it is given"
	f.StringVar(&o.running.Token, "token", "", "bearer token for --server; others can read a command line, so prefer --token-file")
	f.StringVar(&o.kill, "kill", "", "`node` to disrupt: leader, follower or all (SIGKILL), term-leader, pause-leader, slow-follower or slow-leader")
	f.StringVar(&o.profile, "profile", "", "write CPU, allocation, block and mutex profiles and a trace of each server into this `directory`")
	return cmd
}

func (o *publishFlags) check() error {
	var invalid problems.List
	if _, err := bench.ParseVia(o.via); err != nil {
		invalid.Addf("--via %w", err)
	}
	invalid.AddIf(o.format != "compact" && o.format != "multipart", "--format %q: want compact or multipart", o.format)
	invalid.AddIf(o.Timed && o.Consumers == 0, "--end-to-end needs --consumers")
	invalid.AddIf(o.running.Explicit() && (o.via == "leader" || o.delay > 0 || o.kill != "" || o.profile != ""),
		"--via leader, --emulate-sync, --kill and --profile need servers that this command starts: leave out --server")
	invalid.AddIf(o.kill != "" && o.via != "http", "--kill publishes over HTTP: leave out --via %s", o.via)
	return cmp.Or(cli.Usage(invalid.Err()), o.benchCluster.check())
}

func (o *publishFlags) plan(a *app, w bench.Workload) bench.Plan {
	p := bench.Plan{
		Workload: w, Via: bench.Via(o.via), Spread: o.spread || o.running.Explicit(), Multipart: o.format == "multipart",
		Probe: o.probe, Progress: a.progress(),
	}
	if o.profile != "" {
		p.During = func(ctx context.Context, s *bench.Subject, leader string) {
			if err := profileAll(ctx, s, leader, o.profile, w.Duration); err != nil {
				fmt.Fprintf(a.Err, "profile: %v\n", err)
			}
		}
	}
	return p
}

// profileAll fetches the profiles of all servers while they are under load. The files are named after the variant, the
// role and the node.
func profileAll(ctx context.Context, s *bench.Subject, leader, dir string, during time.Duration) error {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return err
	}
	var group errgroup.Group
	for _, n := range s.Nodes {
		role := "follower"
		if n.ID == leader {
			role = "leader"
		}
		group.Go(func() error {
			return profile(ctx, n, filepath.Join(dir, s.Variant+"-"+role+"-"+n.ID), during)
		})
	}
	return group.Wait()
}

// profile fetches the profiles of one server into files that begin with prefix.
func profile(ctx context.Context, server bench.SubjectNode, prefix string, during time.Duration) error {
	fetch := func(path, file string) error {
		data, err := launch.Patient.Get(ctx, "http://"+server.Endpoint+"/debug/pprof/"+path)
		if err != nil {
			return err
		}
		return os.WriteFile(prefix+file, data, 0o666)
	}
	contention := func(on bool) error {
		_, err := launch.Patient.Do(ctx, http.MethodPost, fmt.Sprintf("http://%s/debug/contention?on=%t", server.Endpoint, on), nil)
		return err
	}
	// One after the other, since each costs the server something: most of the time for CPU, then a second of what is
	// waited for, and a trace, which is large.
	seconds := max(1, int((during-2500*time.Millisecond)/time.Second))
	return errors.Join(
		fetch(fmt.Sprintf("profile?seconds=%d", seconds), "-cpu.pprof"),
		// What was allocated since the process began; the load is nearly all of it.
		fetch("allocs", "-allocs.pprof"),
		contention(true),
		fetch("block?seconds=1", "-block.pprof"),
		fetch("mutex?seconds=1", "-mutex.pprof"),
		contention(false),
		fetch("trace?seconds=0.1", "-trace.out"),
	)
}

func (a *app) benchPublish(ctx context.Context, o publishFlags, given func(flag string) bool) error {
	if err := o.check(); err != nil {
		return err
	}
	w, err := o.workload()
	if err != nil {
		return err
	}
	plan := o.plan(a, w)
	if o.running.Explicit() {
		ctx, cancel := a.Interruptible(ctx)
		defer cancel()
		return a.publishToRunning(ctx, &o.running, plan, given)
	}
	return a.withCluster(ctx, &o.benchCluster, false, func(ctx context.Context, s *bench.Subject) error {
		r, err := bench.Measure(ctx, s, plan)
		if err != nil {
			return err
		}
		r.Command, r.Version = commandLine(), a.Version
		return a.Print(r, r.Text)
	})
}

func (a *app) benchKill(cmd *cobra.Command, o publishFlags) error {
	if err := o.check(); err != nil {
		return err
	}
	d, err := bench.ParseDisruption(o.kill)
	if err != nil {
		return cli.Usage(fmt.Errorf("--kill %w", err))
	}
	given := cmd.Flags().Changed
	if !given("duration") {
		// A third before, then room for an election, or for the pause and what follows it.
		o.Duration = 15 * time.Second
		if d == bench.PauseLeader {
			o.Duration = 30 * time.Second
		}
	}
	if !given("publishers") {
		o.Publishers = 24 // every message is received again afterwards
	}
	if !given("retention") {
		o.Retention = 10 * time.Minute // nothing must expire before it is accounted for
	}
	o.Stamped = true
	w, err := o.workload()
	if err != nil {
		return err
	}
	return a.withCluster(cmd.Context(), &o.benchCluster, true, func(ctx context.Context, s *bench.Subject) error {
		r, err := bench.Disrupt(ctx, s, w, d)
		if err != nil {
			return err
		}
		r.Command, r.Version = commandLine(), a.Version
		return cmp.Or(a.Print(r, r.Text), checkIntact(r.Balance.Lost, r.Equal))
	})
}

// checkIntact returns an error if a run with faults lost acknowledged messages or left the replicas different.
func checkIntact(lost int64, equal bool) error {
	if lost > 0 || !equal {
		return fmt.Errorf("%d acknowledged messages are lost, replicas equal: %t", lost, equal)
	}
	return nil
}
