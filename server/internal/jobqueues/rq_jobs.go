package jobqueues

import (
	"cmp"
	"encoding/json"
	"strings"
	"time"

	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/wire"
)

func rqSources(k *keys, root, key string) []source {
	name, hasRegistries := strings.CutPrefix(key, root+":queue:")
	read := func(e element) (*record, error) { return readRQRecord(k, root, name, e.text) }
	waiting := source{wire.JobWaiting, key, listFromRight, true, read}
	if !hasRegistries {
		return []source{waiting}
	}
	scheduled := delayedSet{root + ":scheduled:" + name, 1}
	return []source{
		{wire.JobFailed, root + ":failed:" + name, highestScoreFirst, true, read},
		{wire.JobRunning, root + ":wip:" + name, lowestScoreFirst, false, func(e element) (*record, error) {
			id, _, _ := strings.Cut(e.text, ":") // the ID of the execution follows
			return readRQRecord(k, root, name, id)
		}},
		{wire.JobDelayed, scheduled.key, lowestScoreFirst, true, func(e element) (*record, error) {
			r, err := read(e)
			return r.due(scheduled.dueAt(e.score)), err
		}},
		waiting,
	}
}

func readRQRecord(k *keys, root, queue, id string) (*record, error) {
	f := k.texts("hmget", root+":job:"+id, "created_at", "started_at", "ended_at", "description", "data", "exc_info")
	if f == nil {
		return nil, errUnreadable
	}
	if f[0] == "" {
		return nil, nil
	}
	at := func(text string) time.Time { return parseTime(time.RFC3339Nano, text) }
	j := wire.Job{ID: id, CreatedAt: at(f[0]), StartedAt: at(f[1])}
	j.Name, j.Arguments = parseRQCall(f[3], inflate(f[4]))
	var traceback string
	if f[2] != "" {
		traceback = cmp.Or(lastRQTraceback(k, root+":results:"+id), inflate(f[5]))
	}
	if traceback != "" {
		j.Error, j.FailedAt = lastException(traceback), at(f[2])
	}
	return &record{Job: j, stack: func() string { return traceback },
		command: func() string {
			return shell.Command("rq requeue %s --queue %s", cut(id, searchBytesMax), queue)
		}}, nil
}

// parseRQCall decodes a job's data only if it is JSON. It is usually a pickle, and the description then has the start of each argument.
func parseRQCall(description, data string) (name, arguments string) {
	var instance, args, kwargs json.RawMessage
	if json.Unmarshal([]byte(data), &[]any{&name, &instance, &args, &kwargs}) == nil && kwargs != nil {
		return name, pythonArguments(args, kwargs)
	}
	if name, arguments, ok := strings.Cut(description, "("); ok && strings.HasSuffix(arguments, ")") && !strings.Contains(name, " ") {
		return name, "(" + arguments
	}
	return description, ""
}

// lastRQTraceback reads the last entry of a job's stream of results.
func lastRQTraceback(k *keys, key string) string {
	if k.onUpstream(key) {
		return ""
	}
	results, err := query.With(k.Node.StaleQuery, query.StreamRange{Key: kv.Qualify(int(k.db), key), End: proto.StreamIDMax, Count: 1, Reverse: true})
	if err != nil || len(results.Entries) == 0 {
		return ""
	}
	for fields := results.Entries[0].Fields; len(fields) > 1; fields = fields[2:] {
		if string(fields[0]) == "exc_string" {
			return inflate(fromBase64(string(fields[1])))
		}
	}
	return ""
}

// lastException returns what follows the last frame of a Python traceback.
func lastException(traceback string) string {
	if frame := strings.LastIndex(traceback, "\n  File \""); frame >= 0 {
		traceback = traceback[frame+1:]
		for strings.HasPrefix(traceback, " ") {
			_, traceback, _ = strings.Cut(traceback, "\n")
		}
	}
	return strings.TrimSpace(traceback)
}
