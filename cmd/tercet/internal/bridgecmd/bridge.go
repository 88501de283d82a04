package bridgecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"tercet.dev/tercet/cmd/tercet/internal/cli"
	"tercet.dev/tercet/cmd/tercet/internal/process"
	"tercet.dev/tercet/cmd/tercet/internal/upstream"
	"tercet.dev/tercet/compat/gateway/bridge"
	"tercet.dev/tercet/server/daemon"
)

type bridgeOptions struct {
	endpointOptions
	stream, copy   string
	consumer       string
	once, noGroups bool
	partial        bool
	metrics        string
	log            process.LogOptions
}

func (o *bridgeOptions) register(f *pflag.FlagSet) {
	o.endpointOptions.register(f, "localhost:6379", "`address` of the destination: the Valkey ports of a Tercet cluster (a:6379,b:6379,c:6379), or any other server")
	f.StringVar(&o.stream, "stream", "", "`name` of the source's stream (required)")
	f.StringVar(&o.copy, "copy", "", "`name` of the destination stream (default: the same)")
	f.BoolVar(&o.noGroups, "no-groups", false, "do not copy consumer groups")
	f.StringVar(&o.consumer, "gateway-consumer", "tercet", "consumer `name` that gateways on the other server use (their --consumer)")
	f.BoolVar(&o.partial, "partial", false, "proceed even if some state cannot be copied; without this flag, the error lists it")
	f.StringVar(&o.metrics, "metrics", "", "loopback `address` to serve /metrics on (default: none)")
	o.log.Register(f, "warn")
}

func (a *app) bridgeCommand() *cobra.Command {
	var o bridgeOptions
	cmd := &cobra.Command{
		Use:     "bridge",
		Short:   "Replicate a stream from one server to another",
		GroupID: cli.GroupRun,
		Long: `Copies a stream over the Valkey protocol and keeps following it: from ElastiCache to a Tercet cluster, or
the reverse. Entries keep their IDs. The copy position is stored on the destination in the same
transaction as the entries, so a bridge resumes exactly after a crash. Consumer group positions, pending
entries and consumers are copied every few seconds. Messages of the queue protocol stay valid on either
side.

One bridge copies in one direction.`,
		Example: cli.Examples(`
			tercet bridge --from rediss://app@master.orders.use1.cache.amazonaws.com:6379 --from-password-file secret --to localhost:6379 --stream orders
			tercet bridge --from node1:6379,node2:6379,node3:6379 --to rediss://app@master.orders.use1.cache.amazonaws.com:6379 --to-password-file secret --stream orders
			tercet bridge --from localhost:6380 --to localhost:6379 --stream orders --once
			tercet bridge migrate --from rediss://app@master.orders.use1.cache.amazonaws.com:6379 --from-password-file secret --stream orders`),
		Args:        cobra.NoArgs,
		Annotations: map[string]string{cli.AnnotationCommandLine: "all"},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.bridge(cmd.Context(), &o, func(ctx context.Context, b *bridge.Bridge, _ *bridgeView) error {
				return process.Stopped(ctx, b.Run(ctx, !o.once))
			})
		},
	}
	o.register(cmd.Flags())
	cmd.Flags().BoolVar(&o.once, "once", false, "exit once the copy has caught up")
	cmd.AddCommand(a.migrateCommand())
	return cmd
}

func (a *app) bridge(ctx context.Context, o *bridgeOptions, run func(context.Context, *bridge.Bridge, *bridgeView) error) error {
	if o.from == "" || o.stream == "" {
		return cli.Usage(errors.New("--from and --stream are required"))
	}
	log, err := o.log.NewLogger(os.Stderr)
	if err != nil {
		return cli.Usage(err)
	}
	if err := o.sides(ctx); err != nil {
		return err
	}
	ctx, stop := a.UntilSignal(ctx, log)
	defer stop()
	shown := a.newBridgeView(o)
	defer shown.end()
	if o.metrics != "" {
		closeMetrics, err := shown.serve(ctx, o.metrics)
		if err != nil {
			return err
		}
		defer closeMetrics()
	}
	b, err := bridge.Open(ctx, bridge.Options{
		From: o.source, To: o.receiving, Stream: o.stream, Copy: o.copy, Groups: !o.noGroups, Consumer: o.consumer, Partial: o.partial,
		Progress: shown.tell, Logger: log,
	})
	if err != nil {
		return upstream.WithExit(err)
	}
	defer b.Close()
	return run(ctx, b, shown)
}

