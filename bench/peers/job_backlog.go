package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

// jobBytes is the size of a job's data in the BullMQ backlog.
const jobBytes = 1024

// jobStep holds a system's costs with one number of waiting BullMQ jobs.
type jobStep struct {
	System  string `json:"system"`
	Waiting int64  `json:"waiting"`
	// Add measures the last additions before Waiting was reached, and Work the workers after them.
	Add  measurement `json:"add"`
	Work measurement `json:"work"`
	// Written is the most bytes that a node has written to disk per job added so far, and RSS the largest resident memory.
	Written int64 `json:"written"`
	RSS     int64 `json:"rss"`
}

// jobsAlone measures the report's BullMQ rows and prints them. With -again it adds or replaces them in the report instead.
func jobsAlone(ctx context.Context, o options) error {
	o.lines = lineBullMQ
	return measurePart(ctx, o, "jobs", (*results).resumeJobs, func(r *runner) error {
		closeAll, err := r.open()
		if err != nil {
			return err
		}
		defer closeAll()
		return r.jobBacklogs(ctx, o, o.shape().jobs)
	})
}

// jobBacklogs measures the BullMQ backlog of each system that o selects.
func (r *runner) jobBacklogs(ctx context.Context, o options, jobs int64) (err error) {
	r.results.Jobs = nil
	if missing := bullMQMissing(); missing != nil {
		r.view.note("  the BullMQ backlog is left out: %v", missing)
		return nil
	}
	for _, system := range []string{sysSmall, sysValkey, sysPostgres} {
		if o.selects(system) {
			err = errors.Join(err, r.jobBacklog(ctx, system, jobs))
		}
	}
	return err
}

// jobBacklog measures BullMQ on a new cluster with a tenth of jobs waiting, and with all of them.
func (r *runner) jobBacklog(ctx context.Context, system string, jobs int64) error {
	if err := bench.Fits(r.dir, bench.Workload{Size: 2 * jobBytes, Messages: jobs, Retention: time.Hour}, 3); err != nil {
		return err
	}
	c := r.cluster(ctx, system)
	if c == nil {
		return nil // the report's notes say why
	}
	defer r.stop(system)
	r.view.line(0, 1, line{Name: "growth", Title: countText(jobs) + " BullMQ jobs in " + system})
	ctx, cancel := context.WithTimeout(ctx, 4*r.loadLimit+4*phaseLimit)
	defer cancel()
	script, err := startBullMQ(ctx, c, wayRESP, "backlog.js", "backlog", strconv.Itoa(jobBytes))
	if err != nil {
		return err
	}
	q := jobQueue{runner: r, cluster: c, script: script, system: system}
	return script.close(q.measure(jobs))
}

// A jobQueue is a BullMQ queue in a running system.
type jobQueue struct {
	runner  *runner
	cluster cluster
	script  *bullMQScript
	system  string
	// added and completed count jobs. written is the most bytes that a node wrote to disk while jobs were added.
	added, completed, written int64
}

func (q *jobQueue) measure(jobs int64) error {
	for _, verb := range []string{"add", "work"} {
		if _, err := q.script.ask(verb, min(jobs, bullMQWarmupJobs)); err != nil {
			return err
		}
	}
	sample := jobs / 10
	for _, waiting := range []int64{sample, jobs} {
		step, err := q.growTo(waiting, sample)
		if err != nil {
			return fmt.Errorf("%s with %s jobs: %w", q.system, countText(waiting), err)
		}
		q.runner.results.Jobs = append(q.runner.results.Jobs, step)
	}
	return q.runner.save()
}

// growTo adds jobs until so many wait. It measures the last sample of them, and then workers that complete half as many.
func (q *jobQueue) growTo(waiting, sample int64) (step jobStep, err error) {
	step = jobStep{System: q.system, Waiting: waiting}
	before, err := largestUsage(q.cluster)
	if err != nil {
		return step, err
	}
	loaded, err := q.script.ask("add", waiting-sample-(q.added-q.completed))
	if err != nil {
		return step, err
	}
	q.added += loaded
	if step.Add, err = q.metered("add", sample, &q.added); err != nil {
		return step, err
	}
	after, err := largestUsage(q.cluster)
	if err != nil {
		return step, err
	}
	q.written += after.Written - before.Written
	step.Written, step.RSS = q.written/q.added, after.RSS
	step.Work, err = q.metered("work", sample/2, &q.completed)
	return step, err
}

// metered measures one request to the script, and adds its jobs to count.
func (q *jobQueue) metered(verb string, jobs int64, count *int64) (measurement, error) {
	pids := q.cluster.pids()
	pids[clientProcess] = q.script.Process.Pid
	m, err := q.runner.metered(pids, bench.Workload{Publishers: 1}, func(hooks bench.Hooks) (*bench.Result, error) {
		hooks.Begin()
		defer hooks.End()
		began := time.Now()
		done, err := q.script.ask(verb, jobs)
		*count += done
		return &bench.Result{Elapsed: time.Since(began), Messages: done, Publish: bench.NewHistogram()}, err
	})
	m.Contender = contender{q.system, verb}
	q.runner.view.measured(&m, m.Elapsed)
	return m, err
}

// jobBacklog appends the results of the BullMQ backlog.
func (p *page) jobBacklog() {
	var cells [][]string
	for _, j := range p.Jobs {
		cells = append(cells, []string{
			p.productOf(j.System) + ", " + countText(j.Waiting), rateText(j.Add.Rate), microsText(j.Add.ServerMicros),
			rateText(j.Work.Rate), microsText(j.Work.ServerMicros),
			countText(j.RSS>>20) + " MiB", fmt.Sprintf("%.1f KiB", float64(j.Written)/1024),
		})
	}
	if len(cells) > 0 {
		p.paragraph("## A BullMQ backlog\n\nOne run, with random job IDs and 1 KiB of random data. Tercet has `--memory 256MiB`. " +
			"It and Postgres wait for three disks, and Valkey for one.\nJobs are added with `addBulk`. CPU time is the sum over the three nodes.")
		p.table("--:", []string{
			"waiting jobs", "added/s", "CPU per job added", "completed/s", "CPU per job completed", "a node's memory", "its writes per job added",
		}, cells)
	}
}

// slowerWithBacklog lists the steps of the BullMQ backlog in which a peer is faster.
func (p *page) slowerWithBacklog() (items []string) {
	phases := []struct {
		verb string
		rate func(jobStep) float64
	}{
		{"added", func(j jobStep) float64 { return j.Add.Rate }},
		{"completed", func(j jobStep) float64 { return j.Work.Rate }},
	}
	for _, phase := range phases {
		for _, own := range p.Jobs {
			if program(own.System) != sysTercet {
				continue
			}
			best := own
			for _, peer := range p.Jobs {
				if peer.Waiting == own.Waiting && phase.rate(peer) > phase.rate(best) {
					best = peer
				}
			}
			if best.System != own.System {
				items = append(items, fmt.Sprintf("- BullMQ jobs %s, %s waiting: %.2f of %s.",
					phase.verb, countText(own.Waiting), phase.rate(own)/phase.rate(best), p.productOf(best.System)))
			}
		}
	}
	return items
}

// productOf returns the name of a system's product.
func (r *results) productOf(system string) string {
	var product string
	if s := r.system(system); s != nil {
		product, _, _ = strings.Cut(s.Version, " ")
	}
	return cmp.Or(program(product), system)
}
