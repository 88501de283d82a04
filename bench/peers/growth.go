package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/bench"
)

// growthStep holds a system's costs at one number of stored messages or keys.
type growthStep struct {
	// Peer names the system, unless it is Tercet.
	Peer string `json:"peer,omitempty"`
	// Kind is what is stored: "messages" or "keys".
	Kind string `json:"kind"`
	// Stored is Tercet's own count, or what a peer's clients have written. It is below Target if loading ran out of time.
	Target int64 `json:"target"`
	Stored int64 `json:"stored"`
	// Write measures the last writes before Stored was reached, and Read the reads after them.
	Write measurement `json:"write"`
	Read  measurement `json:"read"`
	// RSS is the largest resident memory among the nodes, after the reads.
	RSS int64 `json:"rss"`
	// Restart is the time from starting the killed nodes until a write was acknowledged. A peer has none.
	Restart time.Duration `json:"restart"`
}

// problems lists what limits the validity of the step's figures.
func (g *growthStep) problems() (all []string) {
	if g.Stored < g.Target {
		all = append(all, "the time limit ended it at "+countText(g.Stored))
	}
	return slices.Concat(all, g.Write.problems("writes"), g.Read.problems("reads"))
}

// problems lists what limits the validity of a phase's measurement.
func (m *measurement) problems(phase string) (all []string) {
	if len(m.Failed) > 0 {
		all = append(all, fmt.Sprintf("the %s had failed requests: %v", phase, m.Failed))
	}
	if m.LostCores > crowded {
		all = append(all, fmt.Sprintf("other work took %.1f CPUs during the %s", m.LostCores, phase))
	}
	return all
}

const (
	// growthSize is the length of a message or value.
	growthSize = 100
	// phaseLimit bounds each measurement of a step.
	phaseLimit = time.Minute
)

// A phase writes or reads n messages or keys at the cluster's leader.
type phase func(ctx context.Context, n int64, hooks bench.Hooks) (*bench.Result, error)

// upTo runs the phase for at most the given time. Reaching that limit is not an error.
func (p phase) upTo(ctx context.Context, limit time.Duration, n int64, hooks bench.Hooks) (*bench.Result, error) {
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	res, err := p(limited, n, hooks)
	if res != nil && errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		err = nil
	}
	return res, err
}

// A store is one kind of data whose growth is measured.
type store struct {
	kind string
	// load fills the store as fast as possible. write and read are measured.
	load, write, read phase
	// stored returns how much is stored.
	stored func(context.Context) (int64, error)
	// sampleShare is the number of measured writes, and of reads, as a share of the smallest size.
	sampleShare float64
	// consumers is the number of consumers that read uses, or 0 if it uses publishers.
	consumers int
}

func growthWorkload(n int64) bench.Workload {
	return bench.Workload{Topic: "growth", Publishers: 16, Batch: 16, Size: growthSize, Messages: n, Retention: 24 * time.Hour, Seed: 1}
}

func (r *runner) messageStore(c cluster) store {
	const consumers = 4
	with := func(change func(w *bench.Workload)) phase {
		return func(ctx context.Context, n int64, hooks bench.Hooks) (*bench.Result, error) {
			w := growthWorkload(n)
			change(&w)
			return c.run(ctx, w, wayRESP, hooks)
		}
	}
	return store{
		kind: "messages", stored: counter(c, "XLEN", growthWorkload(0).Topic), sampleShare: 0.5, consumers: consumers,
		load:  with(func(w *bench.Workload) { w.Batch = 100 }),
		write: with(func(*bench.Workload) {}),
		read: with(func(w *bench.Workload) {
			consume(w, consumers, 1)
			w.Publishers, w.Group = 0, r.newName()
		}),
	}
}

func keyStore(c cluster) store {
	var written atomic.Int64
	with := func(command string, clients, batch int) phase {
		return func(ctx context.Context, n int64, hooks bench.Hooks) (*bench.Result, error) {
			addr, _, err := c.(respServer).respAddr(ctx, wayGoRedis)
			if err != nil {
				return nil, err
			}
			w := growthWorkload(n)
			w.Publishers = clients
			return bench.Run(ctx, w, &keyDriver{ctx: ctx, addr: addr, command: command, batch: batch, size: w.Size, written: &written}, hooks)
		}
	}
	stored := counter(c, "DBSIZE")
	if _, own := c.(*tercetCluster); !own { // Kvrocks counts its keys only in a background scan
		stored = func(context.Context) (int64, error) { return written.Load(), nil }
	}
	return store{
		kind: "keys", stored: stored, sampleShare: 0.25,
		load: with(keysLoad, 8, 500), write: with(keysSet, 16, 16), read: with(keysGet, 16, 16),
	}
}

// growth measures each of the shape's numbers of stored messages and keys, and then a BullMQ backlog, on the systems that o selects.
// It saves the results after each step.
func (r *runner) growth(ctx context.Context, o options, s shape) error {
	closeAll, err := r.open()
	if err != nil {
		return err
	}
	defer closeAll()
	if r.results.Sync == 0 {
		r.probe(ctx)
	}
	r.results.Growth = nil
	if o.selects(sysTercet) {
		err = errors.Join(r.grow(ctx, sysTercet, r.messageStore, s.growth), r.grow(ctx, sysTercet, keyStore, s.growth))
	}
	if o.selects(sysKvrocks) {
		err = errors.Join(err, r.grow(ctx, sysKvrocks, keyStore, s.growth))
	}
	return errors.Join(err, r.jobBacklogs(ctx, o, s.jobs))
}

