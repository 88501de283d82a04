// Command peers runs Tercet and other queues on this machine in turn, with the same workloads and the same promise as
// far as each can give it, and writes a report.
//
// It is a module of its own, so that neither the clients of other systems nor the library that draws the pictures are
// linked into tercet.
package main

import (
	"context"
	"encoding/json"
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

	"tercet.dev/tercet/bench"
)

const usage = `want a command:

  report   measure everything and write the report
  core     run tercet bench for the goals of the core alone, in ten minutes
  valkey   the goals of the Valkey port, against Redis, in eight minutes
  lists    LPUSH and BRPOP at 50 clients beside valkey-server, in two minutes
  gateway  what the gateway, the bridge and the pass-through cost, in six minutes
  queue    the figures of pushes, large messages, keys, delays, groups and topics, in six minutes
  soak     30 minutes (-duration) at half load: do memory, disk, file descriptors and p99 level off?
  smoke    a short run of every driver and of faults, which checks that they work and never how fast
  render   write the report again from its results.json
  list     the lines and the systems, and what is not installed`

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintf(os.Stderr, "peers: %v\n", err)
		stop()
		os.Exit(1)
	}
}

// options are the flags.
type options struct {
	bin, dir, out   string
	lines, systems  string
	full            bool
	warmup, measure time.Duration
	rounds          int
	budget          time.Duration
	png, profile    bool
	again           bool
}

func run(ctx context.Context, args []string) error {
	if len(args) == 0 {
		return errors.New(usage)
	}
	if args[0] == "floor" {
		return floorServer(args[1:]) // started by the driver of that name
	}
	var o options
	f := flag.NewFlagSet(args[0], flag.ContinueOnError)
	f.StringVar(&o.bin, "bin", "bin", "directory of the programs: tercet, tercet-baseline, nats-server")
	f.StringVar(&o.dir, "dir", "", "directory for the servers' data, on the disk to measure (default: the temporary directory)")
	f.StringVar(&o.out, "out", "bench/report", "directory of the report")
	f.StringVar(&o.lines, "lines", "", "names of the lines, with commas (default: all)")
	f.StringVar(&o.systems, "systems", "", "names of the systems, with commas (default: all)")
	f.BoolVar(&o.full, "full", false, "the whole of it: four rounds, ten million messages for everybody")
	f.DurationVar(&o.warmup, "warmup", 0, "warm-up of each measurement (default: as listed)")
	f.DurationVar(&o.measure, "duration", 0, "duration of each measurement (default: as listed)")
	f.IntVar(&o.rounds, "rounds", 0, "rounds (default: as listed)")
	f.DurationVar(&o.budget, "budget", 28*time.Minute, "time after which crowded measurements are not repeated, and without -full no second round begins")
	f.BoolVar(&o.png, "png", false, "also write the pictures as PNG")
	f.BoolVar(&o.profile, "profile", false, "with report: take CPU, allocation, block and mutex profiles and a trace of each node")
	f.BoolVar(&o.again, "again", false, "with report and -lines: put these lines into the report that is there, with whatever else it lacks")
	if err := f.Parse(args[1:]); err != nil {
		return err
	}
	if f.NArg() > 0 {
		return fmt.Errorf("what is %q?", f.Arg(0))
	}
	switch args[0] {
	case "report":
		return report(ctx, o)
	case "core":
		return coreTable(ctx, o)
	case "valkey":
		return valkeyTable(ctx, o)
	case "lists":
		return listsTable(ctx, o)
	case "gateway":
		return gatewayTable(ctx, o)
	case "queue":
		return queueTable(ctx, o)
	case "soak":
		return soak(ctx, o)
	case "smoke":
		return smoke(ctx, o)
	case "render":
		res, err := read(o.out)
		if err != nil {
			return err
		}
		return render(res, o.out, o.png)
	case "list":
		return list(o)
	}
	return fmt.Errorf("unknown command %q; %s", args[0], usage)
}

// allSystems are the systems with the programs of a directory.
func allSystems(bin string) []system {
	program := func(name string) string {
		path, err := filepath.Abs(filepath.Join(bin, name))
		if err != nil {
			return name
		}
		return path
	}
	own, raftWAL, nats := program("tercet"), program("tercet-baseline"), program("nats-server")
	const all = "on the disks of all three zones"
	return []system{
		tercet{as: sysTercet, binary: own, valkey: true, says: "durability in-sync: " + all + ", as long as none is away"},
		tercet{as: sysRaftWAL, binary: raftWAL, says: "Tercet's engine on hashicorp/raft-wal and the stock transport: " + all},
		jetStream{as: sysAlways, binary: nats, sync: "always", says: "file streams R3, sync_interval: always: on the disks of two of three"},
		jetStream{as: sysDefault, binary: nats, says: "file streams R3, sync_interval of 2 minutes: in the memory of two of three, which promises less"},
		redis{}, rabbitMQ{}, floor{},
		tercet{as: sysAll, binary: own, extra: []string{"--durability", "all"}, says: "durability all: " + all + ", or refused"},
		tercet{as: sysMajority, binary: own, extra: []string{"--bench-majority"}, says: "for comparison, nothing that can be had: on the disks of two of three"},
		tercet{as: sysSlow1, binary: own, extra: []string{"--emulate-sync", "1ms"}, says: all + ", each sync 1 ms longer"},
		tercet{as: sysSlow5, binary: own, extra: []string{"--emulate-sync", "5ms"}, says: all + ", each sync 5 ms longer"},
	}
}

