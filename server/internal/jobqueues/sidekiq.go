package jobqueues

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire"
)

// Sidekiq's root is its namespace. Each queue is a list of jobs in JSON. The queues share the sets of scheduled, retried and dead jobs.
var sidekiq = framework{name: "sidekiq", defaults: []string{""}, read: readSidekiq, sources: sidekiqSources, retrier: sidekiqRetrier,
	rootOfKey: func(key string, kind proto.KeyType) (string, bool) {
		if kind == proto.KeySortedSet { // a job that is only scheduled does not register its queue
			return namespaceOf(key, "schedule")
		}
		root, ok := namespaceOf(key, "queues")
		return root, ok && kind == proto.KeySet
	},
	rootOfQueue: func(name string) (string, bool) { return namespaceBefore(name, "queue:") },
}

type sidekiqJob struct {
	JID        string  `json:"jid"`
	Queue      string  `json:"queue"`
	EnqueuedAt float64 `json:"enqueued_at"`
	// FailedAt is the time of the first failure, and RetriedAt that of the last, if there were several.
	FailedAt  float64 `json:"failed_at"`
	RetriedAt float64 `json:"retried_at"`
}

func (j *sidekiqJob) failedAt() time.Time { return sidekiqTime(cmp.Or(j.RetriedAt, j.FailedAt)) }

// parseSidekiqJob needs a job ID, which tells Sidekiq from Resque.
func parseSidekiqJob(text []byte) (j sidekiqJob, ok bool) {
	ok = json.Unmarshal(text, &j) == nil && j.JID != "" && j.Queue != ""
	return j, ok
}

// sidekiqTime converts a time of Sidekiq 8, which counts in milliseconds, or of an earlier version, which counts in seconds.
func sidekiqTime(n float64) time.Time {
	return cmp.Or(unixTime(n, time.Millisecond), unixTime(n, time.Second))
}

func readSidekiq(k *keys, root string) (queues []queue) {
	running, hasProcess := readSidekiqWork(k, root)
	delayed, _ := readSidekiqSets(k, root+"schedule", root+"retry")
	failed, failedRecently := readSidekiqSets(k, root+"dead")
	processes, knowsProcesses := readSidekiqProcesses(k, root)
	recognised := hasProcess || len(delayed)+len(failed) > 0

	// A set that is too large to be divided among the queues is shown as a queue of its own.
	undivided := func(key string) count {
		if first := k.texts("zrange", key, "0", "0"); len(first) == 1 {
			if _, ok := parseSidekiqJob([]byte(first[0])); ok {
				recognised = true
				return k.count("zcard", key)
			}
		}
		return nil
	}
	none := new(int64(0))
	var names []string
	var overdue [2]map[string]overdueJobs
	for i, set := range []delayedSet{{root + "schedule", 1}, {root + "retry", 1}} {
		var divided int
		overdue[i], divided = readSidekiqOverdue(k, set)
		names = slices.AppendSeq(names, maps.Keys(overdue[i]))
		if delayed == nil {
			q := queue{name: set.key, waiting: none, delayed: undivided(set.key)}
			q.noteOverdue(set.overdue(k, divided))
			queues = append(queues, q)
		}
	}
	if failed == nil {
		q := queue{name: root + "dead", waiting: none, failed: undivided(root + "dead")}
		q.noteFailures(k, q.name, 1)
		queues = append(queues, q)
	}
	queues = slices.DeleteFunc(queues, func(q queue) bool { return q.delayed == nil && q.failed == nil })
	// A set keeps its name when it shrinks, as it does during a retry.
	for _, set := range []string{root + "schedule", root + "retry", root + "dead"} {
		if !slices.ContainsFunc(queues, func(q queue) bool { return q.name == set }) {
			queues = append(queues, queue{name: set, unlisted: true})
		}
	}

	registered, _ := k.members(root + "queues")
	names = append(names, registered...)
	for _, jobs := range []byQueue{running, delayed, failed} {
		names = slices.AppendSeq(names, maps.Keys(jobs))
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		key := root + "queue:" + name
		q := queue{name: key, paused: k.is("sismember", root+"paused", name),
			waiting: k.count("llen", key), running: running.of(name), delayed: delayed.of(name), failed: failed.of(name)}
		q.noteOverdue(overdue[0][name])
		q.noteOverdue(overdue[1][name])
		q.failedRecently = failedRecently[name]
		mayServe := func(p sidekiqProcess) bool { return p.Queues == nil || slices.Contains(p.Queues, name) }
		if q.needsWorker() && knowsProcesses && !slices.ContainsFunc(processes, mayServe) {
			q.obstacle = wire.NoWorker
		}
		q.noteList(k, key, q.waiting, right, func(element string) job {
			j, ok := parseSidekiqJob([]byte(element))
			if !ok {
				return job{}
			}
			recognised = true
			if since := sidekiqTime(j.EnqueuedAt); !since.IsZero() {
				return job{since: since}
			}
			return undatedJob(key + element)
		})
		queues = append(queues, q)
	}
	if !recognised {
		return nil
	}
	return queues
}

