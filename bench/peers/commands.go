package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
)

// tercetBench runs `tercet bench` with space-separated arguments, then further ones, and returns its output, also when it fails.
func tercetBench(ctx context.Context, o options, command string, more ...string) ([]byte, error) {
	binary, err := which(filepath.Join(o.bin, "tercet"))
	if err != nil {
		return nil, err
	}
	fmt.Fprintf(os.Stderr, "%s tercet bench %s\n", time.Now().Format(time.TimeOnly), command)
	args := append(strings.Fields("bench "+command), more...)
	if o.dir != "" {
		args = append(args, "--dir", o.dir)
	}
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) } // interrupt instead of kill, so that tercet bench stops its servers
	cmd.WaitDelay = 10 * time.Second
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("tercet bench %s: %w: %s", command, err, strings.TrimSpace(stderr.String()))
	}
	return out, err
}

// benchJSON decodes the output of `tercet bench`. A run that finds a loss returns both its report and an error.
func benchJSON[T any](ctx context.Context, o options, command string) (*T, error) {
	out, err := tercetBench(ctx, o, command, "-o", "json")
	report := new(T)
	if malformed := json.Unmarshal(out, report); malformed != nil {
		return nil, cmp.Or(err, malformed)
	}
	return report, err
}

// injectFaults runs the leader-kill and durability benchmarks, unless res already has their results. It records their errors in
// res.Notes.
func injectFaults(ctx context.Context, o options, res *results) {
	kill, durability, patience := "publish --kill leader --rate 3000 --warmup 2s --duration 9s", "durability --duration 45s --every 5s", 3*time.Minute
	if o.full {
		durability, patience = "durability --duration 5m", 20*time.Minute
	} else if o.trial() {
		kill, durability = "publish --kill leader --rate 300 --warmup 1s --duration 4s", "durability --duration 5s --every 2s --rate 300"
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	note := func(err error) {
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			res.Notes = append(res.Notes, err.Error())
		}
	}
	var err error
	if res.Kill == nil {
		res.Kill, err = benchJSON[bench.DisruptReport](ctx, o, kill)
		note(err)
	}
	if res.Durability == nil {
		res.Durability, err = benchJSON[bench.DurabilityReport](ctx, o, durability+" --faults kill,pause,power")
		note(err)
	}
	// Retry the durability test without simulated power loss, which needs root and loop devices.
	if res.Durability == nil {
		res.Durability, err = benchJSON[bench.DurabilityReport](ctx, o, durability+" --faults kill,pause")
		note(err)
	}
}

// profile writes pprof profiles of each node under load into the report's directory, and returns the functions that used the most CPU.
func profile(ctx context.Context, o options) (string, error) {
	dir := filepath.Join(o.out, "profiles")
	if err := os.RemoveAll(dir); err != nil { // remove an earlier run's profiles
		return "", err
	}
	if _, err := tercetBench(ctx, o, "publish --via leader --publishers 256", "--profile", dir); err != nil {
		return "", err
	}
	files, err := filepath.Glob(filepath.Join(dir, "*-cpu.pprof"))
	if err != nil {
		return "", err
	}
	var text string
	for _, file := range files {
		out, err := exec.CommandContext(ctx, "go", "tool", "pprof", "-top", "-nodecount=10", file).Output()
		if err != nil {
			return text, fmt.Errorf("go tool pprof %s: %w", file, err)
		}
		text += fmt.Sprintf("profiles/%s\n%s\n", filepath.Base(file), out)
	}
	return text, nil
}

// runAll runs commands of `tercet bench` and prints their reports. One that fails does not stop the others.
func runAll(ctx context.Context, o options, name string, commands []string) error {
	var text string
	var failed error
	for _, command := range commands {
		if ctx.Err() == nil {
			out, err := tercetBench(ctx, o, command)
			text, failed = text+fmt.Sprintf("```\n%s```\n\n", out), errors.Join(failed, err)
		}
	}
	return errors.Join(failed, o.print(name, text))
}

// sized returns short if the -duration flag is set, full if the -full flag is set, and otherwise normal.
func (o options) sized(short, normal, full int) int {
	if o.measure > 0 {
		return short
	} else if o.full {
		return full
	}
	return normal
}

func (o options) timed(command string) string {
	return fmt.Sprintf("%s --duration %s", command, cmp.Or(o.measure, 5*time.Second))
}

func (o options) publish() string {
	return fmt.Sprintf("%s --warmup %s ", o.timed("publish"), cmp.Or(o.warmup, time.Duration(o.sized(1, 8, 25))*time.Second))
}

func coreCommands(o options) []string {
	inside := o.publish() + "--via leader "
	return []string{
		inside + "--publishers 1", inside + "--publishers 1 --emulate-sync 1ms", inside + "--publishers 1 --emulate-sync 5ms",
		inside + "--publishers 256", inside + "--consumers 16", o.publish() + "--publishers 256", o.publish() + "--publishers 16 --batch 100",
		"publish --rate 3000 --kill leader", "publish --rate 3000 --kill term-leader",
		"publish --rate 3000 --kill follower", "publish --rate 3000 --kill pause-leader",
	}
}

func queueCommands(o options) []string {
	inside := o.publish() + "--via leader "
	fanOut, many := inside+"--publishers 16 --consumers 100 --retention 10m --groups ", o.sized(100, 10_000, 10_000)
	return []string{
		o.timed("push --concurrency 1,16,256"), "push --kill leader --duration 10s",
		fanOut + "1", fanOut + "10", fanOut + "100", inside + "--topics 1", inside + "--topics 10000",
		fmt.Sprintf("%s--publishers 16 --topics %d --consumers %[2]d --rate %d --end-to-end", inside, many, o.sized(100, 1000, 1000)),
	}
}
