package jobqueues

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/server/wire"
)

func resqueSources(k *keys, root, key string) []source {
	name := strings.TrimPrefix(key, root+"queue:")
	// Failures are read from the left, where their indexes start. list is the further argument of Resque's command.
	run := func(list string) func(element) (*record, error) {
		return func(e element) (*record, error) {
			if e.text == "" { // the worker has finished
				return nil, nil
			}
			run, ok := parseResqueRun([]byte(e.text))
			if !ok {
				return nil, errUnreadable
			}
			if run.Queue != name {
				return nil, nil
			}
			r := run.Payload.record(e.text)
			r.StartedAt, r.FailedAt, r.Error = parseTime(time.RFC3339, run.RunAt), run.failedAt(), errorText(run.Exception, run.Error)
			r.stack = func() string { return joined(string(run.Backtrace), "\n") }
			r.command = func() string { return fmt.Sprintf("Resque::Failure.requeue(%d%s)", e.index, list) }
			return r, nil
		}
	}
	sources := []source{
		{state: wire.JobFailed, key: root + "failed", shape: listFromLeft, read: run("")},
		{state: wire.JobFailed, key: root + name + "_failed", shape: listFromLeft, read: run(", " + literal(name+"_failed"))},
	}
	sources = append(sources, source{state: wire.JobWaiting, key: key, shape: listFromRight, read: func(e element) (*record, error) {
		var j resqueJob
		if json.Unmarshal([]byte(e.text), &j) != nil || !j.valid() {
			return nil, errUnreadable
		}
		return j.record(e.text), nil
	}})
	// These come last, because a cursor counts the sources, and workers come and go.
	workers, _ := k.members(root + "workers")
	slices.Sort(workers)
	for _, worker := range workers {
		sources = append(sources, source{state: wire.JobRunning, key: root + "worker:" + worker, shape: oneString, read: run("")})
	}
	return sources
}

// record gives the job, which has no ID, a hash of its stored text.
func (j *resqueJob) record(text string) *record {
	return &record{Job: wire.Job{ID: fmt.Sprintf("%016x", xxhash.Sum64String(text)), Name: j.Class, Arguments: unescaped(string(j.Args))}}
}
