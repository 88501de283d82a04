package jobqueues

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire"
)

// RQ's root is its RQ_KEY_PREFIX. A queue is a list of job IDs, with a sorted set, or registry, for each other state.
var rq = framework{name: "rq", defaults: []string{"rq"}, read: readRQ, sources: rqSources,
	rootOfKey: func(key string, kind proto.KeyType) (string, bool) {
		root, ok := strings.CutSuffix(key, ":queues")
		return root, ok && kind == proto.KeySet
	},
	rootOfQueue: func(name string) (string, bool) {
		if namespace, _, ok := strings.Cut(name, "rq:queue:"); ok {
			return namespace + "rq", true
		}
		root, _, ok := strings.Cut(name, ":queue:")
		return root, ok
	},
}

func readRQ(k *keys, root string) (queues []queue) {
	// The score of a running or failed job is its expiry. RQ removes the expired ones before it counts.
	unexpired := func(registry string) count {
		return k.count("zcount", registry, "("+strconv.FormatInt(k.now.Unix(), 10), "+inf")
	}
	lists, _ := k.members(root + ":queues")
	suspended := len(lists) > 0 && k.is("exists", root+":suspended")
	for _, list := range lists {
		q := queue{name: list, paused: suspended, waiting: k.count("llen", list)}
		q.noteList(k, list, q.waiting, left, func(id string) job {
			since, _ := time.Parse(time.RFC3339Nano, k.fields(root+":job:"+id, "enqueued_at")[0])
			return job{since: since}
		})
		// A subclass of Queue can give its lists another prefix. The names of the registries are then unknown.
		if name, ok := strings.CutPrefix(list, root+":queue:"); ok {
			q.running, q.delayed, q.failed = unexpired(root+":wip:"+name), k.count("zcard", root+":scheduled:"+name), unexpired(root+":failed:"+name)
			q.noteOverdue(delayedSet{root + ":scheduled:" + name, 1}.overdue(k, 0))
			if q.failed != nil { // a job that is kept for ever has the score -1
				q.failed = sum(q.failed, k.count("zcount", root+":failed:"+name, "-inf", "(0"))
			}
			q.failedRecently = recentRQFailures(k, root, name)
			if q.needsWorker() && !hasRQWorker(k, root, name) {
				q.obstacle = wire.NoWorker
			}
		} else if q.since.IsZero() {
			continue
		}
		queues = append(queues, q)
	}
	return queues
}

// recentRQFailures assumes that all failed jobs are kept for as long as the one that expires last.
func recentRQFailures(k *keys, root, name string) int64 {
	registry := root + ":failed:" + name
	last := k.texts("zrange", registry, "-1", "-1", "withscores")
	if len(last) < 2 || number(last[1]) < 0 {
		return 0
	}
	failedAt := parseTime(time.RFC3339Nano, k.fields(root+":job:"+last[0], "ended_at")[0])
	if !failedAt.After(k.recently()) {
		return 0
	}
	return orZero(k.count("zcount", registry, strconv.FormatInt(int64(number(last[1])-failedAt.Sub(k.recently()).Seconds()), 10), "+inf"))
}

// hasRQWorker looks for a worker's key, which expires without its heartbeat.
func hasRQWorker(k *keys, root, name string) bool {
	workers, complete := k.members(root + ":workers:" + name)
	return !complete || slices.ContainsFunc(workers, func(key string) bool { return k.is("exists", key) })
}
