package doctor

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"tercet.dev/tercet/server/wire"
)

func TestJobs(t *testing.T) {
	old := wire.JobQueue{Framework: "sidekiq", Name: "queue:mail", Waiting: new(int64(800)), Running: new(int64(0)), OldestSeconds: new(7200.2)}
	paused, young := old, old
	paused.Paused, young.OldestSeconds = true, new(899.0)
	hidden := wire.JobQueue{Framework: "celery", DB: 2, Waiting: new(int64(3)), OldestSeconds: new(900.0), OldestIsMinimum: true}
	for _, c := range []struct {
		queues []wire.JobQueue
		count  int
		last   string
	}{
		{nil, 0, ""},
		{[]wire.JobQueue{{Framework: "celery"}}, 1, "ok no job"},
		{[]wire.JobQueue{paused}, 1, `ok sidekiq queue "queue:mail" has a job that has waited for 2h0m0s (waiting: 800, running: 0); it is paused`},
		{[]wire.JobQueue{young, {Framework: "celery"}}, 1, "ok no job"},
		{[]wire.JobQueue{old, young}, 1, `warn sidekiq queue "queue:mail" has a job that has waited for 2h0m0s (waiting: 800, running: 0)`},
		{[]wire.JobQueue{old, hidden}, 2, "warn a queue of celery in database 2 has a job that has waited for at least 15m0s (waiting: 3)"},
		{slices.Repeat([]wire.JobQueue{old}, jobFindingsMax+1), jobFindingsMax + 1, "warn more job queues"},
	} {
		facts := &Facts{Jobs: Jobs{JobQueues: wire.JobQueues{Total: len(c.queues), Queues: c.queues}, StuckAfter: StuckAfter}}
		got := run(facts, check{name: "jobs", run: checkJobs})
		if len(got) != c.count || c.count > 0 && !strings.HasPrefix(string(got[c.count-1].Status)+" "+got[c.count-1].Message, c.last) {
			t.Errorf("got %v, want %d findings, the last %q", got, c.count, c.last)
		}
	}
}

func TestJobsThatAreNotAllKnown(t *testing.T) {
	aged := func(seconds float64) []wire.JobQueue { return []wire.JobQueue{{OldestSeconds: &seconds}} }
	for want, jobs := range map[string]Jobs{
		"cannot read the job queues": {Err: io.EOF},
		"found so far":               {JobQueues: wire.JobQueues{Partial: true, Queues: aged(0)}},
		"has the scope admin":        {JobQueues: wire.JobQueues{NamesHidden: true, Queues: aged(1)}},
	} {
		if got := fmt.Sprint(run(&Facts{Jobs: jobs}, check{name: "jobs", run: checkJobs})); !strings.Contains(got, want) {
			t.Errorf("got %s, want %q", got, want)
		}
	}
}

func TestAdviceOnJobsFollowsTheReason(t *testing.T) {
	hour := new(3600.0)
	for _, c := range []struct {
		queue              wire.JobQueue
		status             Status
		messageEnd, advice string
	}{
		{wire.JobQueue{OldestSeconds: hour}, Warning, "1h0m0s", "start its workers, or add more"},
		{wire.JobQueue{OldestSeconds: hour, Obstacle: wire.NoWorker}, Warning, "it has no worker", "start its workers"},
		{wire.JobQueue{OldestSeconds: hour, Obstacle: wire.RateLimit}, Warning, "it has a rate limit", "raise the limit"},
		{wire.JobQueue{OldestSeconds: hour, Obstacle: wire.ConcurrencyLimit}, Warning, "its global concurrency", "raise that"},
		{wire.JobQueue{OldestSeconds: hour, Paused: true}, OK, "it is paused", "resume it"},
		{wire.JobQueue{Name: "bull:a b", DB: 2, Failed: new(int64(169)), FailedRecently: 12}, Warning, "12 more in the last 15m0s (failed: 169)",
			"read their errors with `tercet job list 'bull:a b' --state failed --db 2`"},
		{wire.JobQueue{DueAfterTimeout: 3}, OK, "by default an hour", "set visibility_timeout"},
	} {
		got := run(&Facts{Jobs: Jobs{JobQueues: wire.JobQueues{Total: 1, Queues: []wire.JobQueue{c.queue}}, StuckAfter: StuckAfter}}, check{name: "jobs", run: checkJobs})
		if len(got) != 1 || got[0].Status != c.status || !strings.HasSuffix(got[0].Message, c.messageEnd) || !strings.HasPrefix(got[0].Fix, c.advice) {
			t.Errorf("got %v, want %s %q %q", got, c.status, c.messageEnd, c.advice)
		}
	}
}
