package benchcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/raft"
)

type durabilityFlags struct {
	benchCluster
	workloadFlags
	target.Flags
	faults []string
	every  time.Duration
	volume cli.ByteSize
	html   string
	// rateGiven is set if the rate on running servers is the user's.
	rateGiven bool
}

func (a *app) benchDurabilityCommand() *cobra.Command {
	o := durabilityFlags{volume: 4 << 30}
	cmd := &cobra.Command{
		Use:   "durability",
		Short: "Inject faults under load and verify that no acknowledged message is lost",
		Long: `Starts three nodes and publishes to both ports of all of them while killing them, pausing them and simulating power
loss, singly and all at once, and while slowing the disk of a follower or the leader. It then checks that
every acknowledged message is in the recovered cluster, and in each zone alone after 'cluster recover'.
The exit code is 1 if any is missing.

Power loss needs root, loop devices and mkfs.ext4, because each node gets its own file system. The other
faults need none of them.

With --server or --context it injects no fault. It publishes to those servers, which may be Valkey or
Redis, while you kill nodes or fail over. Name a sentinel, a node of a cluster, or a primary with its
replicas. It then reads the messages back from the current primary, and deletes them. The exit code is 1 if
any is lost, and 5 if that is unknown, because the server has evicted keys or cannot be read.

The first Ctrl-C ends the load, and the messages are still counted. The second aborts, with exit code 5.`,
		Example: cli.Examples(`
			sudo tercet bench durability --html durability.html
			tercet bench durability --faults kill,pause --duration 10m
			tercet bench durability --faults slow-follower,slow-leader --every 40s --duration 2m
			sudo tercet bench durability --faults power --every 5s --seed 7 -o json
			tercet bench durability --server redis://cache:6379 --duration 2m`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := o.checkFlags(cmd); err != nil {
				return err
			}
			return a.benchDurability(cmd.Context(), o)
		},
	}
	o.Register(cmd)
	o.registerShape(cmd, 24, 256, 1)
	o.register(cmd)
	f := cmd.Flags()
	f.StringSliceVar(&o.faults, "faults", []string{"kill", "pause", "power", "slow-follower", "slow-leader"}, "kinds of fault to inject")
	f.StringVar(&o.html, "html", "", "also write the report, with a chart, to this `file`")
	f.DurationVar(&o.every, "every", 8*time.Second, "time between two faults")
	f.DurationVar(&o.Duration, "duration", time.Minute, "how long to inject faults")
	f.Float64Var(&o.Rate, "rate", 2000, "messages a second of all publishers together; on running servers the default is 500")
	f.Uint64Var(&o.Seed, "seed", 1, "random seed of the fault schedule")
	f.Var(&o.volume, "volume", "size of each server's file system")
	return cmd
}

// checkFlags also lowers the default rate for running servers.
func (o *durabilityFlags) checkFlags(cmd *cobra.Command) error {
	var invalid problems.List
	checkHTML(&invalid, o.html)
	if !o.Explicit() {
		refuseFlags(&invalid, cmd, needsServer, append(connectionFlags, "bytes")...)
		return cli.Usage(invalid.Err())
	}
	refuseFlags(&invalid, cmd, needsOwnCluster, append(ownClusterFlags, "faults", "every", "volume")...)
	invalid.AddIf(o.Bytes < o.size+target.EntryOverhead, "--bytes must have room for a message of --size")
	o.rateGiven = cmd.Flags().Changed("rate")
	if !o.rateGiven {
		o.Rate = watchRateDefault
	}
	return cli.Usage(invalid.Err())
}