// early is the error of a migration that ended before its copy was complete.
func early(ctx context.Context, err error) error {
	if errors.Is(context.Cause(ctx), process.ErrStopped) {
		return errors.New("stopped before the copy was complete; run the same command to resume")
	}
	return err
}

// bridgeView shows progress on a terminal, as lines elsewhere, and as metrics.
type bridgeView struct {
	a        *app
	live     bool
	last     time.Time
	drawn    bool
	untold   *bridge.Progress // the newest that was not shown, for it came too soon after another
	registry *prometheus.Registry
	copied   prometheus.Gauge
	lag      prometheus.Gauge
	behind   prometheus.Gauge
	rate     prometheus.Gauge
	trimmed  prometheus.Gauge
}

func (a *app) newBridgeView(o *bridgeOptions) *bridgeView {
	v := &bridgeView{a: a, live: cli.IsTerminal(a.Err), registry: prometheus.NewRegistry()}
	gauge := func(name, help string) prometheus.Gauge {
		g := prometheus.NewGauge(prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: prometheus.Labels{"stream": o.stream}})
		v.registry.MustRegister(g)
		return g
	}
	v.copied = gauge("tercet_bridge_copied_entries", "Entries copied, in all runs.")
	v.lag = gauge("tercet_bridge_lag_entries", "Entries known to be missing on the receiving side; -1 when not known.")
	v.behind = gauge("tercet_bridge_lag_seconds", "How much newer the source's last entry is than the last one copied, by their IDs.")
	v.rate = gauge("tercet_bridge_entries_per_second", "Entries copied per second in this run.")
	v.trimmed = gauge("tercet_bridge_trimmed_entries", "Entries that the source trimmed before they were copied, in all runs.")
	return v
}

func (v *bridgeView) serve(ctx context.Context, addr string) (func(), error) {
	if err := daemon.CheckAddress(addr, false, false); err != nil {
		return nil, cli.Usage(fmt.Errorf("--metrics: %w", err))
	}
	ls, err := daemon.Listen(ctx, "--metrics", addr)
	if err != nil {
		return nil, process.FromDaemon(err)
	}
	mux := http.NewServeMux()
	mux.Handle("GET /metrics", promhttp.HandlerFor(v.registry, promhttp.HandlerOpts{}))
	s := &http.Server{Handler: mux, ReadHeaderTimeout: 5 * time.Second}
	for _, l := range ls {
		go func() { _ = s.Serve(l) }()
	}
	return func() { _ = s.Close() }, nil
}

const barWidth = 24

func (v *bridgeView) tell(p bridge.Progress) {
	v.copied.Set(float64(p.Copied))
	v.lag.Set(float64(p.Lag))
	v.behind.Set(p.Behind.Seconds())
	v.rate.Set(p.Rate)
	v.trimmed.Set(float64(p.Trimmed))
	v.untold = &p
	every := 5 * time.Second
	if v.live {
		every = 100 * time.Millisecond
	}
	if time.Since(v.last) >= every {
		v.show(p)
	}
}

func (v *bridgeView) show(p bridge.Progress) {
	v.last, v.untold = time.Now(), nil
	done := barWidth
	if p.Total > 0 {
		done = int(min(int64(barWidth)*p.Copied/p.Total, barWidth))
	}
	state := "copying"
	if p.Following {
		state = "following"
	}
	behind := "an unknown number"
	if p.Lag >= 0 {
		behind = strconv.FormatInt(p.Lag, 10)
	}
	line := fmt.Sprintf("%s [%s%s] %d of %d entries, %s behind, %.0f/s, at %s",
		state, strings.Repeat("#", done), strings.Repeat(".", barWidth-done), p.Copied, p.Total, behind, p.Rate, p.Position)
	if p.Trimmed > 0 {
		line += fmt.Sprintf("; the source trimmed %d before they were copied", p.Trimmed)
	}
	if v.live {
		fmt.Fprintf(v.a.Err, "\r\x1b[K%s", line)
		v.drawn = true
		return
	}
	v.a.Note("%s", line)
}

