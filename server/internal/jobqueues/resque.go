package jobqueues

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/input/glob"
	"tercet.dev/tercet/server/wire"
)

// Resque's root is its namespace. Each queue is a list of jobs in JSON. The queues share the list of failed jobs.
var resque = framework{name: "resque", defaults: []string{"resque:"}, read: readResque, sources: resqueSources,
	rootOfKey: func(key string, kind proto.KeyType) (string, bool) {
		root, ok := namespaceOf(key, "queues")
		return root, ok && kind == proto.KeySet
	},
	rootOfQueue: func(name string) (string, bool) { return namespaceBefore(name, "queue:") },
}

type resqueJob struct {
	Class string
	Args  json.RawMessage
	// JID is set in Sidekiq's jobs, which have the other fields too.
	JID string
}

func (j *resqueJob) valid() bool { return j.Class != "" && j.Args != nil && j.JID == "" }

// A resqueRun is a running or failed job.
type resqueRun struct {
	Queue, Exception, Error string
	Payload                 resqueJob
	Backtrace               json.RawMessage
	RunAt                   string `json:"run_at"`
	FailedAt                string `json:"failed_at"`
}

func parseResqueRun(text []byte) (run resqueRun, ok bool) {
	ok = json.Unmarshal(text, &run) == nil && run.Payload.valid()
	return run, ok
}

// failedAt is zero if the time has the name of another zone than UTC, which does not tell its offset.
func (run *resqueRun) failedAt() time.Time { return parseTime("2006/01/02 15:04:05 UTC", run.FailedAt) }

func readResque(k *keys, root string) (queues []queue) {
	names, _ := k.members(root + "queues")
	if len(names) == 0 {
		return nil
	}
	workers := readResqueWorkers(k, root)
	failed, recent := byQueue{}, byQueue{}
	complete := k.eachInList(root+"failed", func(element []byte) bool {
		run, ok := parseResqueRun(element)
		if ok {
			failed[run.Queue]++
		}
		if run.failedAt().After(k.recently()) {
			recent[run.Queue]++
		}
		return ok
	})
	recognised := workers.started || len(workers.running)+len(failed) > 0
	if !complete {
		failed = nil
	}
	pause, _ := k.text("get", root+"pause-all-workers")
	scheduled := k.is("exists", root+"delayed_queue_schedule") // by the plugin resque-scheduler

	for _, name := range names {
		key := root + "queue:" + name
		q := queue{name: key, paused: strings.EqualFold(strings.TrimSpace(pause), "true"),
			waiting: k.count("llen", key), running: workers.running.of(name),
			failed: sum(failed.of(name), k.count("llen", root+name+"_failed"))}
		q.failedRecently = recent[name]
		if q.needsWorker() && workers.running != nil && !workers.serve(name) {
			q.obstacle = wire.NoWorker
		}
		if !scheduled {
			q.delayed = new(int64(0))
		}
		q.noteList(k, key, q.waiting, left, func(element string) job {
			var j resqueJob
			if json.Unmarshal([]byte(element), &j) != nil || !j.valid() {
				return job{}
			}
			recognised = true
			// Jobs have no ID, so an equal one is known to be the same only while no worker has moved on.
			return undatedJob(fmt.Sprint(key, element, workers.progress(name)))
		})
		queues = append(queues, q)
	}
	if !recognised {
		return nil
	}
	return queues
}

type resqueWorkers struct {
	running byQueue
	// started is set if a worker has recorded its start.
	started bool
	// processed counts the jobs that the workers have finished, by each name or glob of a queue that they serve.
	processed map[string]float64
}

func readResqueWorkers(k *keys, root string) resqueWorkers {
	w := resqueWorkers{running: byQueue{}, processed: map[string]float64{}}
	ids, ok := k.members(root + "workers")
	for _, id := range ids {
		w.started = w.started || k.is("exists", root+"worker:"+id+":started")
		work, _ := k.text("get", root+"worker:"+id)
		if run, ok := parseResqueRun([]byte(work)); ok {
			w.running[run.Queue]++
		}
		if parts := strings.SplitN(id, ":", 3); len(parts) == 3 { // host, process and queues
			n, _ := k.text("get", root+"stat:processed:"+id)
			for pattern := range strings.SplitSeq(parts[2], ",") {
				w.processed[pattern] += number(n)
			}
		}
	}
	if !ok {
		w.running = nil
	}
	return w
}

func (w *resqueWorkers) serve(queue string) bool {
	for pattern := range w.processed {
		if glob.Match(pattern, queue) {
			return true
		}
	}
	return false
}

// progress returns a number that changes whenever a worker of the queue finishes a job.
func (w *resqueWorkers) progress(queue string) (total float64) {
	for pattern, processed := range w.processed {
		if glob.Match(pattern, queue) {
			total += processed
		}
	}
	return total
}
