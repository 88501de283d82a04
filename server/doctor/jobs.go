package doctor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

const (
	// jobQueuesMax bounds the job queues that are checked, and jobFindingsMax those that get a finding of each kind.
	jobQueuesMax   = 1000
	jobFindingsMax = 10
)

// Jobs are the facts about the job frameworks' queues.
type Jobs struct {
	// JobQueues begins with those that have the oldest waiting job.
	wire.JobQueues
	StuckAfter time.Duration
	Err        error
}

func (f *Facts) gatherJobs(ctx context.Context, c *api.Client, stuckAfter time.Duration) {
	queues, err := c.JobQueues(ctx, nil, "", jobQueuesMax)
	if !errors.Is(err, errs.Of(errs.NotFound)) { // the gateway has none
		f.Jobs = Jobs{queues, stuckAfter, err}
	}
}

func checkJobs(f *Facts, report report) string {
	j := &f.Jobs
	if j.Err != nil {
		report(Warning, "cannot read the job queues: "+j.Err.Error(), "run `tercet jobs`")
		return ""
	}
	stuck := func(q *wire.JobQueue) bool {
		return q.OldestSeconds != nil && *q.OldestSeconds > 0 && seconds(*q.OldestSeconds) >= j.StuckAfter
	}
	for _, kind := range []struct {
		status   Status
		applies  func(*wire.JobQueue) bool
		describe func(*wire.JobQueue) (message, fix string)
		more     string
	}{
		{Warning, func(q *wire.JobQueue) bool { return stuck(q) && !q.Paused }, describeOldJob, fmt.Sprint("have a job that has waited for ", j.StuckAfter)},
		{Warning, func(q *wire.JobQueue) bool { return q.FailedRecently > 0 }, describeFailedJobs, "have new failed jobs"},
		// A pause and a longer timeout can be intended.
		{OK, func(q *wire.JobQueue) bool { return stuck(q) && q.Paused }, describeOldJob, "are paused while jobs wait"},
		{OK, func(q *wire.JobQueue) bool { return q.DueAfterTimeout > 0 }, describeLateTasks, "have tasks that are due in more than an hour"},
	} {
		found := 0
		for _, q := range j.Queues {
			if !kind.applies(&q) {
				continue
			}
			if found == jobFindingsMax {
				report(kind.status, "more job queues "+kind.more, "see `tercet jobs`")
				break
			}
			found++
			message, fix := kind.describe(&q)
			if j.NamesHidden {
				fix += "; `tercet jobs` names the queue if the token has the scope admin"
			}
			report(kind.status, jobQueueLabel(&q)+message, fix)
		}
	}
	switch {
	case j.Partial:
		return fmt.Sprintf("no job has waited for %s in the %d job queues found so far", j.StuckAfter, j.Total)
	case j.Total > 0:
		return fmt.Sprintf("no job is known to have waited for %s (job queues: %d, waiting jobs: %d)", j.StuckAfter, j.Total, j.Totals.Waiting)
	}
	return ""
}

func jobQueueLabel(q *wire.JobQueue) string {
	text := "a queue of " + q.Framework
	if q.Name != "" {
		text = fmt.Sprintf("%s queue %q", q.Framework, q.Name)
	}
	if q.DB != 0 {
		text += fmt.Sprintf(" in database %d", q.DB)
	}
	return text
}

func describeOldJob(q *wire.JobQueue) (text, fix string) {
	text = " has a job that has waited for "
	if q.OldestIsMinimum {
		text += "at least "
	}
	text += seconds(*q.OldestSeconds).Round(time.Second).String()
	switch {
	case q.Waiting != nil && q.Running != nil:
		text += fmt.Sprintf(" (waiting: %d, running: %d)", *q.Waiting, *q.Running)
	case q.Waiting != nil:
		text += fmt.Sprintf(" (waiting: %d)", *q.Waiting)
	}
	if q.Overdue > 0 {
		text += fmt.Sprintf("; delayed jobs that are overdue: %d", q.Overdue)
	}
	switch {
	case q.Paused:
		return text + "; it is paused", "resume it with its framework, unless the pause is intended"
	case q.Obstacle == wire.RateLimit:
		return text + "; it has a rate limit", "raise the limit, or add fewer jobs: more workers do not help while the limit is reached"
	case q.Obstacle == wire.ConcurrencyLimit:
		return text + "; it is at its global concurrency", "raise that, or make the jobs faster: more workers do not help"
	case q.Obstacle == wire.NoWorker:
		text, fix = text+"; it has no worker", "start its workers"
	default:
		fix = "start its workers, or add more"
	}
	if q.Framework == "rq" && q.Overdue > 0 {
		fix = "start a worker of this queue with --with-scheduler"
	}
	return text, fix
}

func describeFailedJobs(q *wire.JobQueue) (text, fix string) {
	text = fmt.Sprintf(" has a growing number of failed jobs: %d more in the last %s", q.FailedRecently, wire.RecentFailure)
	if q.Failed != nil {
		text += fmt.Sprintf(" (failed: %d)", *q.Failed)
	}
	switch {
	case q.Name == "":
		return text, "`tercet job list` shows their errors"
	case q.DB != 0:
		return text, "read their errors with " + shell.Code("tercet job list %s --state failed --db %s", q.Name, fmt.Sprint(q.DB))
	}
	return text, "read their errors with " + shell.Code("tercet job list %s --state failed", q.Name)
}

func describeLateTasks(q *wire.JobQueue) (text, fix string) {
	return fmt.Sprintf(" has tasks that are due in more than an hour: %d; Celery repeats a task that is due after its visibility timeout, by default an hour", q.DueAfterTimeout),
		"set visibility_timeout in broker_transport_options above the longest delay, unless you have"
}
