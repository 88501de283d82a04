package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/testing/cloudvolume"
)

const (
	// crowded is the number of CPUs lost to other work and the hypervisor above which a measurement counts as disturbed.
	crowded = 0.6
	// attemptsMax limits the attempts at a disk probe, a measurement, a round, or starting a system.
	attemptsMax = 3
	// startPatience is the timeout for starting a system.
	startPatience = 2 * time.Minute

	notInstalled = "not installed: "
)

// runner measures workloads on each system. It starts a system before the first workload that uses it, and stops it after the last.
type runner struct {
	host    *host
	parent  string // directory in which dir is created
	dir     string // directory for the servers' data
	systems []system
	view    *view
	results *results
	// save stores the results so far. It is called after each workload.
	save func() error
	// deadline is the time after which each workload is measured only once instead of repeatedly.
	deadline time.Time
	// spare is the time left for repeating disturbed or failed measurements.
	spare time.Duration
	// loadLimit bounds the loading before each step of the growth benchmark.
	loadLimit time.Duration
	// smoke is set in a smoke test, which ignores noise from the disk and other programs, and always repeats a failed measurement.
	smoke bool

	clusters  map[string]cluster
	volumes   map[string]volumes
	backlogs  map[contender]bench.Workload // the current line's backlogs, by their publishers
	keyspaces map[string]int64             // the number of keys loaded into each system
	starts    map[string]int
	probes    []float64
	topics    int
}

// open prepares the runner for starting systems. The returned function stops them and removes their data.
func (r *runner) open() (closeAll func(), err error) {
	if r.dir, err = os.MkdirTemp(r.parent, "tercet-peers-"); err != nil {
		return nil, err
	}
	r.host, r.clusters, r.backlogs, r.starts = newHost(), map[string]cluster{}, map[contender]bench.Workload{}, map[string]int{}
	r.keyspaces, r.volumes = map[string]int64{}, map[string]volumes{}
	if r.results.Machine.CPUs == 0 { // a resumed report keeps that of its other rows
		r.results.Machine = bench.ThisMachine(r.dir)
	}
	return func() {
		r.stopAll()
		r.host.close()
		os.RemoveAll(r.dir)
	}, nil
}

// run measures the workloads. A system or measurement that fails is recorded and does not end the run.
func (r *runner) run(ctx context.Context, lines []line) error {
	closeAll, err := r.open()
	if err != nil {
		return err
	}
	defer closeAll()
	if uses(lines, sysTercet+zoned) {
		if r.results.RoundTrip, err = r.host.roundTrip(zoneRTT); err != nil {
			return err
		}
	}
	for range 5 {
		r.probe(ctx) // collect samples of the usual fsync time before the first workload
	}
	for i, l := range lines {
		r.view.line(i, len(lines), l)
		if l.Fresh {
			r.stopAll()
		}
		done := r.line(ctx, l)
		if ctx.Err() != nil {
			return fmt.Errorf("stopped at line %s: %w", l.Name, context.Cause(ctx))
		}
		if old := r.results.line(l.Name); old != nil {
			*old = done
		} else {
			r.results.Lines = append(r.results.Lines, done)
		}
		if err := r.save(); err != nil {
			return err
		}
		for name := range r.clusters {
			if !uses(lines[i+1:], name) {
				r.stop(name)
			}
		}
	}
	return nil
}

func uses(lines []line, system string) bool {
	return slices.ContainsFunc(lines, func(l line) bool {
		return slices.ContainsFunc(l.Contenders, func(c contender) bool { return c.System == system })
	})
}

// cluster returns a running system, which it starts if necessary. It returns nil for one that cannot run, and records why.
func (r *runner) cluster(ctx context.Context, name string) cluster {
	s := r.systems[slices.IndexFunc(r.systems, func(s system) bool { return s.name() == name })]
	if r.results.system(name) == nil {
		r.results.Systems = append(r.results.Systems, systemResult{Name: name, Promise: s.promise()})
	}
	record := r.results.system(name)
	if how := s.missing(); how != "" {
		record.Skipped = notInstalled + how
		return nil
	}
	for r.clusters[name] == nil && r.starts[name] < attemptsMax && ctx.Err() == nil {
		r.starts[name]++
		began := time.Now()
		starting, cancel := context.WithTimeout(ctx, startPatience)
		c, err := r.start(starting, s)
		if err != nil {
			record.Skipped = "did not start: " + err.Error()
			r.view.note("  %s %s", name, record.Skipped)
			r.stop(name)
			if !r.mayRepeat(began) {
				r.starts[name] = attemptsMax
			}
		} else {
			// A resumed report keeps the version that its workloads were measured with.
			r.clusters[name], record.Version, record.Skipped = c, cmp.Or(record.Version, c.version()), ""
			r.prime(starting, name, c)
			r.view.note("  started %s in %.1f s", name, time.Since(began).Seconds())
		}
		cancel()
	}
	return r.clusters[name]
}

