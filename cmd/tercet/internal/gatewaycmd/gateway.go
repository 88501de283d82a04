package gatewaycmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/process"
	"tercet.dev/tercet/cmd/tercet/internal/upstream"
	"tercet.dev/tercet/compat/contact"
	"tercet.dev/tercet/compat/gateway"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/daemon"
)

// ballastBytes is allocated and never touched, which allows as much garbage between two collections. A gateway's own
// heap is so small that the collector would run every few hundred messages.
const ballastBytes = 32 << 20

type gatewayOptions struct {
	upstream.Options
	upstream, http    string
	reader, az        string
	publicHosts       []string
	waitReplicas      int
	waitReplicasFlag  *pflag.Flag
	waitFsync         bool
	allowEviction     bool
	multiAZLog        bool
	waitTimeout       time.Duration
	requireDurability string
	consumer          string
	maxDeliveries     int
	park              settings.Choice
	insecure          bool
	log               process.LogOptions
	security          daemon.SecurityConfig
	contact           contact.Options
}

// defaultUpstream is where the contact-form template looks, and the port every server listens on.
const defaultUpstream = "localhost:6379"

// gatewayGrace is how long a gateway that stops goes on serving while connections are open.
const gatewayGrace = time.Second

// upstreamPatience is how long a gateway that starts waits for somebody to answer: it may be started in the middle of a failover.
const upstreamPatience = 15 * time.Second

// registerServing registers what says whom the gateway serves, and how.
func (o *gatewayOptions) registerServing(f *pflag.FlagSet) {
	f.StringVar(&o.http, "http", daemon.DefaultHTTP, "HTTP `address`; without a host 127.0.0.1 and ::1")
	f.StringSliceVar(&o.publicHosts, "public-host", nil, "host `names` to accept in the Host header, besides IP addresses and localhost; * for any")
	f.StringVar(&o.consumer, "consumer", "tercet", "consumer `name` of leased messages in XPENDING")
	f.IntVar(&o.maxDeliveries, "max-deliveries", 0, "maximum number of deliveries per message and group; 0 for no limit")
	f.BoolFunc("park", "keep delivered messages that run out of time or deliveries as dead letters (default: on, but not beyond a retention that the sender named)",
		func(text string) error {
			on, err := strconv.ParseBool(text)
			o.park = settings.Choose(on)
			return err
		})
	process.RegisterContact(f, &o.contact)
	f.BoolVar(&o.insecure, "insecure", false, "allow non-loopback addresses without authentication")
	o.log.Register(f, "info")
	process.RegisterSecurity(f, &o.security)
	f.StringVar(&o.security.File, "config", "", "YAML `file` whose keys are the flag names; flags and environment override it")
}

// registerUpstream registers what says where the upstream is, and what is asked of it.
func (o *gatewayOptions) registerUpstream(f *pflag.FlagSet) {
	o.Options.Register(f)
	f.StringVar(&o.upstream, "upstream", "", "`address` of the upstream: rediss://user:password@host:port (default: VALKEY_ENDPOINT, or "+defaultUpstream+")")
	f.IntVar(&o.waitReplicas, "wait-replicas", 0, "number of replicas that must have a message before the publish is acknowledged (default: one while one is connected)")
	o.waitReplicasFlag = f.Lookup("wait-replicas")
	f.BoolVar(&o.allowEviction, "allow-eviction", false, "start although the upstream's allkeys-* policy can evict messages")
	f.BoolVar(&o.waitFsync, "wait-fsync", false, "also wait for fsync on the primary and those replicas (WAITAOF)")
	f.BoolVar(&o.multiAZLog, "multi-az-log", false, "declare that ElastiCache's synchronous durability option is on; refused where that cannot be")
	f.DurationVar(&o.waitTimeout, "wait-timeout", 5*time.Second, "how long to wait for replicas before the outcome is unknown")
	f.StringVar(&o.reader, "upstream-reader", "", "`addresses` (host:port,…) of the reader endpoint or replicas, which serve peeks and may lag slightly")
	f.StringVar(&o.az, "az", "", "prefer replicas in this availability `zone` for peeks; with cluster mode disabled it needs --upstream-reader")
	f.StringVar(&o.requireDurability, "require-durability", "memory", "refuse to start below this `level`: memory, replicas=N, fsync=N or multi-az-log")
}

