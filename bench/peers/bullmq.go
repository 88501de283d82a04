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
// counts as a message. With jobs waiting, the turns share one queue.
func runBullMQ(ctx context.Context, c cluster, w bench.Workload, waiting int64, way string, started func(pid int), hooks bench.Hooks) (*bench.Result, error) {
	if waiting > 0 {
		w.Topic = "waiting"
	}
	script, err := startBullMQ(ctx, c, way, "bench.js", w.Topic, strconv.Itoa(w.Publishers), strconv.Itoa(w.Size), fmt.Sprint(waiting))
	if err != nil {
		return nil, err
	}
	started(script.Process.Pid)
	res, err := countJobs(script, w, hooks)
	return res, script.close(err)
}

// A bullMQScript is a running load generator, which answers each line of input with a number of jobs.
type bullMQScript struct {
	*exec.Cmd
	in     io.WriteCloser
	out    *bufio.Reader
	stderr bytes.Buffer
}

// startBullMQ starts a script of bullMQPackage, with the cluster's URL as its first argument.
func startBullMQ(ctx context.Context, c cluster, way, file string, args ...string) (*bullMQScript, error) {
	if err := bullMQMissing(); err != nil {
		return nil, err
	}
	url, err := bullMQURL(ctx, c, way)
	if err != nil {
		return nil, err
	}
	args = append([]string{filepath.Join(bullMQPackage, file), url}, args...)
	s := &bullMQScript{Cmd: exec.CommandContext(ctx, "node", args...)}
	s.Stderr = &s.stderr
	if s.in, err = s.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := s.StdoutPipe()
	if err != nil {
		return nil, err
	}
	s.out = bufio.NewReader(out)
	return s, s.Start()
}

func bullMQURL(ctx context.Context, c cluster, way string) (string, error) {
	if c, ok := c.(*postgresCluster); ok {
		return fmt.Sprint(c.url(), "?max=", postgresPool), nil
	}
	addr, _, err := c.(respServer).respAddr(ctx, way)
	return "redis://" + addr, err
}

func (s *bullMQScript) ask(words ...any) (jobs int64, err error) {
	if _, err = fmt.Fprintln(s.in, words...); err == nil {
		_, err = fmt.Fscanln(s.out, &jobs)
	}
	return jobs, err
}

// close waits for the script to end. It adds the script's error output to err, or to its own error.
func (s *bullMQScript) close(err error) error {
	if err := errors.Join(err, s.in.Close(), s.Wait()); err != nil {
		return fmt.Errorf("BullMQ: %w: %s", err, s.stderr.String())
	}
	return nil
}

// countJobs counts the jobs that bench.js completes in the measured period of w.
func countJobs(script *bullMQScript, w bench.Workload, hooks bench.Hooks) (*bench.Result, error) {
	before, err := script.ask(cmp.Or(w.Messages, bullMQWarmupJobs))
	if err != nil {
		return nil, err
	}
	began := time.Now()
	hooks.Begin()
	time.Sleep(w.Duration)
	after, err := script.ask(before + w.Messages)
	elapsed := time.Since(began)
	hooks.End()
	return &bench.Result{Elapsed: elapsed, Messages: after - before, Publish: bench.NewHistogram()}, err
}