// start starts a system, on volumes if it wants them. stop removes those, also after an error.
func (r *runner) start(ctx context.Context, s system) (_ cluster, err error) {
	name, dir := s.name(), filepath.Join(r.dir, s.name())
	if s, ok := s.(volumeSystem); ok {
		if r.volumes[name], err = s.mount(ctx, dir); err != nil {
			return nil, err
		}
	}
	c, err := s.start(ctx, r.host, dir)
	if err != nil {
		return nil, err
	}
	if err := r.volumes[name].set(cloudvolume.GP3); err != nil {
		c.stop()
		return nil, err
	}
	return c, nil
}

// prime warms up a newly started system. Tercet's warm-up is longer, to reach the steady state in which its log reuses segments.
func (r *runner) prime(ctx context.Context, name string, c cluster) {
	if r.smoke || name == sysPostgres { // it runs only job frameworks, which have their own warm-up
		return
	}
	w := bench.Workload{Topic: "prime", Size: 1024, Batch: 1, Publishers: 16, Duration: time.Second, Retention: time.Minute}
	if name == sysTercet || name == sysTercet+zoned || name == sysTercet+secured {
		w.Size, w.Batch, w.Duration = 16<<10, 10, 5*time.Second
	}
	defer syncDisk()
	defer context.AfterFunc(ctx, c.stop)() // some clients ignore ctx, so stop the servers when it ends
	_, err := c.run(ctx, w, wayHTTP, bench.Hooks{})
	if err := errors.Join(err, c.clean(ctx, w)); err != nil {
		r.view.note("  priming %s: %v", name, err)
	}
}

// stop stops a system and removes its data.
func (r *runner) stop(name string) {
	if c := r.clusters[name]; c != nil {
		c.stop()
	}
	if err := r.volumes[name].close(); err != nil {
		r.view.note("  the volumes of %s: %v", name, err)
	}
	delete(r.volumes, name)
	delete(r.clusters, name)
	maps.DeleteFunc(r.backlogs, func(by contender, _ bench.Workload) bool { return by.System == name })
	delete(r.keyspaces, name)
	os.RemoveAll(filepath.Join(r.dir, name))
}

// stopAll stops all systems, and gives those that were running new attempts to start.
func (r *runner) stopAll() {
	for name := range r.clusters {
		r.stop(name)
		delete(r.starts, name)
	}
}

// mayRepeat charges the time since began to the time budget for retries, and reports whether there is time for another attempt.
func (r *runner) mayRepeat(began time.Time) bool {
	r.spare -= time.Since(began)
	return r.smoke || r.spare > 0 && time.Now().Before(r.deadline)
}

// line measures one workload on all its systems, l.Rounds times. Every other repetition runs the systems in reverse order.
func (r *runner) line(ctx context.Context, l line) lineResult {
	done := lineResult{line: l}
	order := slices.DeleteFunc(slices.Clone(l.Contenders), func(c contender) bool { return r.cluster(ctx, c.System) == nil })
	defer r.dropBacklogs(ctx)
	for _, who := range order {
		if err := r.preload(ctx, l, who); err != nil {
			r.view.note("  %s: %v", who.System, err) // the system's first turn tries again
		}
	}
	for n := 0; n < l.Rounds && ctx.Err() == nil && (n == 0 || time.Now().Before(r.deadline)); n++ {
		var this round
		for attempt := 1; ; attempt++ {
			began := time.Now()
			this = r.round(ctx, l, order)
			if this.Disturbed == "" {
				break
			}
			r.view.note("  disturbed: %s", this.Disturbed)
			if attempt == attemptsMax || !r.mayRepeat(began) {
				break
			}
		}
		done.Done = append(done.Done, this)
		if this.Disturbed != "" {
			break // a disturbed round invalidates the workload's results, so skip the remaining rounds
		}
		for _, m := range this.Turns {
			if m.Error != "" {
				order = slices.DeleteFunc(order, func(c contender) bool { return c == m.Contender })
			}
		}
		slices.Reverse(order)
	}
	return done
}

// preload gives a system the backlog or keyspace that a line's turns share, if the line has one.
func (r *runner) preload(ctx context.Context, l line, who contender) error {
	if l.Backlog > 0 {
		return r.fill(ctx, l, who.publisher())
	}
	return r.loadKeyspace(ctx, l, who.System)
}

