package jobqueues

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire"
)

// The root of a queue of BullMQ or Bull is PREFIX:NAME. Its lists and sorted sets hold the IDs of jobs, and ROOT:ID is a job's hash.
var (
	bullMQ = framework{name: "bullmq", rootOfKey: bullRoot(":meta", proto.KeyHash), rootOfQueue: hasColon, read: readBullMQ,
		sources: bullSources, retrier: bullMQRetrier}
	bull = framework{name: "bull", rootOfKey: bullRoot(":id", proto.KeyString), rootOfQueue: hasColon, read: readBull, sources: bullSources}
)

func bullRoot(suffix string, kind proto.KeyType) func(string, proto.KeyType) (string, bool) {
	return func(key string, found proto.KeyType) (string, bool) {
		root, ok := strings.CutSuffix(key, suffix)
		return root, ok && found == kind && strings.Contains(root, ":")
	}
}

func hasColon(name string) (string, bool) { return name, strings.Contains(name, ":") }

func isBullMQ(k *keys, root string) bool { return k.is("hexists", root+":meta", "opts.maxLenEvents") }

func readBullMQ(k *keys, root string) []queue {
	if !isBullMQ(k, root) {
		return nil
	}
	q := readBullStates(k, root, false)
	prioritized := k.count("zcard", root+":prioritized")
	q.waiting = sum(q.waiting, prioritized)
	if positive(prioritized) {
		notePrioritized(k, &q)
	}
	if k.is("exists", root+":groups") { // BullMQ Pro keeps waiting jobs in groups too
		q.waiting, q.inexact = nil, true
	}
	q.obstacle = bullObstacle(k, &q)
	return []queue{q}
}

func readBull(k *keys, root string) []queue {
	if !isBull(k, root) {
		return nil
	}
	q := readBullStates(k, root, k.is("exists", root+":meta-paused"))
	q.inexact = q.inexact || k.is("exists", root+":priority") // the list is then ordered by priority
	q.obstacle = bullObstacle(k, &q)
	return []queue{q}
}

// bullObstacle cannot tell whether a rate limit in the workers' options is reached, because only its counter is stored.
func bullObstacle(k *keys, q *queue) string {
	if !q.needsWorker() {
		return ""
	}
	limits := k.fields(q.name+":meta", "max", "concurrency")
	started, limited := k.text("get", q.name+":limiter")
	newest, _ := k.text("lindex", q.name+":active", "0")
	switch {
	case limited && number(started) >= number(limits[0]):
		return wire.RateLimit
	case !limited && !k.is("exists", q.name+":stalled-check", q.name+":"+newest+":lock"): // a worker renews both every 30 seconds
		return wire.NoWorker
	case limits[1] != "" && float64(orZero(q.running)) >= number(limits[1]):
		return wire.ConcurrencyLimit
	}
	return ""
}

// isBull needs more than the counter ROOT:id, which many programs have: a job, or a key that only Bull writes.
func isBull(k *keys, root string) bool {
	key := func(suffix string) string { return root + ":" + suffix }
	if !k.is("exists", key("wait"), key("paused"), key("active"), key("delayed"), key("failed"), key("completed"), key("stalled-check"), key("meta-paused")) ||
		!k.is("exists", key("id")) || isBullMQ(k, root) {
		return false
	}
	hasJob := func(command string, states ...string) bool {
		return slices.ContainsFunc(states, func(state string) bool {
			ids := k.texts(command, key(state), "0", "0")
			return len(ids) == 1 && !slices.Contains(k.fields(key(ids[0]), "timestamp", "opts", "delay"), "")
		})
	}
	return k.is("exists", key("stalled-check"), key("meta-paused")) ||
		hasJob("lrange", "wait", "paused", "active") || hasJob("zrange", "delayed", "failed", "completed")
}

// bullDelayed returns the set of delayed jobs. A score has milliseconds, and then 12 bits that order the jobs.
func bullDelayed(root string) delayedSet { return delayedSet{root + ":delayed", 1000 << 12} }

// readBullStates reads the keys that BullMQ and Bull have in common.
func readBullStates(k *keys, root string, paused bool) queue {
	q := queue{name: root, paused: paused || k.is("hexists", root+":meta", "paused"), waiting: new(int64(0)),
		running: k.count("llen", root+":active"), delayed: k.count("zcard", root+":delayed"), failed: k.count("zcard", root+":failed")}
	q.noteFailures(k, root+":failed", 1000)
	if positive(q.delayed) {
		q.noteOverdue(bullDelayed(root).overdue(k, 0))
	}
	for _, list := range []string{root + ":wait", root + ":paused"} {
		length := k.count("llen", list)
		q.waiting = sum(q.waiting, length)
		q.noteList(k, list, length, right, func(id string) job {
			if strings.HasPrefix(id, "0:") { // BullMQ 3 and 4 wake their workers with this marker
				q.waiting = sum(q.waiting, new(int64(-1)))
			}
			return readBullJob(k, root+":"+id)
		})
	}
	return q
}

const (
	// A prioritized job's score is its priority times priorityScale, plus a counter.
	priorityScale = 1 << 32
	prioritiesMax = 10
)

// notePrioritized notes the first job of each priority.
func notePrioritized(k *keys, q *queue) {
	var from int64
	for range prioritiesMax {
		first := k.texts("zrangebyscore", q.name+":prioritized", strconv.FormatInt(from, 10), "+inf", "withscores", "limit", "0", "1")
		if len(first) < 2 {
			return
		}
		q.note(readBullJob(k, q.name+":"+first[0]))
		from = (int64(number(first[1]))/priorityScale + 1) * priorityScale
	}
	q.inexact = true
}

// readBullJob dates a job by its creation and its delay. Nothing records when a job returned for another attempt, was promoted early, or
// was released by its children.
func readBullJob(k *keys, key string) job {
	fields := k.fields(key, "timestamp", "opts", "processedOn", "ats", "atm", "attemptsMade", "stacktrace")
	if fields[0] == "" {
		return job{}
	}
	var options struct{ Delay float64 }
	attempted := slices.ContainsFunc(fields[2:], func(value string) bool { return value != "" && value != "0" })
	if !attempted && json.Unmarshal([]byte(fields[1]), &options) == nil && !k.is("exists", key+":processed", key+":failed", key+":unsuccessful") {
		since := unixTime(number(fields[0])+max(options.Delay, 0), time.Millisecond)
		if !since.IsZero() && since.Before(k.now.Add(producerSkew)) {
			return job{since: since}
		}
	}
	return undatedJob(key + strings.Join(fields, " "))
}
