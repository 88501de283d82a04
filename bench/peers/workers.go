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

// The languages in which Tercet's client is compared with job frameworks on Valkey and Postgres.
const (
	javaScript = "javascript"
	python     = "python"
	golang     = "go"
)

// pythonPackage has the Python workers and their requirements, relative to the repository's root.
const pythonPackage = "bench/peers/python"

// goJobs is built from bench/peers/gojobs.
const goJobs = "bin/tercet-gojobs"

// peerDivisor gives a peer fewer jobs, so that its turn is not much longer than Tercet's.
func peerDivisor(c cluster, language string, w bench.Workload) int64 {
	switch _, postgres := c.(*postgresCluster); {
	case w.Publishers > 0 && w.Batch == 1 && postgres && language == javaScript:
		return 50
	case w.Publishers > 0 && w.Batch == 1:
		return 10
	case language == python:
		return 8
	}
	return 3
}

// workers adds the workloads in which one process of an application sends jobs, or drains a backlog.
func (t *lineTable) workers() {
	t.set = setWorkers
	beside := func(peers ...string) []contender {
		return append([]contender{{sysTercet, wayHTTP}}, native(peers...)...)
	}
	add := func(language, title string, who []contender) {
		t.addWorker("bulk", language, title+": bulk, two callers with 500 each", who, 2, 500, t.backlog/5)
	}
	add(javaScript, besideJavaScript, beside(sysValkey, sysPostgres))
	add(golang, besideGo, beside(sysPostgres))
	t.addWorker("worker", javaScript, besideJavaScript+workerTitle, beside(sysPostgres), 0, 1, t.backlog/6)
	t.addWorker("worker", python, "Python beside Celery"+workerTitle, beside(sysValkey), 0, 1, t.backlog/32)
}

// The parts of the workloads' titles.
const (
	besideJavaScript = "JavaScript beside job frameworks"
	besideGo         = "Go beside River"
	sendTitle        = ": send, 50 callers"
	batchesCalls     = " (Tercet's client batches the calls; on Postgres each is a commit)"
	workerTitle      = ": complete, 50 handlers"
)

// frameworksText names the peers of Tercet's clients.
const frameworksText = "Tercet's clients have their defaults. In JavaScript, Valkey has BullMQ, and Postgres has Graphile Worker with its local queue, " +
	"which is not its default."

// addWorker adds a workload that sends jobs, or drains them if it has no callers.
func (t *lineTable) addWorker(name, language, title string, who []contender, callers, batch int, jobs int64) {
	t.add(name+"-"+language, title, who, func(l *line, w *bench.Workload) {
		if callers == 0 {
			consume(w, 50, 1)
		}
		l.Worker, w.Publishers, w.Batch, w.Messages = language, callers, batch, max(jobs, 1000, int64(15*batch))
	})
}

// workerCommand returns a language's program. That takes a URL, a queue, the length of a payload's text, the concurrency, and two counts:
// the warm-up and the total. It prints each count when it has handled that many messages. With a peer's URL, it first adds them.
// With a batch size as a further argument, it sends the messages instead.
func workerCommand(ctx context.Context, language string) (*exec.Cmd, error) {
	switch language {
	case golang:
		return exec.CommandContext(ctx, goJobs), nil
	case javaScript:
		return exec.CommandContext(ctx, "node", filepath.Join(bullMQPackage, "jobs.js")), bullMQMissing()
	}
	bin, err := exec.CommandContext(ctx, ".ci/venv", pythonPackage).Output()
	if err != nil {
		return nil, errors.New(notInstalled + "Python, and .ci/deps report")
	}
	return exec.CommandContext(ctx, filepath.Join(strings.TrimSpace(string(bin)), "python"), filepath.Join(pythonPackage, "drain.py")), nil
}

// runWorker sends jobs, or stores a backlog and drains it, with a process whose pid it passes to started. The first fifth is the warm-up.
func runWorker(ctx context.Context, c cluster, language string, w bench.Workload, started func(pid int), hooks bench.Hooks) (*bench.Result, error) {
	cmd, err := workerCommand(ctx, language)
	if err != nil {
		return nil, err
	}
	// A program never reports a warm-up of no messages.
	url, total, textBytes := "", max(w.Messages/peerDivisor(c, language, w), 5), w.Size-len(`{"text":""}`)
	switch c := c.(type) {
	case *tercetCluster:
		backlog := w
		total = w.Messages
		if w.Publishers > 0 {
			backlog.Messages = 0
		}
		url, err = c.publishJSON(ctx, backlog, fmt.Appendf(nil, `{"text":"%s"}`, strings.Repeat("x", textBytes)))
	case *postgresCluster:
		url, err = c.createDatabase(ctx, w.Topic)
	case respServer:
		url, _, err = c.respAddr(ctx, wayNative)
		defer removeJobs(ctx, url, w.Topic)
		url = "redis://" + url
	}
	if err != nil {
		return nil, err
	}
	var stderr bytes.Buffer
	cmd.Args = append(cmd.Args, url, w.Topic, fmt.Sprint(textBytes), fmt.Sprint(w.Publishers+w.Consumers), fmt.Sprint(total/5), fmt.Sprint(total))
	if w.Publishers > 0 {
		cmd.Args = append(cmd.Args, fmt.Sprint(w.Batch))
	}
	cmd.Env, cmd.Stderr = append(launch.Environment(), "PYTHONPATH=clients/python/src"), &stderr
	if own := c.credentials(); own.tls != nil {
		cmd.Env = append(cmd.Env, "TERCET_CA="+own.certificate.File, "TERCET_TOKEN="+own.token)
	}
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
	return &bench.Result{
		Elapsed: elapsed, Messages: after - before, Acknowledged: after - before, Publish: bench.NewHistogram(), Receive: bench.NewHistogram(),
	}, nil
}

// removeJobs removes what BullMQ has added, so that later turns do not pay for it in rewrites of Valkey's log.
func removeJobs(ctx context.Context, addr, queue string) {
	const script = `for _, key in ipairs(redis.call("KEYS", ARGV[1])) do redis.call("UNLINK", key) end return 0`
	_, _ = redisCommand(ctx, addr, "EVAL", script, "0", "bull:"+queue+":*") // a dead server also fails the clean-up that follows
}

// publishJSON stores w.Messages copies of a body at the leader, and returns its URL.
func (c *tercetCluster) publishJSON(ctx context.Context, w bench.Workload, body []byte) (string, error) {
	leader, err := c.leader(ctx)
	if err != nil {
		return "", err
	}
	url, frame := c.access.url(c.http[leader]), wire.AppendFrame(nil, []byte("Content-Type: application/json\n"), body)
	client := c.access.client(launch.Patient)
	for left := int(w.Messages); left > 0; left -= 100 {
		batch := bytes.NewReader(bytes.Repeat(frame, min(left, 100)))
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, url+"/api/v3/topic/"+w.Topic+"/batch", batch)
		if err != nil {
			return "", err
		}
		req.Header.Set("Content-Type", wire.MediaBatch)
		if client.Token != "" {
			req.Header.Set("Authorization", "Bearer "+client.Token)
		}
		res, err := client.HTTP.Do(req)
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