func (r *runner) round(ctx context.Context, l line, order []contender) round {
	var this round
	this.Probes[0] = r.probe(ctx)
	for _, who := range order {
		this.Turns = append(this.Turns, r.turn(ctx, l, who))
	}
	this.Probes[1] = r.probe(ctx)
	if !r.smoke {
		this.Disturbed = this.disturbance(r.results.Sync)
	}
	return this
}

// slowProbe reports whether a measurement of the disk's fsync time failed or was more than twice the usual time. Differences of under
// 0.25 ms are noise.
func slowProbe(probe, usual time.Duration) bool {
	return probe == 0 || probe > usual+max(usual, 250*time.Microsecond)
}

// disturbance returns why the round's measurements are invalid (a slow disk, or CPU taken by other programs), or "" if they are valid.
func (d *round) disturbance(usual time.Duration) string {
	for _, probe := range d.Probes {
		if slowProbe(probe, usual) {
			return fmt.Sprintf("the disk probe took %s instead of %s", probe, usual)
		}
	}
	for _, m := range d.Turns {
		if m.Error == "" && m.LostCores > crowded {
			return fmt.Sprintf("other work took %.1f CPUs during the turn of %s", m.LostCores, m.Contender)
		}
	}
	return ""
}

// probe returns the median time of a 4 KiB fsync, or 0 on failure. It retries a slow probe, in case the last run's writeback is still
// running.
func (r *runner) probe(ctx context.Context) (median time.Duration) {
	if r.smoke {
		return 0
	}
	for range attemptsMax {
		p, err := bench.Probe(ctx, bench.ProbeOptions{Dir: r.dir, Direct: bench.DirectWorks(r.dir), Prefilled: true, Duration: 100 * time.Millisecond})
		if err != nil {
			r.view.note("  disk probe: %v", err)
			return 0
		}
		median = p.Median()
		r.probes = append(r.probes, float64(median))
		r.results.Sync = time.Duration(spreadOf(r.probes).median)
		if !slowProbe(median, r.results.Sync) {
			break
		}
		time.Sleep(300 * time.Millisecond)
	}
	return median
}

// turn measures one system on a workload. It repeats a failed or disturbed measurement while there is time.
func (r *runner) turn(ctx context.Context, l line, who contender) measurement {
	for attempt := 1; ; attempt++ {
		began := time.Now()
		m, err := r.measure(ctx, l, who)
		m.Contender = who
		if err != nil {
			m.Error = err.Error()
		}
		r.view.measured(&m, time.Since(began))
		good := err == nil && (r.smoke || m.LostCores <= crowded)
		if good || attempt == attemptsMax || ctx.Err() != nil || !r.mayRepeat(began) {
			return m
		}
	}
}

// patience returns the timeout for one measurement of a workload.
func (r *runner) patience(w bench.Workload) time.Duration {
	if r.smoke {
		return 5 * time.Minute // a long timeout for smoke runs, because on a busy machine one fsync may take a second
	}
	return 20*time.Second + w.Warmup + w.Duration + time.Duration(w.Messages)*time.Millisecond
}

// newName returns a name that no topic or group of this run has.
func (r *runner) newName() string {
	r.topics++
	return fmt.Sprintf("bench-%d", r.topics)
}

// guarded calls f with a running system, and stops the system if f exceeds the timeout of the workload w.
func (r *runner) guarded(ctx context.Context, system string, w bench.Workload, f func(context.Context, cluster) error) error {
	c := r.cluster(ctx, system)
	if c == nil {
		return errors.New("the servers are not running")
	}
	if err := bench.Fits(r.dir, w, 3); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, r.patience(w))
	defer cancel()
	defer syncDisk() // keep this workload's writeback out of the next one
	// Some clients ignore their context, so a timeout stops the servers instead.
	watchdog := context.AfterFunc(ctx, c.stop)
	err := f(ctx, c)
	if !watchdog() {
		r.stop(system)
		err = errors.Join(fmt.Errorf("the turn, limited to %s, was stopped: %w", r.patience(w), ctx.Err()), err)
	}
	return err
}