func (o *gatewayOptions) durability() (gateway.Durability, gateway.Level, error) {
	w := gateway.Durability{Replicas: o.waitReplicas, Fsync: o.waitFsync, MultiAZLog: o.multiAZLog, Timeout: o.waitTimeout,
		AnyReplica: !o.waitReplicasFlag.Changed && !o.waitFsync && !o.multiAZLog, AllowEviction: o.allowEviction}
	if o.waitReplicas < 0 {
		return w, gateway.Level{}, cli.Usage(errors.New("--wait-replicas is negative"))
	}
	level, err := gateway.ParseLevel(o.requireDurability)
	if err != nil {
		return w, level, cli.Usage(fmt.Errorf("--require-durability: %w", err))
	}
	return w, level, nil
}

func (o *gatewayOptions) reading() (gateway.Reading, error) {
	r, err := gateway.ParseReading(o.reader, o.az)
	if err != nil {
		return r, cli.Usage(fmt.Errorf("--upstream-reader: %w", err))
	}
	return r, nil
}

// upstreamAddress returns the given address, or else VALKEY_ENDPOINT (the contact-form template's variable), or else the default.
func (a *app) upstreamAddress(given string) string {
	variable, _ := a.Getenv("VALKEY_ENDPOINT")
	return cmp.Or(given, variable, defaultUpstream)
}

func (a *app) gatewayCommand() *cobra.Command {
	var o gatewayOptions
	cmd := &cobra.Command{
		Use:     "gateway",
		Short:   "Serve the queue protocol on streams in ElastiCache, Valkey or Redis",
		GroupID: cli.GroupRun,
		Long: `Serves the HTTP queue protocol and stores the messages in streams of an upstream server; no Tercet
cluster is needed. A gateway is stateless, so you can run any number of them.

A publish waits for a replica while one is connected. Each response reports what it got in Tercet-Durability:
memory, replicas=N (which --wait-replicas N demands), fsync=N (--wait-fsync) or multi-az-log (--multi-az-log).
--require-durability refuses to start below a level. "tercet gateway test" checks an upstream.`,
		Example: cli.Examples(`
			tercet gateway --upstream localhost:6379
			tercet gateway --upstream rediss://app:secret@master.orders.use1.cache.amazonaws.com:6379 --wait-replicas 1
			tercet gateway --upstream rediss://orders.serverless.use1.cache.amazonaws.com:6379 --iam-cache orders --iam-user app --iam-serverless
			tercet gateway test rediss://app:secret@master.orders.use1.cache.amazonaws.com:6379`),
		Args:        cobra.NoArgs,
		Annotations: map[string]string{cli.AnnotationNode: "all"},
		RunE:        func(cmd *cobra.Command, _ []string) error { return a.gateway(cmd.Context(), &o) },
	}
	o.registerUpstream(cmd.Flags())
	o.registerServing(cmd.Flags())
	cmd.AddCommand(a.gatewayTestCommand())
	return cmd
}

// gateway runs a gateway until a signal.
func (a *app) gateway(ctx context.Context, o *gatewayOptions) error {
	log, err := a.OpenLog(o.log, "")
	if err != nil {
		return cli.Usage(err)
	}
	o.security.Alone = true
	if err := o.security.Check(); err != nil {
		return cli.Usage(err)
	}
	if err := daemon.CheckAddress(o.http, o.security.Authenticated(), o.insecure); err != nil {
		return cli.Usage(fmt.Errorf("--http: %w", err))
	}
	durability, level, err := o.durability()
	if err != nil {
		return err
	}
	target, err := o.Target(ctx, "--upstream", a.upstreamAddress(o.upstream))
	if err != nil {
		return err
	}
	reading, err := o.reading()
	if err != nil {
		return err
	}
	defer runtime.KeepAlive(make([]byte, ballastBytes))
	ctx, stop := a.UntilSignal(ctx, log)
	defer stop()
	listeners, err := daemon.Listen(ctx, "--http", o.http)
	if err != nil {
		return process.FromDaemon(err)
	}
	defer daemon.CloseAll(listeners)
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), a.Log)
	hangups, ignore := process.NotifyHangup()
	defer ignore()
	secured, err := o.security.Open(log, registry, hangups)
	if err != nil {
		return process.FromDaemon(err)
	}
	defer secured.Close()
	g, err := gateway.Open(ctx, gateway.Options{
		Target: target, Durability: durability, Reading: reading, Require: level, Consumer: o.consumer, MaxDeliveries: o.maxDeliveries, Park: o.park,
		Version: a.Version, Patience: upstreamPatience, Logger: log, Registerer: registry,
	})
	if err != nil {
		return upstream.WithExit(err)
	}
	defer g.Close()
	report := g.Report()
	log.Info("starting", "version", a.Version, "http", o.http, "upstream", target.String(), "server", report.Server+" "+report.Version,
		"mode", report.Mode, "durability", report.Level, "pid", os.Getpid())
	for _, remark := range report.Remarks {
		log.Warn(remark)
	}
	srv, err := server.New(server.Options{
		Backend: g, Version: a.Version, Logger: log.Named("http"), Registerer: registry, Gatherer: registry, PublicHosts: o.publicHosts,
		Contact: g.Contact(o.contact), Authorizer: secured.Tokens, TLS: secured.TLS, DropHeaders: o.security.DropHeaders,
	})
	if err != nil {
		return err
	}
	failed := make(chan error, len(listeners))
	for _, l := range listeners {
		go func() { failed <- srv.Serve(l) }()
	}
	process.NotifySystemd("READY=1")
	select {
	case <-ctx.Done():
	case err := <-failed:
		return fmt.Errorf("HTTP server: %w", err)
	}
	process.NotifySystemd("STOPPING=1")
	g.Drain()
	stopServing(log, srv, gatewayGrace)
	log.Info("stopped")
	return nil
}

