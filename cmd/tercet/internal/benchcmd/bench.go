// Package benchcmd holds `tercet bench`.
package benchcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/cmd/tercet/internal/benchcmd/target"
	"tercet.dev/tercet/cmd/tercet/internal/cli"
)

type app struct{ *cli.App }

// Command returns `tercet bench`.
func Command(shared *cli.App) *cobra.Command {
	a := &app{shared}
	cmd := &cobra.Command{
		Use:     "bench",
		Short:   "Measure a cluster and the disk under it",
		GroupID: cli.GroupDiagnose,
		Long: `Measures a cluster and its disk. Start with 'summary'. The other results include a disk probe from the
same minute and the CPU time that other processes used. docs/benchmarks.md explains the figures.`,
		Example: cli.Examples(`
			tercet bench summary
			tercet bench publish --kill leader
			tercet bench disk`),
	}
	cmd.AddCommand(a.benchSummaryCommand(), a.benchPublishCommand(), a.benchDiskCommand(), a.benchDurabilityCommand(),
		a.benchPushCommand())
	return cmd
}

// ended prefers the reason for which a context ended to the error that this led to.
func ended(ctx context.Context, err error) error {
	if err != nil && errors.Is(context.Cause(ctx), cli.ErrInterrupted) {
		return cli.ErrInterrupted
	}
	return err
}

// progress shows a line on a terminal that the next one overwrites, and nothing elsewhere.
func (a *app) progress() func(published, acknowledged int64) {
	if !cli.IsTerminal(a.Err) {
		return nil
	}
	var last int64
	return func(published, acknowledged int64) {
		now := published + acknowledged
		fmt.Fprintf(a.Err, "\r\x1b[K%s published, %s acknowledged (%s a second)\r", bench.FormatCount(float64(published)),
			bench.FormatCount(float64(acknowledged)), bench.FormatCount(float64(now-last)))
		last = now
	}
}

// commandLine is what was typed, for reports, without its secrets.
func commandLine() string {
	args := target.RedactArguments(os.Args)
	if len(args) > 0 {
		args[0] = filepath.Base(args[0])
	}
	return strings.Join(args, " ")
}

type workloadFlags struct {
	bench.Workload
	size  cli.ByteSize
	sizes []string
}

func (o *workloadFlags) registerShape(cmd *cobra.Command, publishers, size, batch int) {
	o.size = cli.ByteSize(size)
	f := cmd.Flags()
	f.IntVar(&o.Publishers, "publishers", publishers, "publishers, each with one request in flight")
	f.Var(&o.size, "size", "size of a message's body")
	f.IntVar(&o.Batch, "batch", batch, "messages in a request, up to 100")
}

func (o *workloadFlags) workload() (bench.Workload, error) {
	w := o.Workload
	w.Size = int(o.size)
	for _, text := range o.sizes {
		var size cli.ByteSize
		if err := size.Set(text); err != nil {
			return w, cli.Usage(fmt.Errorf("--mixed-sizes %w", err))
		}
		w.Sizes = append(w.Sizes, int(size))
	}
	if err := w.Validate(); err != nil {
		return w, cli.Usage(err)
	}
	return w, nil
}

type diskFlags struct {
	dir      string
	sizes    []string
	duration time.Duration
	delay    time.Duration
}

func (a *app) benchDiskCommand() *cobra.Command {
	var o diskFlags
	cmd := &cobra.Command{
		Use:   "disk",
		Short: "Measure the latency of synced writes to a disk",
		Long: `Reports the latency of synced writes by size, with O_DIRECT|O_DSYNC and with fdatasync, overwriting and
appending, from one stream and from three.

A node's log overwrites preallocated blocks, with direct I/O where the file system allows it. A disk that
syncs 4 KiB in much less than its seek or flash program time has a write cache; this test cannot tell
whether that cache survives a power failure. Below the table is what the kernel reports: the disk, its
cache mode (write back or write through), and whether it supports FUA.`,
		Example: cli.Examples(`
			tercet bench disk
			tercet bench disk --dir /var/lib/tercet --duration 5s
			tercet bench disk --size 4KiB,64KiB -o json`),
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.benchDisk(cmd.Context(), o) },
	}
	f := cmd.Flags()
	f.StringVar(&o.dir, "dir", "", "`directory` on the disk to measure "+dirDefault)
	f.StringSliceVar(&o.sizes, "size", []string{"4KiB", "64KiB", "256KiB", "1MiB"}, "sizes of a write")
	f.DurationVar(&o.duration, "duration", time.Second, "how long each line is measured")
	f.DurationVar(&o.delay, "emulate-sync", 0, "make every sync take this much longer")
	return cmd
}

func (a *app) benchDisk(ctx context.Context, o diskFlags) error {
	var sizes []int64
	for _, text := range o.sizes {
		var size cli.ByteSize
		if err := size.Set(text); err != nil {
			return cli.Usage(fmt.Errorf("--size %w", err))
		}
		if size < 1 || size > 64<<20 {
			return cli.Usage(fmt.Errorf("--size %s: want 1 byte to 64 MiB", text))
		}
		sizes = append(sizes, int64(size))
	}
	o.dir = dataDirectory(o.dir)
	ctx, cancel := a.Interruptible(ctx)
	defer cancel()
	modes := []bool{false}
	if bench.DirectWorks(o.dir) {
		modes = []bool{true, false}
	}
	var results []bench.ProbeResult
	for _, size := range sizes {
		for _, direct := range modes {
			for _, prefilled := range []bool{true, false} {
				for _, streams := range []int{1, 3} {
					r, err := bench.Probe(ctx, bench.ProbeOptions{
						Dir: o.dir, Direct: direct, Prefilled: prefilled, Size: size, Streams: streams,
						Duration: o.duration, Delay: o.delay,
					})
					if err != nil {
						return ended(ctx, err)
					}
					results = append(results, r)
				}
			}
		}
	}
	report := struct {
		Command string              `json:"command"`
		Dir     string              `json:"dir"`
		Machine bench.Machine       `json:"machine"`
		Probes  []bench.ProbeResult `json:"probes"`
	}{commandLine(), o.dir, bench.ThisMachine(o.dir), results}
	return a.Print(report, func(w io.Writer) error {
		err := errors.Join(bench.ProbeTable(w, results), bench.DiskText(w, report.Machine.Disks, bench.QuickestSync(results)))
		where := fmt.Sprintf("%s is on %s.", o.dir, cmp.Or(report.Machine.Filesystem, "a file system of an unknown type"))
		if bench.InMemory(o.dir) {
			where = fmt.Sprintf("WARNING: %s is in memory (%s), so this has measured no disk.", o.dir, report.Machine.Filesystem)
		}
		_, failed := fmt.Fprintf(w, "\n%s\n", where)
		return errors.Join(err, failed)
	})
}
