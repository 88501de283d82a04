// Command peers benchmarks Tercet and other queues in turn on this machine, with the same workloads and as nearly as possible the same
// durability, and writes a report.
//
// It is a module of its own, so that tercet links neither other systems' clients nor the chart library.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"tercet.dev/tercet/internal/testing/cloudvolume"
)

const usage = `want a command:

  report   compare Tercet with its peers and write the report, in under an hour
  growth   cost per message, memory and restart time with 1 and 10 million messages or keys, and a million BullMQ jobs
  render   write the report again from its results.json
  list     the lines and the systems, and what is not installed
  soak     30 minutes (-duration) at half load: do memory, disk, file descriptors and p99 level off?
  smoke    a short run of every driver and of faults, which checks that they work and never how fast
  lists    the report's list workload alone
  workers  the report's clients on the local disk alone, beside job frameworks
  push     the report's pushes alone, beside polling
  tls      the report's rows with TLS alone, beside a plain cluster and Valkey
  volumes  the report's rows on emulated cloud volumes alone; needs root
  jobs     the report's BullMQ rows alone, beside Valkey and Postgres
  valkey   XADD and XREADGROUP by size, clients and pipeline depth, beside Valkey
  gateway  the cost of the gateway, the bridge and the pass-through
  core     tercet bench for latency, throughput and failover
  queue    tercet bench for pushes, groups and topics`

// reportDir is the default directory of the report.
const reportDir = "bench/report"

func main() {
	cloudvolume.ServeIfAsked()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintf(os.Stderr, "peers: %v\n", err)
		stop()
		os.Exit(1)
	}
}

type options struct {
	bin, dir, out   string
	lines, systems  string
	full            bool
	warmup, measure time.Duration
	rounds          int
	budget, load    time.Duration
	png, profile    bool
	again, noGrowth bool
}

func run(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return errors.New(usage)
	}
	if args[0] == "floor" {
		return floorServer(args[1:]) // this program starts itself as the fsync-only stub's servers
	}
	var o options
	f := flag.NewFlagSet(args[0], flag.ContinueOnError)
	f.StringVar(&o.bin, "bin", "bin", "directory of the programs: tercet, nats-server")
	f.StringVar(&o.dir, "dir", "", "directory for the servers' data, on the disk to measure (default: the temporary directory)")
	f.StringVar(&o.out, "out", "", "directory of the report (default: bench/report); the other commands print, and with -out also write COMMAND.md")
	f.StringVar(&o.lines, "lines", "", "names of the lines, with commas (default: those of the command)")
	f.StringVar(&o.systems, "systems", "", "names of the systems, with commas (default: all)")
	f.BoolVar(&o.full, "full", false, "five rounds of longer turns, and larger backlogs")
	f.DurationVar(&o.warmup, "warmup", 0, "warm-up of each turn (default 0.5s, with -full 2s)")
	f.DurationVar(&o.measure, "duration", 0, "duration of each turn (default 5s, with -full 8s); below 1s, backlogs, growth and fault runs shrink too")
	f.IntVar(&o.rounds, "rounds", 0, "rounds (default 3, with -full 5)")
	f.DurationVar(&o.budget, "budget", 0, "time after which a line gets one round; the lines end a tenth later (default 40m, or 4h with -full, -duration or -rounds)")
	f.DurationVar(&o.load, "load", 5*time.Minute, "time limit for loading each size of growth, which then measures at the count reached")
	f.BoolVar(&o.png, "png", false, "also write the charts as PNG")
	f.BoolVar(&o.profile, "profile", false, "with report: take CPU, allocation, block and mutex profiles and a trace of each node")
	f.BoolVar(&o.noGrowth, "no-growth", false, "with report: leave out growth, which growth -again adds later")
	f.BoolVar(&o.again, "again", false, "with report and -lines, or with growth, workers, push, tls, volumes or jobs: replace that part of the existing report; -lines needs a report of the same commit")
	if err := f.Parse(args[1:]); err != nil {
		return err
	}
	if f.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q", f.Arg(0))
	}
	if o.warmup < 0 || o.measure < 0 || o.rounds < 0 || o.budget < 0 || o.load < 0 {
		return errors.New("-warmup, -duration, -rounds, -budget and -load must not be negative")
	}
	switch command := args[0]; command {
	case "report", "render":
		o.out = cmp.Or(o.out, reportDir)
		if command == "report" {
			return report(ctx, o)
		}
		res, err := read(o.out)
		if err != nil {
			return err
		}
		return render(res, o.out, o.png)
	case "growth":
		return growthAlone(ctx, o)
	case setLists, setValkey:
		return measurePart(ctx, o, command, nil, nil)
	case setWorkers:
		return workersAlone(ctx, o)
	case setPush:
		return measurePart(ctx, o, setPush, (*results).resumePush, nil)
	case setTLS:
		return measurePart(ctx, o, setTLS, (*results).resumeTLS, nil)
	case setVolumes:
		return measurePart(ctx, o, setVolumes, (*results).resumeVolumes, nil)
	case "jobs":
		return jobsAlone(ctx, o)
	case "core":
		return runAll(ctx, o, command, coreCommands(o))
	case "queue":
		return runAll(ctx, o, command, queueCommands(o))
	case "gateway":
		return gatewayTable(ctx, o)
	case "soak":
		return soak(ctx, o)
	case "smoke":
		return smoke(ctx, o)
	case "list":
		return list(o)
	}
	return fmt.Errorf("unknown command %q; %s", args[0], usage)
}

