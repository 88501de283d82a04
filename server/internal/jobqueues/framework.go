// Package jobqueues finds the queues of BullMQ, Bull, Sidekiq, Celery, RQ, Resque and Asynq among a node's Valkey keys, and counts,
// searches and retries their jobs. It uses only the commands that any client has. DESIGN.md has the layouts and the costs.
package jobqueues

import (
	"hash/maphash"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
)

// A framework describes how one job framework stores its queues. A root is a string from which the names of the keys of one or more
// queues follow, usually their common prefix.
type framework struct {
	name string
	// rootOfKey returns the root that a key suggests. It sees every key, so it must be quick.
	rootOfKey func(key string, kind proto.KeyType) (root string, ok bool)
	// rootOfQueue returns the root that a queue with this name would have.
	rootOfQueue func(name string) (root string, ok bool)
	// defaults are the roots of the default configuration, which need no search.
	defaults []string
	// read returns the queues at a root, or none if the keys are not the framework's.
	read func(k *keys, root string) []queue
	// sources returns the keys that hold the jobs of a queue, in the order of wire.JobStates.
	sources func(k *keys, root, name string) []source
	// unrecorded says which jobs have no source.
	unrecorded string
	// retrier is nil if only the framework can retry its jobs.
	retrier func(k *keys, root, name string) retrier
}

var frameworks = []*framework{&bullMQ, &bull, &sidekiq, &celery, &rq, &resque, &asynq}

// namespaceOf returns what precedes suffix in a key: nothing, or a prefix that ends with a colon.
func namespaceOf(key, suffix string) (string, bool) {
	namespace, ok := strings.CutSuffix(key, suffix)
	return namespace, ok && (namespace == "" || strings.HasSuffix(namespace, ":"))
}

// namespaceBefore is namespaceOf for the first occurrence of infix.
func namespaceBefore(key, infix string) (string, bool) {
	before, _, ok := strings.Cut(key, infix)
	if !ok {
		return "", false
	}
	return namespaceOf(before, "")
}

// A count is a number of jobs, or nil if the keys do not tell.
type count = *int64

// sum is unknown if one of its terms is.
func sum(terms ...count) count {
	var total int64
	for _, n := range terms {
		if n == nil {
			return nil
		}
		total += *n
	}
	return &total
}

func positive(n count) bool { return n != nil && *n > 0 }

// byQueue counts jobs by the name of their queue. It is nil if they could not be read.
type byQueue map[string]int64

func (b byQueue) of(name string) count {
	if b == nil {
		return nil
	}
	return new(b[name])
}

// A queue is what the keys tell of one queue.
type queue struct {
	// name is the queue's key, or the common prefix of its keys.
	name                              string
	paused                            bool
	waiting, running, delayed, failed count
	// unlisted is set if the queue's jobs are counted in other queues.
	unlisted bool
	// overdue counts the delayed jobs that need a worker.
	overdue int64
	// These are as in wire.JobQueue.
	obstacle                        string
	failedRecently, dueAfterTimeout int64
	// since is the earliest known time at which a waiting job began to wait. If inexact is set, another may have waited longer.
	since   time.Time
	inexact bool
	// undated has the fingerprints of waiting jobs that do not record that time.
	undated []uint64
}

// needsWorker reports whether jobs wait that a worker could take. Only then is the obstacle read.
func (q *queue) needsWorker() bool { return !q.paused && (positive(q.waiting) || q.overdue > 0) }

// noteFailures counts the recent failures in a sorted set whose scores are their times, in this many units per second.
func (q *queue) noteFailures(k *keys, key string, perSecond int64) {
	if positive(q.failed) {
		q.failedRecently = orZero(k.count("zcount", key, strconv.FormatInt(k.recently().Unix()*perSecond, 10), "+inf"))
	}
}

// A job is what the keys tell of one waiting job. The zero value is a job that could not be read.
type job struct {
	// since is when it began to wait, or zero. fingerprint then differs for each job, and each time that it is queued.
	since       time.Time
	fingerprint uint64
}

var fingerprintSeed = maphash.MakeSeed()

func undatedJob(identity string) job {
	return job{fingerprint: maphash.String(fingerprintSeed, identity)}
}

// note adds a waiting job to what is known of the queue's oldest.
func (q *queue) note(j job) {
	switch {
	case j.since.IsZero():
		q.inexact = true
		if j.fingerprint != 0 {
			q.undated = append(q.undated, j.fingerprint)
		}
	case q.since.IsZero() || j.since.Before(q.since):
		q.since = j.since
	}
}

// An end is the end of a list from which workers take jobs.
type end bool

const left, right end = false, true

// producerSkew is how far the times of jobs in a first-in, first-out list may be out of order.
const producerSkew = time.Second

// noteList notes the next job of a list, the one after it and the last. If these are out of order, jobs were put at the front, and the
// oldest may be between them.
func (q *queue) noteList(k *keys, key string, length count, from end, read func(element string) job) {
	if !positive(length) {
		return
	}
	var next time.Time
	for i, position := range []int{0, 1, -1}[:min(*length, 3)] {
		if from == right {
			position = -1 - position
		}
		var j job
		if element, ok := k.text("lindex", key, strconv.Itoa(position)); ok {
			j = read(element)
		}
		q.note(j)
		if i == 0 {
			next = j.since
		} else if *length > 3 && next.Sub(j.since) > producerSkew {
			q.inexact = true
		}
	}
}

const year2001, year2128 = 1e9, 5e9

// unixTime converts a number of units since 1970. A time that no clock shows was written in another unit, and is returned as zero.
func unixTime(n float64, unit time.Duration) time.Time {
	if seconds := n * unit.Seconds(); seconds > year2001 && seconds < year2128 {
		return time.UnixMilli(int64(seconds*1000 + 0.5))
	}
	return time.Time{}
}

// parseTime returns zero for a text that is no time, or whose time no clock shows.
func parseTime(layout, text string) time.Time {
	t, _ := time.Parse(layout, text)
	return unixTime(float64(t.UnixMilli()), time.Millisecond)
}

// number returns 0 for a text that is none.
func number(text string) float64 {
	n, _ := strconv.ParseFloat(text, 64)
	return n
}