// end shows where it ended, and leaves the terminal on a line of its own.
func (v *bridgeView) end() {
	if v.untold != nil {
		v.show(*v.untold)
	}
	if v.drawn {
		fmt.Fprintln(v.a.Err)
		v.drawn = false
	}
}

// migrated is what `tercet bridge migrate -o json` prints after a comparison.
type migrated struct {
	Stream    string `json:"stream"`
	Position  string `json:"position"`
	Source    int64  `json:"sourceEntries"`
	Copy      int64  `json:"copyEntries"`
	Missing   int64  `json:"missing"`
	Foreign   int64  `json:"foreign"`
	Different int64  `json:"different"`
	Deleted   int64  `json:"deletedSince"`
	Trimmed   int64  `json:"trimmedBefore"`
	First     string `json:"firstDifference,omitempty"`
	Checksum  string `json:"checksum"`
	Equal     bool   `json:"equal"`
}

func (m migrated) text(w io.Writer) (err error) {
	switch {
	case !m.Equal:
		more := ""
		if m.First != "" {
			more = "; the first at " + m.First
		}
		if m.Trimmed > 0 {
			more += fmt.Sprintf("; the source trimmed %d before they were copied", m.Trimmed)
		}
		_, err = fmt.Fprintf(w, "different: source %d, copy %d entries up to %s; %d missing, %d foreign, %d different%s\n",
			m.Source, m.Copy, m.Position, m.Missing, m.Foreign, m.Different, more)
	case m.Position == "0-0":
		_, err = fmt.Fprintln(w, "nothing to compare: no entry was copied yet")
	default:
		deleted := ""
		if m.Deleted > 0 {
			deleted = fmt.Sprintf("; the copy has %d more that the source has deleted since", m.Deleted)
		}
		_, err = fmt.Fprintf(w, "equal: %d entries up to %s, checksum %s%s\n", m.Source, m.Position, m.Checksum, deleted)
	}
	return err
}

func (a *app) migrateCommand() *cobra.Command {
	var o bridgeOptions
	var verifyOnly bool
	cmd := &cobra.Command{
		Use:   "migrate",
		Short: "Migrate a stream: backfill, verify, and follow until the cutover",
		Long: `Backfills the stream, catches up, verifies both sides by count and checksum, and tells you when to cut
over. It keeps following until you stop the clients and press Ctrl-C. It then copies and verifies the
remaining entries and the consumer groups, and tells you to start the clients on the destination. This
takes a few seconds, whatever the stream's length.

Entries that the source deletes after they were copied stay in the copy, and are counted. Entries that it
trims before they were copied are lost: verification then fails, unless you pass --partial.

If gateways use the source, stop them too. Their leased messages are redelivered, and their delayed
messages are moved at the end. A cluster's delayed messages and either side's dead letters cannot be
migrated as such; if there are any, the command refuses to run without --partial.

To roll back, swap --from and --to: entries written since the cutover are copied back.`,
		Example: cli.Examples(`
			tercet bridge migrate --from rediss://app@master.orders.use1.cache.amazonaws.com:6379 --from-password-file secret --stream orders
			tercet bridge migrate --from localhost:6379 --to rediss://app@master.orders.use1.cache.amazonaws.com:6379 --to-password-file secret --stream orders
			tercet bridge migrate --from localhost:6380 --to localhost:6379 --stream orders --verify-only -o json`),
		Args:        cobra.NoArgs,
		Annotations: map[string]string{cli.AnnotationCommandLine: "all"},
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.bridge(cmd.Context(), &o, func(ctx context.Context, b *bridge.Bridge, shown *bridgeView) error {
				if verifyOnly {
					_, err := a.compare(ctx, b, &o, bridge.Comparison{})
					return err
				}
				left, err := b.Left(ctx)
				if err != nil {
					return early(ctx, err)
				}
				if len(left) > 0 && !o.partial {
					return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("the source has state that cannot be migrated: %s; resolve that first, or pass --partial",
						strings.Join(left, "; ")))
				}
				a.Note("back-filling %s", o.stream)
				if err := b.Run(ctx, false); err != nil {
					return early(ctx, err)
				}
				shown.end()
				c, err := a.compare(ctx, b, &o, bridge.Comparison{})
				if err != nil {
					return early(ctx, err)
				}
				a.Note("The copy is complete and follows the source. To cut over, stop the producers and consumers of %s, then press Ctrl-C.", o.source)
				a.Note("The remaining entries are then copied and verified, and you start the clients at %s.", o.receiving)
				if err := b.Run(ctx, true); process.Stopped(ctx, err) != nil {
					return err
				}
				rest, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Minute)
				defer cancel()
				shown.end()
				a.Note("copying the remaining entries")
				if err := b.Run(rest, false); err != nil {
					return err
				}
				shown.end()
				if _, err := a.compare(rest, b, &o, c); err != nil {
					return err
				}
				if err := a.finish(rest, b, &o); err != nil {
					return err
				}
				a.Note("Done: start the clients at %s. To roll back, run the same command with --from and --to swapped.", o.receiving)
				return nil
			})
		},
	}
	o.register(cmd.Flags())
	cmd.Flags().BoolVar(&verifyOnly, "verify-only", false, "compare what was copied so far, and copy nothing")
	return cmd
}

