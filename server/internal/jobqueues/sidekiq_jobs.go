package jobqueues

import (
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/server/wire"
)

// sidekiqSources also takes the name of one of the shared sets, which stands for all of its jobs.
func sidekiqSources(k *keys, root, key string) []source {
	name, isQueue := strings.CutPrefix(key, root+"queue:")
	parse := func(text string) (*record, error) {
		r, queue, err := parseSidekiqRecord(text)
		if isQueue && queue != name {
			return nil, err
		}
		return r, err
	}
	delayed := func(set delayedSet) source {
		return source{state: wire.JobDelayed, key: set.key, shape: lowestScoreFirst, read: func(e element) (*record, error) {
			r, err := parse(e.text)
			return r.due(set.dueAt(e.score)), err
		}}
	}
	sources := []source{{state: wire.JobFailed, key: root + "dead", shape: highestScoreFirst, read: func(e element) (*record, error) { return parse(e.text) }}}
	sources = append(sources, delayed(delayedSet{root + "retry", 1}), delayed(delayedSet{root + "schedule", 1}))
	if !isQueue {
		return slices.DeleteFunc(sources, func(s source) bool { return s.key != key })
	}
	sources = append(sources, source{state: wire.JobWaiting, key: key, shape: listFromLeft, read: func(e element) (*record, error) {
		r, _, err := parseSidekiqRecord(e.text)
		return r, err
	}})
	// These come last, because a cursor counts the sources, and processes come and go.
	processes, _ := k.members(root + "processes")
	slices.Sort(processes)
	for _, process := range processes {
		for _, work := range sidekiqWorkKeys(root + process) {
			sources = append(sources, source{state: wire.JobRunning, key: work, shape: hashFields, read: hashValue(k, work, func(value string) (*record, error) {
				payload, startedAt := parseSidekiqWork(value)
				r, err := parse(payload)
				if r != nil {
					r.StartedAt = startedAt
				}
				return r, err
			})})
		}
	}
	return sources
}

// parseSidekiqWork returns the job that a thread runs. It is an object, or a string with one.
func parseSidekiqWork(text string) (payload string, startedAt time.Time) {
	var work struct {
		Payload json.RawMessage
		RunAt   float64 `json:"run_at"`
	}
	if json.Unmarshal([]byte(text), &work) != nil || json.Unmarshal(work.Payload, &payload) != nil {
		payload = string(work.Payload)
	}
	return payload, sidekiqTime(work.RunAt)
}

func parseSidekiqRecord(text string) (_ *record, queue string, _ error) {
	var j struct {
		sidekiqJob
		Class string
		// Wrapped is the class of an Active Job.
		Wrapped        string
		Args           json.RawMessage
		RetryCount     *int64          `json:"retry_count"`
		CreatedAt      float64         `json:"created_at"`
		ErrorClass     string          `json:"error_class"`
		ErrorMessage   string          `json:"error_message"`
		ErrorBacktrace json.RawMessage `json:"error_backtrace"`
	}
	if json.Unmarshal([]byte(text), &j) != nil || j.JID == "" {
		return nil, "", errUnreadable
	}
	var attempts int64
	if j.RetryCount != nil { // the first failure sets it to 0
		attempts = *j.RetryCount + 1
	}
	return &record{
		Job: wire.Job{ID: j.JID, Name: cmp.Or(j.Wrapped, j.Class), Arguments: unescaped(string(j.Args)), Attempts: &attempts,
			CreatedAt: sidekiqTime(j.CreatedAt), FailedAt: j.failedAt(), Error: errorText(j.ErrorClass, j.ErrorMessage)},
		stack: func() string {
			var compressed string
			if json.Unmarshal(j.ErrorBacktrace, &compressed) != nil {
				return ""
			}
			return joined(inflate(fromBase64(compressed)), "\n")
		},
		command: func() string { return "Sidekiq::DeadSet.new.find_job(" + literal(j.JID) + ").retry" },
	}, j.Queue, nil
}