// grow fills one store of a new cluster to each size in turn.
func (r *runner) grow(ctx context.Context, system string, newStore func(cluster) store, sizes []int64) error {
	clear(r.starts)
	c := r.cluster(ctx, system)
	switch {
	case c == nil && system == sysTercet:
		return errors.New("growth: the servers are not running")
	case c == nil:
		return nil // the report's notes say why
	}
	defer r.stop(system)
	if c, own := c.(*tercetCluster); own && !r.smoke {
		// Priming has allocated the log's segments. A restart frees the memory that it filled.
		if _, err := c.restart(ctx); err != nil {
			return fmt.Errorf("growth: %w", err)
		}
	}
	s := newStore(c)
	for i, size := range sizes {
		r.view.line(i, len(sizes), line{Name: "growth", Title: countText(size) + " " + s.kind + " in " + system})
		step, err := r.growTo(ctx, system, s, size, int64(s.sampleShare*float64(sizes[0])))
		if err != nil {
			return fmt.Errorf("growth to %s %s: %w", countText(size), s.kind, err)
		}
		r.view.note("  %s %s, %s of memory", countText(step.Stored), s.kind, bench.FormatBytes(step.RSS))
		r.results.Growth = append(r.results.Growth, step)
		if err := r.save(); err != nil {
			return err
		}
	}
	return nil
}

// counter returns a function that sends the leader a command with an integer reply.
func counter(c cluster, command ...string) func(context.Context) (int64, error) {
	return func(ctx context.Context) (int64, error) {
		addr, _, err := c.(respServer).respAddr(ctx, wayRESP)
		if err != nil {
			return 0, err
		}
		reply, err := redisCommand(ctx, addr, command...)
		if err != nil {
			return 0, err
		}
		return strconv.ParseInt(strings.TrimPrefix(reply, ":"), 10, 64)
	}
}

// growTo fills a store to target, and measures the last sample writes and then as many reads.
func (r *runner) growTo(ctx context.Context, system string, s store, target, sample int64) (step growthStep, err error) {
	c := r.clusters[system]
	step = growthStep{Kind: s.kind, Target: target}
	if err := bench.Fits(r.dir, growthWorkload(target), 3); err != nil {
		return step, err
	}
	stored, err := s.stored(ctx)
	if err != nil {
		return step, err
	}
	loaded, err := s.load.upTo(ctx, r.loadLimit, target-sample-stored, bench.Hooks{Progress: r.view.progress})
	if err != nil {
		return step, fmt.Errorf("loading: %w", err)
	}
	r.view.note("  loaded %s in %.1f s, failed requests: %v", countText(loaded.Messages), loaded.Elapsed.Seconds(), loaded.Failed)
	measure := func(name string, p phase, w bench.Workload) (measurement, error) {
		m, err := r.metered(c.pids(), w, func(hooks bench.Hooks) (*bench.Result, error) { return p.upTo(ctx, phaseLimit, w.Messages, hooks) })
		if err != nil {
			return m, fmt.Errorf("%s: %w", name, err)
		}
		m.Contender = contender{system, name}
		r.view.measured(&m, m.Elapsed)
		return m, nil
	}
	// Requests in flight take the load slightly beyond its count, so fewer writes may remain.
	if step.Write, err = measure("write", s.write, growthWorkload(min(sample, target-stored-loaded.Messages))); err != nil {
		return step, err
	}
	if step.Stored, err = s.stored(ctx); err != nil {
		return step, err
	}
	if err := awaitIdle(ctx, c); err != nil {
		return step, err
	}
	reads := growthWorkload(sample)
	if s.consumers > 0 {
		reads.Publishers, reads.Consumers = 0, s.consumers
	}
	if step.Read, err = measure("read", s.read, reads); err != nil {
		return step, err
	}
	usage, err := largestUsage(c)
	if err != nil {
		return step, err
	}
	step.RSS = usage.RSS
	if c, own := c.(*tercetCluster); own {
		step.Restart, err = c.restart(ctx)
	} else {
		step.Peer = system
	}
	return step, err
}

// awaitIdle waits up to phaseLimit for a second in which a cluster uses little CPU time. Compactions that the writes have caused would
// otherwise count towards the reads.
func awaitIdle(ctx context.Context, c cluster) error {
	const idle = 250 * time.Millisecond
	var before time.Duration
	for end := time.Now().Add(phaseLimit); time.Now().Before(end) && ctx.Err() == nil; time.Sleep(time.Second) {
		var used time.Duration
		for _, pid := range c.pids() {
			usage, err := bench.ReadProcess(pid)
			if err != nil {
				return err
			}
			used += usage.CPU()
		}
		if used-before < idle {
			break
		}
		before = used
	}
	return ctx.Err()
}

// largestUsage returns the largest resident memory, and the most bytes written to disk, among a cluster's nodes.
func largestUsage(c cluster) (largest bench.ProcessUsage, _ error) {
	for _, pid := range c.pids() {
		usage, err := familyUsage(pid)
		if err != nil {
			return largest, err
		}
		largest.RSS, largest.Written = max(largest.RSS, usage.RSS), max(largest.Written, usage.Written)
	}
	return largest, nil
}
