package benchcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/local"
	"tercet.dev/tercet/internal/sys/freeport"
	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/internal/sys/selfsigned"
	"tercet.dev/tercet/internal/sys/slowdisk"
)

// benchCluster starts the three servers of a benchmark.
type benchCluster struct {
	dir        string
	durability string
	delay      time.Duration
	serverArgs []string
	keep       bool
	// tls gives all their ports TLS.
	tls bool

	// storage is measured before the first start.
	storage *bench.Storage
}

func (o *benchCluster) register(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&o.dir, "dir", "", "`directory` for the servers' data, on the disk to measure "+dirDefault)
	f.StringVar(&o.durability, "durability", "in-sync", "the servers' durability: in-sync or all")
	f.DurationVar(&o.delay, "emulate-sync", 0, "make every sync of the servers' logs take this much longer")
	f.StringSliceVar(&o.serverArgs, "server-arg", nil, "a further `argument` for the servers, for instance --memory=256MiB")
	f.BoolVar(&o.keep, "keep", false, "leave data and logs behind and say where")
}

func (o *benchCluster) check() error {
	if o.durability != "in-sync" && o.durability != "all" {
		return cli.Usage(fmt.Errorf("--durability %q: want in-sync or all", o.durability))
	}
	return nil
}

// makeDirectory makes a new directory for the servers. The first call measures the disk, and warns if it is none.
func (o *benchCluster) makeDirectory(ctx context.Context, a *app) (string, error) {
	dir, err := os.MkdirTemp(dataDirectory(o.dir), "tercet-bench-")
	if err != nil || o.storage != nil {
		return dir, err
	}
	if o.storage, err = bench.MeasureStorage(ctx, dir, len(local.Cluster{}.Nodes), o.delay); err != nil {
		return "", errors.Join(fmt.Errorf("measure the disk: %w", err), os.RemoveAll(dir))
	}
	o.storage.Dir = filepath.Dir(dir)
	if o.storage.InMemory {
		fmt.Fprintln(a.Err, "WARNING:", o.storage.Warning())
	}
	return dir, nil
}

// startOwn checks the flags, starts three servers of this binary and waits until all zones are in sync.
func (o *benchCluster) startOwn(ctx context.Context, a *app, restart bool) (*bench.Subject, func(), error) {
	if err := o.check(); err != nil {
		return nil, nil, err
	}
	binary, err := launch.Executable()
	if err != nil {
		return nil, nil, err
	}
	dir, err := o.makeDirectory(ctx, a)
	if err != nil {
		return nil, nil, err
	}
	s, stop, err := o.startIn(ctx, dir, binary, restart, func(int) {})
	if err != nil {
		return nil, nil, errors.Join(err, os.RemoveAll(dir))
	}
	return s, func() { stop(); o.discard(a, dir) }, nil
}

// withCluster checks the flags, starts three servers of this binary and calls run, with a context that a signal cancels.
func (a *app) withCluster(ctx context.Context, o *benchCluster, restart bool, run func(context.Context, *bench.Subject) error) error {
	ctx, cancel := a.Interruptible(ctx)
	defer cancel()
	s, stop, err := o.startOwn(ctx, a, restart)
	if err != nil {
		return ended(ctx, err)
	}
	defer stop()
	return ended(ctx, run(ctx, s))
}

// discard removes the servers' data, or says where it is.
func (o *benchCluster) discard(a *app, dir string) {
	if o.keep {
		fmt.Fprintf(a.Err, "data and logs of the servers are in %s\n", dir)
		return
	}
	_ = os.RemoveAll(dir) // what cannot be removed stays in the temporary directory
}

// startIn starts them in a directory, which stays. before is called before each start of a server.
func (o *benchCluster) startIn(ctx context.Context, dir, binary string, restart bool, before func(i int)) (*bench.Subject, func(), error) {
	s := &bench.Subject{Variant: "tercet", Dir: dir, Delay: o.delay, Storage: o.storage}
	var secure []string
	if o.tls {
		certificate, err := selfsigned.New(dir)
		if err != nil {
			return nil, nil, err
		}
		secure, s.TLS, s.Login.TLS = certificate.NodeArguments(), certificate.Client, certificate.Client
	}
	var nodeEnv func(id string) []string
	if restart { // only a run with faults pays for reading the file at each sync
		file := func(id string) string { return filepath.Join(dir, id+".sync-delay") }
		nodeEnv = func(id string) []string { return []string{slowdisk.Variable + "=" + file(id)} }
		s.SetSyncDelay = func(id string, delay time.Duration) error { return slowdisk.Set(file(id), delay) }
	}
	var err error
	var endpoints, valkey [3]string
	for i := range endpoints {
		var failed error
		endpoints[i], err = freeport.Address()
		valkey[i], failed = freeport.Address()
		if err := errors.Join(err, failed); err != nil {
			return nil, nil, err
		}
	}
	cluster, err := local.Start(local.Options{
		Binary: binary, Data: dir, Restart: restart, TLS: s.TLS, NodeEnv: nodeEnv,
		Args: func(i int) []string {
			before(i)
			args := []string{"--bench-listen", endpoints[i], "--valkey", valkey[i], "--durability", o.durability}
			if o.delay > 0 {
				args = append(args, "--emulate-sync", o.delay.String())
			}
			return slices.Concat(args, secure, o.serverArgs)
		},
	})
	if err != nil {
		return nil, nil, cli.FromLocal(err)
	}
	stop := func() {
		cluster.Kill() // the data is of no more use
		cluster.Stop()
	}
	wait, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if _, err := cluster.WaitInSync(wait); err != nil {
		stop()
		return nil, nil, cli.FromLocal(err)
	}
	s.Pids = func() map[string]int {
		pids := map[string]int{}
		for i, pid := range cluster.Pids() {
			if pid != 0 {
				pids[cluster.Nodes[i].ID] = pid
			}
		}
		return pids
	}
	for i, n := range cluster.Nodes {
		_, http, _ := strings.Cut(n.HTTP, "://")
		s.Nodes = append(s.Nodes, bench.SubjectNode{ID: n.ID, HTTP: http, RESP: valkey[i], Endpoint: endpoints[i], Data: filepath.Join(dir, n.ID)})
	}
	return s, stop, nil
}
