package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/sys/launch"
)

const (
	soakSamples = 90
	// soakSettles is how long a soak test runs before disk use should level off: the longest retention that most of its messages have, plus
	// the time to reclaim their space.
	soakSettles = 7 * time.Minute
)

// gauge is a resource measurement, such as memory use, that must stop growing during a soak test.
type gauge struct {
	name, unit string
	// share and slack are the tolerances for growth. The gauge is growing if its median in the last third of the run exceeds the
	// middle third's median * (1 + share) + slack.
	share, slack float64
	read         func() (float64, error)
	samples      []float64
}

// thirds splits the samples into the first, middle and last third of the run, and returns the median of each.
func (g *gauge) thirds() (medians [3]float64) {
	for i, n := 0, len(g.samples); i < 3; i++ {
		medians[i] = spreadOf(g.samples[i*n/3 : (i+1)*n/3]).median
	}
	return medians
}

func (g *gauge) grows() bool {
	m := g.thirds()
	return m[2] > m[1]*(1+g.share)+g.slack
}

// soak runs the `peers soak` command, a long mixed load that checks that resource use stops growing.
func soak(ctx context.Context, o options) error {
	duration := cmp.Or(o.measure, 30*time.Minute)
	dir, err := os.MkdirTemp(o.dir, "tercet-soak-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	h := newHost()
	defer h.close()
	startup, cancel := context.WithTimeout(ctx, startPatience)
	defer cancel()
	started, err := allSystems(o.bin)[0].start(startup, h, dir)
	if err != nil {
		return err
	}
	c := started.(*tercetCluster)

	load := newSoakLoad(c)
	if err := load.calibrate(ctx, min(duration/6, 15*time.Second)); err != nil {
		return fmt.Errorf("calibration: %w", err)
	}
	gauges := soakGauges(ctx, c, dir, load)
	meter, err := bench.StartMeter(c.pids())
	if err != nil {
		return err
	}
	var results []*bench.Result
	running, stop := context.WithCancel(ctx)
	defer stop()
	group, running := errgroup.WithContext(running)
	group.Go(func() (err error) {
		defer stop()
		results, err = load.run(running, "soak", duration)
		return err
	})
	group.Go(func() error { return sampleGauges(running, gauges, max(time.Second, duration/soakSamples)) })
	if err := group.Wait(); err != nil {
		return err
	}
	cpu, err := meter.Stop()
	if err != nil {
		return err
	}
	fmt.Printf("%s, %s at half load, %s. Other programs used %.2f CPUs.\n\n%s\n", c.version(), duration, machineText(bench.ThisMachine(dir)), cpu.LostCores(), load.table(results))
	table, growing := gaugeTable(gauges)
	fmt.Print(table)
	if duration < 3*soakSettles {
		fmt.Printf("\nStored data grows for the first %s, so a run shorter than %s is inconclusive.\n", soakSettles, 3*soakSettles)
	} else if len(growing) > 0 {
		return errors.New("still growing: " + strings.Join(growing, ", "))
	}
	return nil
}

// liveHeap has the node at a bench endpoint collect garbage, and returns the bytes that remain.
func liveHeap(ctx context.Context, endpoint string) (size float64, _ error) {
	profile, err := launch.Patient.Get(context.WithoutCancel(ctx), "http://"+endpoint+"/debug/pprof/heap?gc=1&debug=1")
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(profile), "\n# HeapAlloc = ")
	_, err = fmt.Sscan(rest, &size)
	return size, err
}

func soakGauges(ctx context.Context, c *tercetCluster, dir string, load *soakLoad) []*gauge {
	const mib = 1 << 20
	var all []*gauge
	for i, p := range c.processes {
		all = append(all, &gauge{name: p.name + " memory", unit: "MiB", share: 0.1, slack: 8, read: func() (float64, error) {
			u, err := bench.ReadProcess(p.PID)
			if err != nil {
				return 0, fmt.Errorf("%w; its log ends with: %s", err, launch.Tail(p.Log, 10))
			}
			return float64(u.RSS) / mib, nil
		}}, &gauge{name: p.name + " live heap", unit: "MiB", share: 0.1, slack: 8, read: func() (float64, error) {
			size, err := liveHeap(ctx, c.endpoints[i])
			return size / mib, err
		}}, &gauge{name: p.name + " disk", unit: "MiB", share: 0.1, slack: 64, read: func() (float64, error) {
			n, err := bench.DiskUsage(filepath.Join(dir, p.name))
			return float64(n) / mib, err
		}}, &gauge{name: p.name + " files", unit: "descriptors", share: 0.1, slack: 4, read: func() (float64, error) {
			open, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.PID))
			return float64(len(open)), err
		}})
	}
	return append(all, &gauge{name: "publish p99", unit: "ms", share: 0.25, slack: 1, read: func() (float64, error) {
		return millis(load.latency.Swap(bench.NewHistogram()).Quantile(99).Microseconds()), nil
	}})
}

// sampleGauges reads the gauges until ctx ends, and prints the samples as CSV to standard error.
func sampleGauges(ctx context.Context, gauges []*gauge, every time.Duration) error {
	row := "seconds"
	for _, g := range gauges {
		row += "," + g.name
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	for began := time.Now(); ; {
		fmt.Fprintln(os.Stderr, row)
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		row = fmt.Sprintf("%.0f", time.Since(began).Seconds())
		for _, g := range gauges {
			v, err := g.read()
			if err != nil {
				return fmt.Errorf("%s: %w", g.name, err)
			}
			g.samples = append(g.samples, v)
			row += fmt.Sprintf(",%.1f", v)
		}
	}
}

func gaugeTable(gauges []*gauge) (table string, growing []string) {
	table = "| median of | first third | middle third | last third | peak | result |\n|---|--:|--:|--:|--:|---|\n"
	for _, g := range gauges {
		result := "levels off"
		if g.grows() {
			result, growing = "**grows**", append(growing, g.name)
		}
		m := g.thirds()
		table += fmt.Sprintf("| %s, %s | %.1f | %.1f | %.1f | %.1f | %s |\n", g.name, g.unit, m[0], m[1], m[2], spreadOf(g.samples).max, result)
	}
	return table, growing
}