// allSystems returns all systems, using the programs in bin. The first is Tercet with its default settings.
func allSystems(bin string) []system {
	own, nats := filepath.Join(bin, "tercet"), filepath.Join(bin, "nats-server")
	const all = "fsynced on all three nodes"
	variant := func(name, says string, args ...string) tercet {
		return tercet{as: name, binary: own, says: says, extra: args}
	}
	at := func(suffix string, rtt time.Duration) []system {
		return []system{
			tercet{as: sysTercet + suffix, binary: own, rtt: rtt, says: all},
			redis{as: sysValkey + suffix, rtt: rtt},
			jetStream{as: sysAlways + suffix, binary: nats, sync: "always", rtt: rtt, says: "fsynced on two of three: JetStream R3, `sync_interval: always`"},
			rabbitMQ{as: sysRabbit + suffix, rtt: rtt},
			floor{as: sysFloor + suffix, rtt: rtt},
		}
	}
	cloud := at("", zoneRTT)
	return append(slices.Concat(at("", 0), at(zoned, zoneRTT)),
		volumeSystem{cloud[0], "n"}, volumeSystem{cloud[1], "redis"}, volumeSystem{cloud[2], "nats"}, volumeSystem{cloud[3], "rabbit"},
		volumeSystem{postgres{rtt: zoneRTT}, sysPostgres},
		tercet{as: sysTercet + secured, binary: own, secure: true, says: all},
		redis{as: sysValkey + secured, secure: true},
		kvrocks{},
		postgres{},
		tercet{as: sysFar, binary: own, rtt: pathStep, says: all + ", each round trip 5 ms longer"},
		variant(sysSlow1, all+", each fsync 1 ms longer", "--emulate-sync", "1ms"),
		variant(sysSlow5, all+", each fsync 5 ms longer", "--emulate-sync", pathStep.String()),
		variant(sysSmall, all+", with `--memory 256MiB`", "--memory", "256MiB"),
		variant(sysAll, all+", or refused", "--durability", "all"),
		variant(sysMajority, "fsynced on two of three; a benchmark-only mode", "--bench-majority"),
		jetStream{as: sysDefault, binary: nats, says: "in memory on two of three: JetStream R3 with the default `sync_interval`"},
	)
}

// trial reports whether -duration is under a second, which selects small workloads that only check that the benchmarks work.
func (o options) trial() bool { return o.measure > 0 && o.measure < time.Second }

func (o options) shape() shape {
	s := reportShape
	if o.full {
		s = fullShape
	} else if o.trial() {
		s = trialShape
	}
	s.warmup, s.duration, s.rounds = cmp.Or(o.warmup, s.warmup), cmp.Or(o.measure, s.duration), cmp.Or(o.rounds, s.rounds)
	return s
}

// chosen returns the workloads of the given sets, filtered by the -lines and -systems flags.
func (o options) chosen(s shape, sets ...string) ([]line, error) {
	lines, err := selectLines(s.lines(), split(o.lines), sets...)
	if err != nil || o.systems == "" {
		return lines, err
	}
	for _, name := range o.systemNames() {
		if !slices.ContainsFunc(allSystems(o.bin), func(s system) bool { return s.name() == name }) {
			return nil, fmt.Errorf("no system is named %q: see tercet-peers list", name)
		}
	}
	return without(lines, func(c contender) bool { return !o.selects(c.System) }), nil
}

func split(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' })
}

func (o options) systemNames() []string {
	return split(strings.ReplaceAll(o.systems, "redis", sysValkey))
}

// selects reports whether the -systems flag includes a system.
func (o options) selects(system string) bool {
	names := o.systemNames()
	return len(names) == 0 || slices.Contains(names, system) || slices.Contains(names, program(system))
}

// without removes from each workload the systems and client types for which drop returns true.
func without(lines []line, drop func(contender) bool) []line {
	for i := range lines {
		lines[i].Contenders = slices.DeleteFunc(slices.Clone(lines[i].Contenders), drop)
	}
	return lines
}

func list(o options) error {
	lines, err := o.chosen(o.shape(), append(reportSets, setValkey, setExtra)...)
	if err != nil {
		return err
	}
	for _, s := range allSystems(o.bin) {
		state := "ready"
		if how := s.missing(); how != "" {
			state = notInstalled + how
		}
		fmt.Printf("%-22s %s (%s)\n", s.name(), s.promise(), state)
	}
	fmt.Println()
	for _, l := range lines {
		fmt.Printf("%-22s %-7s %s\n", l.Name, l.Set, l.Title)
	}
	return nil
}