func (a *app) benchDurability(ctx context.Context, o durabilityFlags) error {
	if err := o.benchCluster.check(); err != nil {
		return err
	}
	kinds, err := bench.ParseFaults(o.faults)
	if err != nil {
		return cli.Usage(fmt.Errorf("--faults %w", err))
	}
	o.Topic, o.Retention, o.Stamped, o.Warmup = "bench", limits.RetentionDefault, true, time.Second
	w, err := o.workload()
	if err != nil {
		return err
	}
	if o.Explicit() {
		return a.watchRunning(ctx, &o, w)
	}
	binary, err := launch.Executable()
	if err != nil {
		return err
	}
	loading, ctx, cancel := a.interruptibleTwice(ctx)
	defer cancel()
	dir, err := o.makeDirectory(loading, a)
	if err != nil {
		return unverified(loading, err)
	}
	volumes, unmount, err := o.volumes(ctx, dir, kinds)
	if err != nil {
		err = fmt.Errorf("%w; --faults kill,pause,slow-follower,slow-leader goes without", err)
		return cli.WithExit(cli.ExitPrecondition, errors.Join(err, os.RemoveAll(dir)))
	}
	before := func(i int) {
		if v := volumes[fmt.Sprintf("n%d", i+1)]; v != nil {
			_ = v.Await(ctx) // without it the server says what is wrong
		}
	}
	s, stopCluster, err := o.startIn(loading, dir, binary, true, before)
	if err != nil {
		return errors.Join(unverified(loading, err), unmount(), os.RemoveAll(dir))
	}
	stop := sync.OnceFunc(stopCluster)
	defer func() {
		stop()
		if err := unmount(); err != nil {
			fmt.Fprintf(a.Err, "%v\n", err)
		}
		o.discard(a, dir)
	}()
	r, err := bench.Durability(ctx, s, bench.DurabilityPlan{
		Workload: w, Faults: kinds, Every: o.every, Seed: o.Seed, Volumes: volumes, Progress: a.progress(), Stop: loading.Done(),
		Notice: func(line string) { fmt.Fprintln(a.Err, line) },
		Alone: func(ctx context.Context, node string) (*bench.Subject, func(), error) {
			stop()
			return startAlone(ctx, binary, filepath.Join(dir, node), node)
		},
	})
	if r == nil || ctx.Err() != nil { // an aborted read would count the rest as lost
		return unverified(ctx, cmp.Or(err, ctx.Err()))
	}
	r.Command, r.Version = commandLine(), a.Version
	return cmp.Or(errors.Join(a.Print(r, r.Text), writeHTML(o.html, durabilityPage(r, err)), err), checkIntact(r.Lost(), r.Equal))
}

// volumes makes a file system for each server, if a fault needs them. unmount removes them.
func (o *durabilityFlags) volumes(ctx context.Context, dir string, kinds []bench.FaultKind) (all map[string]*bench.Volume, unmount func() error, err error) {
	all = map[string]*bench.Volume{}
	unmount = func() error {
		var failed error
		for _, v := range all {
			failed = errors.Join(failed, v.Close())
		}
		return failed
	}
	if slices.Contains(kinds, bench.FaultPower) {
		for i := range 3 {
			id := fmt.Sprintf("n%d", i+1)
			v, err := bench.NewVolume(ctx, filepath.Join(dir, id), int64(o.volume))
			if err != nil {
				return nil, nil, errors.Join(err, unmount())
			}
			all[id] = v
		}
	}
	return all, unmount, nil
}

// startAlone makes a cluster of one out of a stopped server's data and starts it.
func startAlone(ctx context.Context, binary, data, node string) (*bench.Subject, func(), error) {
	if _, err := raft.Recover(data, true); err != nil {
		return nil, nil, err
	}
	httpAddr, err := freeport.Address()
	if err != nil {
		return nil, nil, err
	}
	peerAddr, err := freeport.Address()
	if err != nil {
		return nil, nil, err
	}
	valkeyAddr, err := freeport.Address()
	if err != nil {
		return nil, nil, err
	}
	cmd := exec.Command(binary, "server", "--node-id", node, "--data", data, "--http", httpAddr, "--peer", peerAddr, "--valkey", valkeyAddr)
	cmd.Env = launch.Environment()
	p, err := launch.Start(cmd, data+"-alone.log")
	if err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if err := p.Await(ctx, "the node is ready", func() error { return launch.Default.Ready(ctx, "http://"+httpAddr) }); err != nil {
		p.Kill()
		return nil, nil, err
	}
	return &bench.Subject{Variant: "tercet", Nodes: []bench.SubjectNode{{ID: node, HTTP: httpAddr, RESP: valkeyAddr, Data: data}}}, p.Kill, nil
}
