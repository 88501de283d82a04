package benchcmd

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/compare"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/page"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/internal/input/problems"
	"tercet.dev/tercet/server/certs"
)

// refuseFlags notes those of the flags that were given, although they need something else.
func refuseFlags(invalid *problems.List, cmd *cobra.Command, need string, flags ...string) {
	for _, flag := range flags {
		invalid.AddIf(cli.OnCommandLine(cmd.Flags(), flag), "--%s needs %s", flag, need)
	}
}

// The flags that only one kind of cluster takes.
var (
	ownClusterFlags = []string{"dir", "durability", "emulate-sync", "server-arg", "keep"}
	connectionFlags = []string{"token-file", "ca", "cert", "key", "user", "password-file", "master-name"}
)

const (
	needsOwnCluster = "a cluster that this command starts: leave out --server and --context"
	needsServer     = "--server or --context"
)

// compareRunning measures the servers that the flags name, or a new cluster beside another server.
func (a *app) compareRunning(ctx context.Context, o *summaryFlags) error {
	plan := compare.Plan{
		Prefix: target.NewPrefix(), Size: int(o.size), Clients: o.clients,
		Turn:     max(o.duration/compare.Rounds, time.Millisecond).Round(time.Millisecond),
		Announce: func(step, of int, name string) { fmt.Fprintf(a.Err, "[%d/%d] %s\n", step, of, name) },
	}
	ctx, cancel := a.Interruptible(ctx)
	defer cancel()
	if o.beside != "" {
		beside, err := o.besidePort()
		if err != nil {
			return err
		}
		if err := beside.Open(ctx, plan.Prefix); err != nil {
			return unavailable(ctx, fmt.Errorf("--beside: %w", err))
		}
		plan.Beside, o.tls = beside, beside.UsesTLS()
	}
	closePorts, err := a.openPorts(ctx, o, &plan)
	defer closePorts()
	if err != nil {
		return err
	}
	plan.Storage = o.storage
	plan.Bytes, plan.Limited, err = o.Allowance(o.leastBytes(), plan.Valkey, plan.Beside)
	if err != nil {
		return err
	}
	fmt.Fprintln(a.Err, plan.Statement())
	r, err := plan.Run(ctx)
	if _, refused := errors.AsType[*compare.RefusedError](err); refused && ctx.Err() == nil {
		return cli.WithExit(cli.ExitPrecondition, err)
	}
	if r == nil {
		return interrupted(ctx, err)
	}
	r.Command, r.Version = commandLine(), a.Version
	if r.Eviction != nil {
		err = errors.Join(cli.WithExit(cli.ExitPrecondition, r.Eviction), err)
	} else if r.Incomplete() > 0 {
		err = errors.Join(fmt.Errorf("%d of %d rows have no result", r.Incomplete(), len(r.Rows)), err)
	}
	return errors.Join(a.Print(r, r.Text), writeHTML(o.html, r.Page()), err)
}

func (o *summaryFlags) besidePort() (*target.Valkey, error) {
	secure, err := trusting(o.besideCA)
	if err != nil {
		return nil, cli.Usage(fmt.Errorf("--beside-ca: %w", err))
	}
	return o.besideLogin.Resolve("--beside", o.beside, secure)
}

// openPorts sets the ports that the plan measures. closePorts must be called also after an error.
func (a *app) openPorts(ctx context.Context, o *summaryFlags, plan *compare.Plan) (closePorts func(), err error) {
	closePorts = func() {}
	var http *target.HTTP
	var valkey *target.Valkey
	if o.Explicit() {
		http, valkey, err = o.Resolve(a.App)
	} else {
		valkey, closePorts, err = a.startValkeyPort(ctx, &o.benchCluster)
	}
	if err != nil {
		return func() {}, ended(ctx, err)
	}
	if http != nil {
		closePorts = http.Close
		if err := http.Open(ctx); err != nil {
			return closePorts, ended(ctx, err)
		}
		http.UseLeader(ctx)
		login, err := o.Login.Read()
		if err != nil {
			return closePorts, err
		}
		plan.HTTP = http
		if plan.Beside == nil && login == (bench.Login{}) {
			return closePorts, nil
		}
		valkey = http.ValkeyPort(login)
		if valkey == nil {
			return closePorts, cli.WithExit(cli.ExitPrecondition, errors.New("the cluster's status shows no Valkey port; name it as in --server rediss://HOST:6379"))
		}
	}
	if err := valkey.Open(ctx, plan.Prefix); err != nil {
		const hint = "hint: a Valkey port takes --password-file, --user and --ca, and its address can be given as --server rediss://HOST:6379"
		return closePorts, unavailable(ctx, fmt.Errorf("%w\n%s", err, hint))
	}
	if o.storage != nil && o.storage.InMemory {
		valkey.KeepsDataInMemory()
	}
	plan.Valkey = valkey
	return closePorts, nil
}

// startValkeyPort starts a cluster, and returns its leader's Valkey port.
func (a *app) startValkeyPort(ctx context.Context, o *benchCluster) (*target.Valkey, func(), error) {
	s, stop, err := o.startOwn(ctx, a, false)
	if err != nil {
		return nil, nil, err
	}
	leader, err := s.Leader(ctx)
	if err != nil {
		stop()
		return nil, nil, err
	}
	return target.NewValkey([]string{leader.RESP}, s.Login), stop, nil
}

func unavailable(ctx context.Context, err error) error {
	return ended(ctx, cli.WithExit(cli.ExitUnavailable, err))
}

// interrupted is ended for a run on servers in use. It keeps an error that says what was left on them.
func interrupted(ctx context.Context, err error) error {
	if left, ok := errors.AsType[*target.LeftError](err); ok && ctx.Err() != nil {
		return left
	}
	return ended(ctx, err)
}

// checkHTML notes a file that cannot be written, so that the mistake is not found after the run.
func checkHTML(invalid *problems.List, file string) {
	if file != "" {
		dir, err := os.Stat(filepath.Dir(file))
		invalid.AddIf(err != nil || !dir.IsDir(), "--html %s: there is no such directory", file)
	}
}

func writeHTML(file string, p page.Page) error {
	if file == "" {
		return nil
	}
	var html bytes.Buffer
	if err := p.HTML(&html); err != nil {
		return err
	}
	return os.WriteFile(file, html.Bytes(), 0o666)
}

// trusting returns the configuration for the CAs in a file, or nil without one.
func trusting(file string) (*tls.Config, error) {
	if file == "" {
		return nil, nil
	}
	pool, err := certs.Pool(file)
	return &tls.Config{RootCAs: pool, MinVersion: tls.VersionTLS12}, err
}
