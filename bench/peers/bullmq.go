package main

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"time"

	"tercet.dev/tercet/bench"
)

const (
	// bullMQPackage is the Node.js package with BullMQ and the load generator, relative to the repository's root.
	bullMQPackage = "test/frameworks/bullmq"
	// bullMQWarmupJobs is the number of jobs that load BullMQ's Lua scripts and warm up the JIT compiler.
	bullMQWarmupJobs = 1000
)

// bullMQMissing returns an error unless Node.js and BullMQ are installed.
func bullMQMissing() error {
	_, noNode := which("node")
	_, noPackage := os.Stat(filepath.Join(bullMQPackage, "node_modules", "bullmq"))
	if noNode != nil || noPackage != nil {
		return errors.New(notInstalled + "Node.js, and .ci/deps report")
	}
	return nil
}

// runBullMQ adds and completes BullMQ jobs in the queue w.Topic, from a Node.js process whose pid it passes to started. Each completed job
// counts as a message.
func runBullMQ(ctx context.Context, c cluster, w bench.Workload, way string, started func(pid int), hooks bench.Hooks) (*bench.Result, error) {
	if err := bullMQMissing(); err != nil {
		return nil, err
	}
	addr, _, err := c.(respServer).respAddr(ctx, way)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, "node", filepath.Join(bullMQPackage, "bench.js"), "redis://"+addr, w.Topic, strconv.Itoa(w.Publishers), strconv.Itoa(w.Size))
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	started(cmd.Process.Pid)
	res, err := countJobs(in, bufio.NewReader(out), w, hooks)
	if err := errors.Join(err, in.Close(), cmd.Wait()); err != nil {
		return nil, fmt.Errorf("BullMQ: %w: %s", err, stderr.String())
	}
	return res, nil
}

// countJobs counts the jobs that bench.js completes in the measured period of w.
func countJobs(in io.Writer, out io.Reader, w bench.Workload, hooks bench.Hooks) (*bench.Result, error) {
	completed := func(atLeast int64) (n int64, err error) {
		if _, err = fmt.Fprintln(in, atLeast); err == nil {
			_, err = fmt.Fscanln(out, &n)
		}
		return n, err
	}
	before, err := completed(cmp.Or(w.Messages, bullMQWarmupJobs))
	if err != nil {
		return nil, err
	}
	began := time.Now()
	hooks.Begin()
	time.Sleep(w.Duration)
	after, err := completed(before + w.Messages)
	elapsed := time.Since(began)
	hooks.End()
	return &bench.Result{Elapsed: elapsed, Messages: after - before, Publish: bench.NewHistogram()}, err
}