// chosen applies the flags to systems and lines.
func (o options) chosen(s shape) ([]system, []line, error) {
	systems := allSystems(o.bin)
	if o.systems != "" {
		var some []system
		for _, name := range strings.Split(o.systems, ",") {
			i := -1
			for j, s := range systems {
				if s.name() == name {
					i = j
				}
			}
			if i < 0 {
				return nil, nil, fmt.Errorf("no system is named %q", name)
			}
			some = append(some, systems[i])
		}
		systems = some
	}
	if o.full {
		s.rounds, s.drain = 4, s.drainTercet
	}
	if o.warmup > 0 {
		s.warmup = o.warmup
	}
	if o.measure > 0 {
		s.duration = o.measure
	}
	if o.rounds > 0 {
		s.rounds = o.rounds
	}
	var names []string
	if o.lines != "" {
		names = strings.Split(o.lines, ",")
	}
	lines, err := selectLines(s.lines(), names, o.full)
	if err != nil {
		return nil, nil, err
	}
	for i := range lines {
		var some []contender
		for _, c := range lines[i].Contenders {
			for _, s := range systems {
				if s.name() == c.System {
					some = append(some, c)
				}
			}
		}
		lines[i].Contenders = some
	}
	return systems, lines, nil
}

func list(o options) error {
	systems, lines, err := o.chosen(reportShape)
	if err != nil {
		return err
	}
	for _, s := range systems {
		state := "ready"
		if how := s.missing(); how != "" {
			state = "not installed: " + how
		}
		fmt.Printf("%-18s %s (%s)\n", s.name(), s.promise(), state)
	}
	for _, l := range lines {
		var who []string
		for _, c := range l.Contenders {
			who = append(who, c.String())
		}
		fmt.Printf("%-18s %s: %s\n", l.Name, l.Title, strings.Join(who, ", "))
	}
	return nil
}

// measureAll runs lines.
func measureAll(ctx context.Context, o options, s shape, strict bool) (*results, error) {
	systems, lines, err := o.chosen(s)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp(o.dir, "tercet-peers-")
	if err != nil {
		return nil, err
	}
	h := newHost()
	r := &runner{
		host: h, dir: dir, systems: systems, view: newView(os.Stderr), deadline: time.Now().Add(o.budget), subset: !o.full,
		strict: strict, probe: 300 * time.Millisecond, clusters: map[string]cluster{}, skipped: map[string]string{},
		results: &results{
			Command: strings.Join(append([]string{filepath.Base(os.Args[0])}, os.Args[1:]...), " "), Version: revision(ctx),
			At: time.Now(), Machine: bench.ThisMachine(dir),
		},
	}
	defer r.removeData()
	defer h.close()
	err = r.run(ctx, lines)
	r.stopAll()
	r.results.Took = time.Since(r.results.At)
	return r.results, err
}

// revision names the sources.
func revision(ctx context.Context) string {
	out, err := exec.CommandContext(ctx, "git", "describe", "--tags", "--always", "--dirty").Output()
	if err != nil {
		return ""
	}
	return strings.TrimSpace(string(out))
}

// report is `peers report`.
func report(ctx context.Context, o options) error {
	var before *results
	if o.again {
		var err error
		if before, err = read(o.out); err != nil {
			return err
		}
	}
	res, err := measureAll(ctx, o, reportShape, false)
	if res == nil || len(res.Lines) == 0 {
		return err
	}
	if before != nil {
		before.replace(res)
		res = before
	}
	if ctx.Err() == nil {
		began := time.Now()
		err = errors.Join(err, aside(ctx, o, res))
		res.Took += time.Since(began)
	}
	return errors.Join(err, write(res, o.out), render(res, o.out, o.png))
}

// replace puts the lines of a later run in the place of this one's.
func (r *results) replace(later *results) {
	for _, l := range later.Lines {
		l.Again = fmt.Sprintf("%s, %s", later.Version, later.At.UTC().Format("2006-01-02 15:04 UTC"))
		same := func(old lineResult) bool { return old.Name == l.Name }
		if i := slices.IndexFunc(r.Lines, same); i >= 0 {
			r.Lines[i] = l
		} else {
			r.Lines = append(r.Lines, l)
		}
	}
	for _, s := range later.Systems {
		if !slices.ContainsFunc(r.Systems, func(old systemResult) bool { return old.Name == s.Name }) {
			r.Systems = append(r.Systems, s)
		}
	}
	r.Took += later.Took
}

// read reads results.json.
func read(dir string) (*results, error) {
	text, err := os.ReadFile(filepath.Join(dir, "results.json"))
	if err != nil {
		return nil, err
	}
	var res results
	return &res, json.Unmarshal(text, &res)
}

// write writes results.json.
func write(res *results, dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	text, err := json.MarshalIndent(res, "", " ")
	if err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(dir, "results.json"), append(text, '\n'), 0o644)
}
