package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"tercet.dev/tercet/bench"
	"tercet.dev/tercet/internal/sys/launch"
	"tercet.dev/tercet/server/wire"
)

// The languages in which the worker of `tercet init` is compared with the usual job framework on Valkey.
const (
	javaScript = "javascript"
	python     = "python"
)

// pythonPackage has the Python workers and their requirements, relative to the repository's root.
const pythonPackage = "bench/peers/python"

// peerBacklogDivisor shortens a peer's backlog, so that its turn is not much longer than Tercet's.
var peerBacklogDivisor = map[string]int64{javaScript: 4, python: 8}

// workers adds the workloads in which one process with 50 handlers drains a backlog.
func (t *lineTable) workers() {
	t.set = setWorkers
	add := func(language, title string, backlog int64) {
		t.add("worker-"+language, title, []contender{{sysTercet, wayHTTP}, {sysValkey, wayNative}}, func(l *line, w *bench.Workload) {
			consume(w, 50, 1)
			l.Worker, w.Publishers, w.Messages = language, 0, max(backlog, 1000)
		})
	}
	add(javaScript, "JavaScript worker beside BullMQ, 50 handlers", t.backlog/8)
	add(python, "Python worker beside Celery, 50 handlers", t.backlog/32)
}

// workerCommand returns a language's script. That takes a URL, a queue, the length of a payload's text, the concurrency, and two counts:
// the warm-up and the total. It prints each count when it has handled that many messages. With a Valkey URL, it first adds them.
func workerCommand(ctx context.Context, language string) (*exec.Cmd, error) {
	if language == javaScript {
		return exec.CommandContext(ctx, "node", filepath.Join(bullMQPackage, "drain.js")), bullMQMissing()
	}
	bin, err := exec.CommandContext(ctx, ".ci/venv", pythonPackage).Output()
	if err != nil {
		return nil, errors.New(notInstalled + "Python, and .ci/deps report")
	}
	return exec.CommandContext(ctx, filepath.Join(strings.TrimSpace(string(bin)), "python"), filepath.Join(pythonPackage, "drain.py")), nil
}

// runWorker stores a backlog and drains it with a process whose pid it passes to started. The first fifth is the warm-up.
func runWorker(ctx context.Context, c cluster, language string, w bench.Workload, started func(pid int), hooks bench.Hooks) (*bench.Result, error) {
	cmd, err := workerCommand(ctx, language)
	if err != nil {
		return nil, err
	}
	url, total, textBytes := "", w.Messages, w.Size-len(`{"text":""}`)
	if own, ok := c.(*tercetCluster); ok {
		url, err = own.publishJSON(ctx, w, fmt.Appendf(nil, `{"text":"%s"}`, strings.Repeat("x", textBytes)))
	} else {
		url, _, err = c.(respServer).respAddr(ctx, wayNative)
		url, total = "redis://"+url, total/peerBacklogDivisor[language]
	}
	if err != nil {
		return nil, err
	}
	var stderr bytes.Buffer
	cmd.Args = append(cmd.Args, url, w.Topic, fmt.Sprint(textBytes), fmt.Sprint(w.Consumers), fmt.Sprint(total/5), fmt.Sprint(total))
	cmd.Env, cmd.Stderr = append(launch.Environment(), "PYTHONPATH=clients/python/src"), &stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, err
	}
	started(cmd.Process.Pid)

	var before, after int64
	_, warmupErr := fmt.Fscanln(out, &before)
	began := time.Now()
	hooks.Begin()
	_, err = fmt.Fscanln(out, &after)
	elapsed := time.Since(began)
	hooks.End()
	_, _ = cmd.Process.Kill(), cmd.Wait() // a worker does not end by itself
	if err := cmp.Or(warmupErr, err); err != nil {
		return nil, fmt.Errorf("the %s worker: %w: %s", language, err, &stderr)
	}
	return &bench.Result{Elapsed: elapsed, Acknowledged: after - before, Receive: bench.NewHistogram()}, nil
}

// publishJSON stores w.Messages copies of a body at the leader, and returns its URL.
func (c *tercetCluster) publishJSON(ctx context.Context, w bench.Workload, body []byte) (string, error) {
	leader, err := c.leader(ctx)
	if err != nil {
		return "", err
	}
	url, frame := "http://"+c.http[leader], wire.AppendFrame(nil, []byte("Content-Type: application/json\n"), body)
	for left := int(w.Messages); left > 0; left -= 100 {
		res, err := http.Post(url+"/api/v3/topic/"+w.Topic+"/batch", wire.MediaBatch, bytes.NewReader(bytes.Repeat(frame, min(left, 100))))
		if err != nil {
			return "", err
		}
		res.Body.Close()
		if res.StatusCode != http.StatusOK {
			return "", fmt.Errorf("publishing the backlog: %s", res.Status)
		}
	}
	return url, nil
}

// workersAlone measures the workers and prints their rows. With -again it adds or replaces them in the report instead.
func workersAlone(ctx context.Context, o options) error {
	return measurePart(ctx, o, setWorkers, (*results).resumeWorkers, nil)
}