// stopServing ends a server without consequences for its clients: for a while they are served, and learn from each answer to go
// elsewhere. One whose idle connection is closed may have a request on its way.
func stopServing(log hclog.Logger, srv *server.Server, grace time.Duration) {
	lingering, end := context.WithTimeout(context.Background(), grace)
	defer end()
	srv.Linger(lingering)
	ctx, cancel := context.WithTimeout(context.Background(), daemon.ShutdownPatience)
	defer cancel()
	if err := srv.Shutdown(ctx); err != nil {
		log.Warn("some requests were cut off", "error", err)
	}
}

// probed is what `tercet gateway test -o json` prints.
type probed struct {
	Upstream        string                 `json:"upstream"`
	Server          string                 `json:"server"`
	Version         string                 `json:"version"`
	Mode            string                 `json:"mode"`
	Role            string                 `json:"role"`
	Replicas        int                    `json:"replicas"`
	AppendOnly      bool                   `json:"appendOnly"`
	Fsync           string                 `json:"fsync,omitempty"`
	MaxMemoryPolicy string                 `json:"maxMemoryPolicy,omitempty"`
	TLS             bool                   `json:"tls"`
	User            string                 `json:"user,omitempty"`
	Refused         []string               `json:"refused"`
	LatencyMicros   int64                  `json:"latencyMicros"`
	Durability      string                 `json:"durability"`
	Readers         []gateway.ReaderReport `json:"readers,omitempty"`
	Problems        []string               `json:"problems"`
	Remarks         []string               `json:"remarks"`
	Rehearsal       []rehearsalStep        `json:"rehearsal,omitempty"`
}

type rehearsalStep struct {
	Step  string `json:"step"`
	Error string `json:"error,omitempty"`
}

// rehearse adds the steps of a rehearsal to the report. After a signal it still cleans up.
func (a *app) rehearse(ctx context.Context, o gateway.Options, p *probed) error {
	ctx, stop := a.UntilSignal(ctx, hclog.NewNullLogger())
	defer stop()
	return gateway.Rehearse(ctx, o, func(name string, err error) {
		step := rehearsalStep{Step: name}
		if err != nil {
			step.Error = err.Error()
		}
		p.Rehearsal = append(p.Rehearsal, step)
	})
}