// finish moves what is not in the stream yet, and says what stays.
func (a *app) finish(ctx context.Context, b *bridge.Bridge, o *bridgeOptions) error {
	newer, err := b.Newer(ctx)
	if err != nil {
		return err
	}
	if newer != "" {
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("a client still writes to %s at %s: entry %s is newer than the last one copied. "+
			"Stop the clients there, and run the same command again", o.stream, o.source, newer))
	}
	moved, err := b.MoveDelayed(ctx)
	if err != nil {
		return err
	}
	if moved > 0 {
		a.Note("%d delayed messages were moved", moved)
	}
	left, err := b.Left(ctx)
	for _, what := range left {
		a.Note("Not migrated: %s.", what)
	}
	return err
}

// compare compares both sides and prints what it found. A difference fails the command.
func (a *app) compare(ctx context.Context, b *bridge.Bridge, o *bridgeOptions, since bridge.Comparison) (bridge.Comparison, error) {
	next := time.Now().Add(2 * time.Second)
	c, err := b.Verify(ctx, since, func(n int64) {
		if time.Now().After(next) {
			next = time.Now().Add(2 * time.Second)
			a.Note("compared %d entries", n)
		}
	})
	if err != nil {
		return c, err
	}
	m := migrated{
		Stream: o.stream, Position: c.Position, Source: c.Source, Copy: c.Copy, Missing: c.Missing, Foreign: c.Foreign,
		Different: c.Different, Deleted: c.Deleted, Trimmed: c.Trimmed, First: c.FirstDifference, Checksum: fmt.Sprintf("%016x", c.Sum), Equal: c.Equal(),
	}
	if err = a.Print(m, m.text); err == nil {
		err = obstacle(c, o.partial)
	}
	return c, err
}

// obstacle is the error of a comparison after which the clients must not be switched. What only the copy has is no loss: with --partial it stays.
func obstacle(c bridge.Comparison, partial bool) error {
	switch {
	case c.Missing > 0 || c.Different > 0:
		return cli.WithExit(cli.ExitPrecondition, errors.New("the copy differs from the source: copy into another stream (--copy NAME), or delete the copy first"))
	case partial:
	case c.Foreign > 0:
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("the copy has %d entries that the source lacks: the source lost them in a failover, or another client wrote them. "+
			"Keep them (--partial), copy into another stream (--copy NAME), or delete the copy first", c.Foreign))
	case c.Trimmed > 0:
		return cli.WithExit(cli.ExitPrecondition, fmt.Errorf("the source trimmed %d entries before they were copied, so they are lost: pass --partial to continue without them. "+
			"Raise MAXLEN at the source's producers to prevent this", c.Trimmed))
	}
	return nil
}
