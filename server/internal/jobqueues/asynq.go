package jobqueues

import (
	"strconv"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/server/wire"
)

// Asynq's root is what precedes "asynq:". The keys of a queue begin with asynq:{NAME}, and hold the IDs of tasks.
var asynq = framework{name: "asynq", defaults: []string{""}, read: readAsynq, sources: asynqSources,
	rootOfKey: func(key string, kind proto.KeyType) (string, bool) {
		root, ok := namespaceOf(key, "asynq:queues")
		return root, ok && kind == proto.KeySet
	},
	rootOfQueue: func(name string) (string, bool) { return namespaceBefore(name, "asynq:{") },
}

func readAsynq(k *keys, root string) (queues []queue) {
	names, _ := k.members(root + "asynq:queues")
	for _, name := range names {
		q := queue{name: root + "asynq:{" + name + "}"}
		key := func(suffix string) string { return q.name + ":" + suffix }
		// Versions before 0.18 have their list at q.name.
		if !k.is("exists", key("pending"), key("active"), key("scheduled"), key("retry"), key("archived"), key("paused"), key("processed")) || k.is("exists", q.name) {
			continue
		}
		q.paused = k.is("exists", key("paused"))
		q.waiting, q.running, q.failed = k.count("llen", key("pending")), k.count("llen", key("active")), k.count("zcard", key("archived"))
		q.delayed = sum(k.count("zcard", key("scheduled")), k.count("zcard", key("retry")))
		q.noteOverdue(delayedSet{key("scheduled"), 1}.overdue(k, 0))
		q.noteOverdue(delayedSet{key("retry"), 1}.overdue(k, 0))
		q.noteList(k, key("pending"), q.waiting, right, func(id string) job {
			fields := k.fields(key("t:"+id), "pending_since", "state")
			if since := unixTime(number(fields[0]), time.Nanosecond); !since.IsZero() || fields[1] != "pending" {
				return job{since: since}
			}
			return undatedJob(key("t:" + id)) // an operator has run it again, or a worker has returned it
		})
		q.noteFailures(k, key("archived"), 1)
		// A server's score is the end of its heartbeat.
		if q.needsWorker() && !k.is("zcount", root+"asynq:servers", strconv.FormatInt(k.now.Unix(), 10), "+inf") {
			q.obstacle = wire.NoWorker
		}
		queues = append(queues, q)
	}
	return queues
}
