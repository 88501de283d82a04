package jobqueues

import (
	"cmp"
	"time"

	"tercet.dev/tercet/server/wire"
)

func bullSources(k *keys, root, _ string) []source {
	read := func(e element) (*record, error) { return readBullRecord(k, root, e.text) }
	delayed := bullDelayed(root)
	readDelayed := func(e element) (*record, error) {
		r, err := read(e)
		return r.due(delayed.dueAt(e.score)), err
	}
	return []source{
		{wire.JobFailed, root + ":failed", highestScoreFirst, true, read},
		{wire.JobRunning, root + ":active", listFromLeft, true, read},
		{wire.JobDelayed, delayed.key, lowestScoreFirst, true, readDelayed},
		{wire.JobWaiting, root + ":wait", listFromLeft, true, read},
		{wire.JobWaiting, root + ":paused", listFromLeft, true, read},
		{wire.JobWaiting, root + ":prioritized", lowestScoreFirst, true, read},
	}
}

func readBullRecord(k *keys, root, id string) (*record, error) {
	f := k.texts("hmget", root+":"+id, "name", "data", "atm", "attemptsMade", "timestamp", "processedOn", "finishedOn", "failedReason")
	if f == nil {
		return nil, errUnreadable
	}
	if f[4] == "" {
		return nil, nil
	}
	at := func(text string) time.Time { return unixTime(number(text), time.Millisecond) }
	return &record{
		Job: wire.Job{ID: id, Name: f[0], Arguments: unescaped(f[1]), Attempts: new(int64(number(cmp.Or(f[2], f[3])))),
			CreatedAt: at(f[4]), StartedAt: at(f[5]), FailedAt: at(f[6]), Error: f[7]},
		stack:   func() string { return joined(k.fields(root+":"+id, "stacktrace")[0], "\n\n") }, // one for each attempt
		command: func() string { return "await (await queue.getJob(" + literal(id) + ")).retry()" },
	}, nil
}