// newRunner returns a runner whose time budget starts now, and a context that ends after 110 % of the budget.
func newRunner(ctx context.Context, o options) (*runner, context.Context, context.CancelFunc) {
	budget := 40 * time.Minute
	if o.full || o.measure > 0 || o.rounds > 0 {
		budget = 4 * time.Hour
	}
	budget = cmp.Or(o.budget, budget)
	r := &runner{
		parent: o.dir, systems: allSystems(o.bin), view: newView(os.Stderr), deadline: time.Now().Add(budget), spare: budget / 6,
		loadLimit: o.load, save: func() error { return nil },
		results: &results{
			Format: resultsFormat, Command: commandLine(), Version: revision(ctx), At: time.Now(),
		},
	}
	if o.trial() {
		r.spare = 0
	}
	ctx, cancel := context.WithTimeoutCause(ctx, budget+budget/10, errors.New("out of time"))
	return r, ctx, cancel
}

func commandLine() string {
	return strings.Join(append([]string{filepath.Base(os.Args[0])}, os.Args[1:]...), " ")
}

func revision(ctx context.Context) string {
	out, err := exec.CommandContext(ctx, "git", "describe", "--tags", "--always", "--dirty").Output()
	if err != nil {
		return "an unknown commit"
	}
	return strings.TrimSpace(string(out))
}

// saveTo makes the runner store its results in the report's directory. With -again it continues from the results that are there, if
// resume accepts the new run.
func (r *runner) saveTo(o options, resume func(stored, run *results) error) error {
	if o.again {
		stored, err := read(o.out)
		if err != nil {
			return err
		}
		if err := resume(stored, r.results); err != nil {
			return err
		}
		r.results = stored
	}
	began, earlier := time.Now(), r.results.Took
	r.save = func() error {
		r.results.Took = earlier + time.Since(began)
		return write(r.results, o.out)
	}
	return nil
}

// finish saves and renders the report, with a note if err ended the run early.
func (r *runner) finish(o options, err error) error {
	if err != nil {
		r.results.Notes = append(r.results.Notes, fmt.Sprintf("The run is incomplete: %v.", err))
	}
	return errors.Join(err, r.save(), render(r.results, o.out, o.png))
}

func report(ctx context.Context, o options) error {
	lines, err := o.chosen(o.shape(), reportSets...)
	if err != nil {
		return err
	}
	r, budgeted, cancel := newRunner(ctx, o)
	defer cancel()
	if err := r.saveTo(o, (*results).resume); err != nil {
		return err
	}
	if o.lines == "" || o.again {
		injectFaults(budgeted, o, r.results)
	}
	err = r.run(budgeted, lines)
	if len(r.results.Lines) == 0 {
		return err
	}
	if o.lines == "" && !o.noGrowth && ctx.Err() == nil {
		// Render first, so that the comparison can be read while growth is measured.
		err = errors.Join(err, render(r.results, o.out, o.png), r.growth(ctx, o, o.shape()))
	}
	if err == nil && o.profile {
		r.results.Profiles, err = profile(ctx, o)
	}
	return r.finish(o, err)
}

// growthAlone runs the growth benchmark and prints its results. With -again it replaces them in the report instead.
func growthAlone(ctx context.Context, o options) error {
	r, _, cancel := newRunner(ctx, o)
	defer cancel()
	if o.again {
		o.out = cmp.Or(o.out, reportDir)
		if err := r.saveTo(o, (*results).resumeGrowth); err != nil {
			return err
		}
		return r.finish(o, r.growth(ctx, o, o.shape()))
	}
	err := r.growth(ctx, o, o.shape())
	r.results.Took = time.Since(r.results.At)
	return errors.Join(err, o.print("growth", markdown(r.results, nil)))
}

// measurePart measures one named set of workloads, calls then unless it is nil, and prints the results. With -again and a function to
// resume the report, it replaces them there instead.
func measurePart(ctx context.Context, o options, set string, resume func(stored, run *results) error, then func(*runner) error) error {
	lines, err := o.chosen(o.shape(), set)
	if err != nil {
		return err
	}
	r, ctx, cancel := newRunner(ctx, o)
	defer cancel()
	o.again = o.again && resume != nil
	if o.again {
		o.out = cmp.Or(o.out, reportDir)
		if err := r.saveTo(o, resume); err != nil {
			return err
		}
	}
	fsync := r.results.Sync
	if err = r.run(ctx, lines); err == nil && then != nil {
		err = then(r)
	}
	if o.again {
		r.results.Sync = fsync // the report's heading describes its main run
		return r.finish(o, err)
	}
	r.results.Took = time.Since(r.results.At)
	return errors.Join(err, o.print(set, markdown(r.results, nil)))
}

// print writes a command's result to standard output and, if the -out flag is set, to COMMAND.md in that directory.
func (o options) print(command, text string) error {
	fmt.Print(text)
	if o.out == "" {
		return nil
	}
	return writeFile(o.out, command+".md", text)
}
