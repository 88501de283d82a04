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
		{[]wire.JobQueue{paused}, 1, "ok no job is known to have waited for 15m0s"},
		{[]wire.JobQueue{young, {Framework: "celery"}}, 1, "ok no job"},
		{[]wire.JobQueue{old, young}, 1, `warn sidekiq queue "queue:mail" has a job that has waited for 2h0m0s (waiting: 800, running: 0)`},
		{[]wire.JobQueue{old, hidden}, 2, "warn a queue of celery in database 2 has a job that has waited for at least 15m0s (waiting: 3)"},
		{slices.Repeat([]wire.JobQueue{old}, oldJobQueuesMax+1), oldJobQueuesMax + 1, "warn more job queues"},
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