func readSidekiqSets(k *keys, sets ...string) (jobs, failedRecently byQueue) {
	jobs, failedRecently = byQueue{}, byQueue{}
	for _, set := range sets {
		if !k.eachInSortedSet(set, func(member []byte) bool {
			j, ok := parseSidekiqJob(member)
			jobs[j.Queue]++
			if j.failedAt().After(k.recently()) {
				failedRecently[j.Queue]++
			}
			return ok
		}) {
			return nil, nil
		}
	}
	return jobs, failedRecently
}

// readSidekiqOverdue divides the first overdue jobs of a set among their queues, and returns how many those are.
func readSidekiqOverdue(k *keys, set delayedSet) (byName map[string]overdueJobs, divided int) {
	byName = map[string]overdueJobs{}
	for more, read := true, 0; more && divided < jobsReadMax && read < jobBytesReadMax; {
		page := set.readOverdue(k, divided, elementsPerRead)
		for pair := range slices.Chunk(page, 2) {
			j, ok := parseSidekiqJob([]byte(pair[0]))
			if !ok {
				return byName, divided
			}
			byName[j.Queue] = overdueJobs{byName[j.Queue].n + 1, cmp.Or(byName[j.Queue].since, set.dueAt(pair[1]))}
			divided, read = divided+1, read+len(pair[0])
		}
		more = len(page) == 2*elementsPerRead
	}
	return byName, divided
}

// readSidekiqWork counts the jobs that the processes have reported with their last heartbeat. Their keys expire a minute after it.
func readSidekiqWork(k *keys, root string) (jobs byQueue, hasProcess bool) {
	jobs = byQueue{}
	processes, ok := k.members(root + "processes")
	total := 0
	visit := func(value []byte) bool {
		var work struct{ Queue string }
		ok := json.Unmarshal(value, &work) == nil && work.Queue != ""
		jobs[work.Queue]++
		total++
		return ok && total <= jobsReadMax
	}
	for _, process := range processes {
		hasProcess = hasProcess || !slices.Contains(k.fields(root+process, "beat", "busy"), "")
		for _, key := range sidekiqWorkKeys(root + process) {
			ok = ok && k.eachInHash(key, visit)
		}
	}
	if !ok {
		return nil, hasProcess
	}
	return jobs, hasProcess
}

// sidekiqWorkKeys returns the hashes that can have a process's running jobs. The second is that of Sidekiq 6.4 and earlier.
func sidekiqWorkKeys(process string) []string {
	return []string{process + ":work", process + ":workers"}
}

type sidekiqProcess struct {
	// Version is set from Sidekiq 7 on.
	Version string
	Queues  []string
}

// readSidekiqProcesses returns the processes whose last heartbeat is at most a minute old, and whether those are all.
func readSidekiqProcesses(k *keys, root string) (processes []sidekiqProcess, complete bool) {
	names, complete := k.members(root + "processes")
	for _, name := range names {
		var p sidekiqProcess
		if json.Unmarshal([]byte(k.fields(root+name, "info")[0]), &p) == nil {
			processes = append(processes, p)
		}
	}
	return processes, complete
}