// measure runs one turn of a workload. It uses new topics and deletes them afterwards, unless it has a backlog or a keyspace.
func (r *runner) measure(ctx context.Context, l line, who contender) (m measurement, err error) {
	w := l.W
	if err := r.preload(ctx, l, who); err != nil {
		return m, err
	}
	w.Topic = r.newName()
	whole := w
	whole.Messages += l.Waiting
	err = r.guarded(ctx, who.System, whole, func(ctx context.Context, c cluster) (err error) {
		pids := r.volumes[who.System].withServers(c.pids())
		run := func(hooks bench.Hooks) (*bench.Result, error) { return c.run(ctx, w, who.Way, hooks) }
		switch {
		case l.program != nil:
			m.Rate, err = l.program(ctx, c, w)
			return err
		case l.Backlog > 0:
			backlog := r.backlogs[who.publisher()]
			w.Topic, w.Group = backlog.Topic, w.Topic
			run = func(hooks bench.Hooks) (*bench.Result, error) {
				if l.Set == setPush {
					return runPush(ctx, c.(*tercetCluster), w, backlog.Messages, who.Way, hooks)
				}
				return runDrain(ctx, c, w, backlog.Messages, who.Way, hooks)
			}
		case l.List != "":
			run = func(hooks bench.Hooks) (*bench.Result, error) { return runList(ctx, c, l, w, who.Way, hooks) }
		case l.Keys != "":
			run = func(hooks bench.Hooks) (*bench.Result, error) { return runKeyspace(ctx, c, l, who.Way, hooks) }
			defer func() { err = errors.Join(err, r.awaitIdle(ctx, c)) }()
		case l.BullMQ:
			run = func(hooks bench.Hooks) (*bench.Result, error) {
				return runBullMQ(ctx, c, w, l.Waiting, who.Way, func(pid int) { pids[clientProcess] = pid }, hooks)
			}
		case l.Worker != "":
			run = func(hooks bench.Hooks) (*bench.Result, error) {
				return runWorker(ctx, c, l.Worker, w, func(pid int) { pids[clientProcess] = pid }, hooks)
			}
			fallthrough
		default:
			defer func() { err = errors.Join(err, c.clean(ctx, w)) }()
		}
		if l.SlowFollower {
			restore := r.volumes[who.System].slowFollower(ctx, c, w)
			defer func() { err = errors.Join(err, restore()) }()
		}
		m, err = r.metered(pids, w, run)
		return err
	})
	return m, err
}

// withKernelThreads adds the kernel's threads to the pids of a system under test. Their journalling and writeback then count as that
// system's CPU time instead of as outside load.
func withKernelThreads(pids map[string]int) map[string]int {
	pids = maps.Clone(pids)
	if name, _ := os.ReadFile("/proc/2/comm"); string(name) == "kthreadd\n" { // pid 2 is kthreadd only outside a container
		for _, child := range childrenOf(2) {
			pids[fmt.Sprint("kernel-", child)] = child
		}
	}
	return pids
}

// clientProcess is the name of a metered process that is a client instead of a server.
const clientProcess = "client"

// metered runs a workload and returns its throughput, latency and CPU time per message. It reads pids when the measured period begins.
func (r *runner) metered(pids map[string]int, w bench.Workload, run func(bench.Hooks) (*bench.Result, error)) (m measurement, err error) {
	var meter *bench.Meter
	var cpu bench.CPUReport
	var meterErr error
	var children time.Duration
	res, err := run(bench.Hooks{
		Progress: r.view.progress,
		Begin: func() {
			meter, meterErr = bench.StartMeter(withKernelThreads(pids))
			children = -childrenCPU(pids)
		},
		End: func() {
			if meterErr == nil {
				children += childrenCPU(pids)
				cpu, meterErr = meter.Stop()
				cpu.Others = max(0, cpu.Others-children)
			}
		},
	})
	if res != nil {
		m.Failed = res.Failed
	}
	if err := errors.Join(err, meterErr); err != nil {
		return m, err
	}
	done, latency := res.Messages, res.Publish
	if w.Consumers > 0 {
		done = res.Acknowledged
	}
	if w.Publishers == 0 {
		latency = res.Receive
	} else if w.Timed {
		latency = res.EndToEnd
	}
	var failures int64
	for _, n := range res.Failed {
		failures += n
	}
	if done <= failures {
		return m, fmt.Errorf("%d messages completed and %d requests failed", done, failures)
	}
	p := latency.Percentiles()
	m.Rate, m.P50, m.P99, m.LostCores = float64(done)/res.Elapsed.Seconds(), p.P50, p.P99, cpu.LostCores()
	perMessage := func(d time.Duration) float64 { return float64(d.Microseconds()) / float64(done) }
	client := cpu.Processes[clientProcess].CPU()
	m.Elapsed, m.ServerMicros, m.ClientMicros = res.Elapsed, perMessage(cpu.Servers()+children-client), perMessage(cpu.Client.CPU()+client)
	return m, nil
}