func (a *app) gatewayTestCommand() *cobra.Command {
	var rehearse bool
	var o gatewayOptions
	cmd := &cobra.Command{
		Use:   "test [ADDRESS]",
		Short: "Check whether an upstream meets the gateway's requirements",
		Long: `Connects as "tercet gateway" would with the same flags, environment and configuration file. Prints the
upstream's version, mode, replicas, durability, permissions and latency, and how to fix each problem. It
changes nothing. The exit code is 4 if the gateway would not start.

With --rehearse it also publishes, delays, receives, extends, acknowledges, expires and parks messages on
scratch keys, which it then deletes. The exit code is 4 if a step fails.`,
		Example: cli.Examples(`
			tercet gateway test localhost:6379
			tercet gateway test rediss://app:secret@master.orders.use1.cache.amazonaws.com:6379 --wait-replicas 2 --require-durability replicas=2
			tercet gateway test rediss://orders.serverless.use1.cache.amazonaws.com:6379 --iam-cache orders --iam-user app --iam-serverless -o json`),
		Args:        cobra.MaximumNArgs(1),
		Annotations: map[string]string{cli.AnnotationNode: "all"},
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && cli.OnCommandLine(cmd.Flags(), "upstream") {
				return cli.Usage(errors.New("give either ADDRESS or --upstream"))
			}
			addr := a.upstreamAddress(cmp.Or(strings.Join(args, ""), o.upstream))
			durability, level, err := o.durability()
			if err != nil {
				return err
			}
			reading, err := o.reading()
			if err != nil {
				return err
			}
			target, err := o.Target(cmd.Context(), "ADDRESS", addr)
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), 20*time.Second)
			defer cancel()
			r, err := gateway.Probe(ctx, target, durability, reading)
			if err != nil {
				return cli.WithExit(cli.ExitUnavailable, err)
			}
			refusal := r.Allows(level)
			p := probed{
				Upstream: target.String(), Server: r.Server, Version: r.Version, Mode: string(r.Mode), Role: r.Role, Replicas: r.Replicas,
				AppendOnly: r.AppendOnly, Fsync: r.Fsync, MaxMemoryPolicy: r.MaxMemoryPolicy, TLS: r.TLS,
				LatencyMicros: r.Latency.Microseconds(), Durability: r.Level.String(), User: r.User, Refused: append([]string{}, r.Refused...),
				Readers: r.Readers, Problems: append([]string{}, r.Problems...), Remarks: append([]string{}, r.Remarks...),
			}
			if rehearse && refusal == nil {
				refusal = a.rehearse(cmd.Context(), gateway.Options{Target: target, Durability: durability}, &p)
			}
			if err := a.Print(p, p.text); err != nil {
				return err
			}
			if refusal != nil {
				return cli.WithExit(cli.ExitPrecondition, refusal)
			}
			return nil
		},
	}
	o.registerUpstream(cmd.Flags())
	cmd.Flags().BoolVar(&rehearse, "rehearse", false, "also run each queue operation on scratch keys named tercet:gateway:rehearsal:*")
	// The gateway's other settings may stand in the same file. They change nothing here.
	var others pflag.FlagSet
	o.registerServing(&others)
	others.VisitAll(func(f *pflag.Flag) { f.Hidden = f.Name != "config" })
	cmd.Flags().AddFlagSet(&others)
	return cmd
}

func (p probed) text(w io.Writer) error {
	orUnknown := func(s string) string { return cmp.Or(s, "not readable") }
	yes := func(b bool) string {
		if b {
			return "yes"
		}
		return "no"
	}
	role := func(s string) string {
		switch s {
		case "master":
			return "primary"
		case "slave":
			return "replica"
		}
		return orUnknown(s)
	}
	file := yes(p.AppendOnly)
	if p.AppendOnly {
		file += ", synced " + orUnknown(p.Fsync)
	}
	durability := p.Durability
	if len(p.Problems) > 0 {
		durability += ", once the problems below are fixed"
	}
	rights := "all required commands are allowed"
	if len(p.Refused) > 0 {
		rights = "not allowed: " + strings.Join(p.Refused, ", ")
	}
	rows := [][]string{
		{"upstream", p.Upstream},
		{"server", p.Server + " " + p.Version},
		{"mode", p.Mode + ", " + role(p.Role)},
		{"replicas connected", fmt.Sprint(p.Replicas)},
		{"append-only file", file},
		{"eviction", orUnknown(p.MaxMemoryPolicy)},
		{"TLS", yes(p.TLS)},
		{"user", orUnknown(p.User) + ", " + rights},
		{"round trip", (time.Duration(p.LatencyMicros) * time.Microsecond).String()},
		{"publish durability", durability},
	}
	for _, r := range p.Readers {
		what := "does not respond"
		if r.Role != "" {
			what = role(r.Role) + ", zone " + orUnknown(r.Zone)
		}
		rows = append(rows, []string{"peeks are served by", r.Addr + ", " + what})
	}
	for _, s := range p.Rehearsal {
		result := "ok"
		if s.Error != "" {
			result = "failed: " + s.Error
		}
		rows = append(rows, []string{"rehearsal: " + s.Step, result})
	}
	if err := cli.Table(w, rows); err != nil {
		return err
	}
	for _, s := range p.Problems {
		fmt.Fprintln(w, "missing:", s)
	}
	for _, s := range p.Remarks {
		fmt.Fprintln(w, "note:", s)
	}
	return nil
}
