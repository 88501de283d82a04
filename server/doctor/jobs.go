package doctor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

// oldJobQueuesMax bounds the job queues that get a finding of their own.
const oldJobQueuesMax = 10

// Jobs are the facts about the job frameworks' queues.
type Jobs struct {
	// JobQueues lists one more than oldJobQueuesMax, those with the oldest waiting job first.
	wire.JobQueues
	StuckAfter time.Duration
	Err        error
}

func (f *Facts) gatherJobs(ctx context.Context, c *api.Client, stuckAfter time.Duration) {
	queues, err := c.JobQueues(ctx, nil, "", oldJobQueuesMax+1)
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
	fix := "start its workers, or add more; `tercet jobs` lists the queues"
	if j.NamesHidden {
		fix = "start its workers, or add more; `tercet jobs` names the queue if the token has the scope admin"
	}
	for i, q := range j.Queues {
		if q.Paused || q.OldestSeconds == nil || *q.OldestSeconds == 0 || seconds(*q.OldestSeconds) < j.StuckAfter {
			break
		}
		if i == oldJobQueuesMax {
			report(Warning, fmt.Sprintf("more job queues have a job that has waited for %s", j.StuckAfter), "see `tercet jobs`")
			break
		}
		if q.Framework == "rq" && q.Overdue > 0 {
			report(Warning, describeOldJob(&q), "start a worker of this queue with --with-scheduler")
		} else {
			report(Warning, describeOldJob(&q), fix)
		}
	}
	switch {
	case j.Partial:
		return fmt.Sprintf("no job has waited for %s in the %d job queues found so far", j.StuckAfter, j.Total)
	case j.Total > 0:
		return fmt.Sprintf("no job is known to have waited for %s, except in paused queues (job queues: %d, waiting jobs: %d)", j.StuckAfter, j.Total, j.Totals.Waiting)
	}
	return ""
}

func describeOldJob(q *wire.JobQueue) string {
	text := "a queue of " + q.Framework
	if q.Name != "" {
		text = fmt.Sprintf("%s queue %q", q.Framework, q.Name)
	}
	if q.DB != 0 {
		text += fmt.Sprintf(" in database %d", q.DB)
	}
	text += " has a job that has waited for "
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
	return text
}
