package jobqueues

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// Sidekiq's root is its namespace. Each queue is a list of jobs in JSON. The queues share the sets of scheduled, retried and dead jobs.
var sidekiq = framework{name: "sidekiq", defaults: []string{""}, read: readSidekiq,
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
}

// parseSidekiqJob needs a job ID, which tells Sidekiq from Resque.
func parseSidekiqJob(text []byte) (j sidekiqJob, ok bool) {
	ok = json.Unmarshal(text, &j) == nil && j.JID != "" && j.Queue != ""
	return j, ok
}

func readSidekiq(k *keys, root string) (queues []queue) {
	running, hasProcess := readSidekiqWork(k, root)
	delayed, failed := readSidekiqSets(k, root+"schedule", root+"retry"), readSidekiqSets(k, root+"dead")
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
		queues = append(queues, queue{name: root + "dead", waiting: none, failed: undivided(root + "dead")})
	}
	queues = slices.DeleteFunc(queues, func(q queue) bool { return q.delayed == nil && q.failed == nil })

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
		q.noteList(k, key, q.waiting, right, func(element string) job {
			j, ok := parseSidekiqJob([]byte(element))
			if !ok {
				return job{}
			}
			recognised = true
			// Sidekiq 8 counts in milliseconds, and earlier versions in seconds.
			if since := cmp.Or(unixTime(j.EnqueuedAt, time.Millisecond), unixTime(j.EnqueuedAt, time.Second)); !since.IsZero() {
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

func readSidekiqSets(k *keys, sets ...string) byQueue {
	jobs := byQueue{}
	for _, set := range sets {
		if !k.eachInSortedSet(set, func(member []byte) bool {
			j, ok := parseSidekiqJob(member)
			jobs[j.Queue]++
			return ok
		}) {
			return nil
		}
	}
	return jobs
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
		// The second name is that of Sidekiq 6.4 and earlier.
		ok = ok && k.eachInHash(root+process+":work", visit) && k.eachInHash(root+process+":workers", visit)
	}
	if !ok {
		return nil, hasProcess
	}
	return jobs, hasProcess
}
