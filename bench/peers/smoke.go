package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

// smokeExtras names the workloads that a smoke run executes of the optional ones and of those on volumes.
var smokeExtras = []string{"fanout-3", "window", "push", "durability-1", "volume-roundtrip"}

// smoke runs the `peers smoke` command, a short run that checks that the benchmarks work.
func smoke(ctx context.Context, o options) error {
	out, err := os.MkdirTemp("", "tercet-smoke-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(out)
	lines, err := o.chosen(smokeShape, append(reportSets, setExtra)...)
	if err != nil {
		return err
	}
	if o.lines == "" {
		lines = slices.DeleteFunc(lines, func(l line) bool {
			return (l.Set == setExtra || l.Set == setVolumes) && !slices.Contains(smokeExtras, l.Name)
		})
	}
	noBullMQ := bullMQMissing()
	if noBullMQ != nil {
		lines = slices.DeleteFunc(lines, func(l line) bool { return l.BullMQ })
	}
	if _, err := workerCommand(ctx, javaScript); err != nil {
		fmt.Println("the JavaScript clients are left out:", err)
		lines = slices.DeleteFunc(lines, func(l line) bool { return l.Worker == javaScript })
	}
	_, noCelery := workerCommand(ctx, python)
	if noCelery != nil {
		lines = slices.DeleteFunc(lines, func(l line) bool { return l.Worker == python })
	}
	o.budget = cmp.Or(o.budget, time.Hour)
	r, ctx, cancel := newRunner(ctx, o)
	defer cancel()
	r.smoke = true
	if err := r.run(ctx, lines); err != nil {
		return err
	}
	if o.lines == "" {
		if err := r.growth(ctx, o, smokeShape); err != nil {
			return err
		}
	}
	res := r.results
	if err := errors.Join(check(res), write(res, out), render(res, out, false)); err != nil {
		return err
	}
	if err := smokeFaults(ctx, o); err != nil {
		return err
	}
	if noBullMQ != nil {
		res.Systems = append(res.Systems, systemResult{Name: "BullMQ", Skipped: noBullMQ.Error()})
	}
	if noCelery != nil {
		res.Systems = append(res.Systems, systemResult{Name: "Celery", Skipped: noCelery.Error()})
	}
	fmt.Println(res.outcome(time.Since(res.At)))
	return nil
}

// outcome returns the summary that a smoke test prints last. It names any system that was skipped.
func (r *results) outcome(took time.Duration) string {
	var left []string
	for _, s := range r.Systems {
		if s.Skipped != "" {
			left = append(left, s.Name+" ("+s.Skipped+")")
		}
	}
	done := fmt.Sprintf("%d lines, kills and pauses in %s", len(r.Lines), took.Round(time.Second))
	if len(left) > 0 {
		return fmt.Sprintf("%s; not every driver was tried: %s", done, strings.Join(left, ", "))
	}
	return "every driver works: " + done
}

// smokeFaults kills and pauses servers under load, and checks that no message is lost.
func smokeFaults(ctx context.Context, o options) error {
	const load = " --publishers 6 --rate 300"
	kill, err := benchJSON[bench.DisruptReport](ctx, o, "publish --kill leader --duration 6s"+load)
	if err != nil {
		return err
	}
	// The leader is killed 2 s into a 6 s run, which leaves its successor 4 s to push a message. If that fails, as on an overloaded
	// machine, retry with a run that leaves it a minute.
	if _, err := tercetBench(ctx, o, "push --kill leader --duration 6s"); err != nil {
		if _, err = tercetBench(ctx, o, "push --kill leader --duration 90s"); err != nil {
			return err
		}
	}
	// With seed 228, the first faults are a kill of two servers and a pause.
	proof, err := benchJSON[bench.DurabilityReport](ctx, o, "durability --faults kill,pause --duration 10s --every 2s --seed 228"+load)
	if err != nil {
		return err
	}
	return errors.Join(checkKill(kill), checkDurability(proof))
}

// checkKill returns an error unless a server was killed under load, nothing was lost and the replicas are equal.
func checkKill(r *bench.DisruptReport) error {
	if r.Victim == "" || r.DisruptedAt <= 0 || r.Balance.Acknowledged == 0 || r.Balance.Lost > 0 || !r.Equal {
		return fmt.Errorf("publish --kill: victim %q after %s, %+v, replicas equal: %t", r.Victim, r.DisruptedAt, r.Balance, r.Equal)
	}
	return nil
}

// checkDurability returns an error if messages were lost or replicas differ, or if the run had no kill, no messages or fewer than three
// zones.
func checkDurability(r *bench.DurabilityReport) error {
	killed := slices.ContainsFunc(r.Faults, func(f bench.FaultDone) bool { return f.Kind == bench.FaultKill })
	if !killed || r.Balance.Acknowledged == 0 || len(r.Zones) != 3 || r.Lost() > 0 || !r.Equal {
		return fmt.Errorf("durability: faults %v, %+v, zones %+v, replicas equal: %t", r.Faults, r.Balance, r.Zones, r.Equal)
	}
	return nil
}

// packaged lists the systems installed from OS packages, which may be unavailable. The others are built with this program.
var packaged = []string{sysValkey, sysKvrocks, sysPostgres, sysRabbit}

// check returns an error for each required system that was skipped, and each system and client type without a result.
func check(res *results) error {
	var problems []error
	for _, s := range res.Systems {
		optional := (slices.Contains(packaged, program(s.Name)) || strings.HasSuffix(s.Name, onVolume)) &&
			strings.HasPrefix(s.Skipped, notInstalled)
		if s.Skipped != "" && !optional {
			problems = append(problems, fmt.Errorf("%s: %s", s.Name, s.Skipped))
		}
	}
	for _, l := range res.Lines {
		for _, c := range l.Contenders {
			if res.system(c.System).Skipped == "" && l.spread(c, rate).n == 0 {
				problems = append(problems, fmt.Errorf("%s, %s: no result", l.Name, c))
			}
		}
	}
	return errors.Join(problems...)
}
