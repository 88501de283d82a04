package wire

import "time"

// JobQueues is the response to GET /v1/job-queues: the queues that job frameworks keep in Valkey keys.
type JobQueues struct {
	CountedAt time.Time `json:"countedAt"`
	// Stale is set if the node is not ready, so that its replica may be out of date.
	Stale bool `json:"stale,omitempty"`
	// Partial is set if queues may be missing: the node is still searching its keys, or there are too many.
	Partial bool `json:"partial,omitempty"`
	// NamesHidden is set if the token may not list key names.
	NamesHidden bool `json:"namesHidden,omitempty"`
	// Total, Totals and Depth cover all selected queues, of which Queues may list fewer.
	Total  int       `json:"total"`
	Totals JobTotals `json:"totals"`
	// Depth counts the running jobs, and the waiting jobs of queues that are not paused. It is nil if waiting jobs may be missing.
	Depth *int64 `json:"depth,omitempty"`
	// Queues begins with those that are not paused and have the oldest waiting job.
	Queues []JobQueue `json:"queues"`
}

// JobTotals has the sums of the counts that are known.
type JobTotals struct {
	Waiting int64 `json:"waiting"`
	Running int64 `json:"running"`
	Delayed int64 `json:"delayed"`
	Failed  int64 `json:"failed"`
}

// JobQueue is one queue of a job framework. A number that its keys do not tell is nil.
type JobQueue struct {
	// Framework is bullmq, bull, sidekiq, celery, rq, resque or asynq.
	Framework string `json:"framework"`
	DB        int    `json:"db"`
	// Name is the queue's key, or the common prefix of its keys.
	Name    string `json:"name,omitempty"`
	Paused  bool   `json:"paused"`
	Waiting *int64 `json:"waiting,omitempty"`
	Running *int64 `json:"running,omitempty"`
	// Delayed counts the jobs that are scheduled or wait for a retry, and Failed those that are kept after their last attempt.
	Delayed *int64 `json:"delayed,omitempty"`
	Failed  *int64 `json:"failed,omitempty"`
	// OldestSeconds is how long the oldest waiting job has waited, or 0 without any. With OldestIsMinimum, one may have waited longer.
	OldestSeconds   *float64 `json:"oldestSeconds,omitempty"`
	OldestIsMinimum bool     `json:"oldestIsMinimum,omitempty"`
	// Overdue counts the delayed jobs that were due over a minute ago, unless the queue is paused.
	// They count as waiting in OldestSeconds and JobQueues.Depth, and nowhere else.
	Overdue int64 `json:"overdue,omitempty"`
	// Obstacle is set if the keys show why waiting jobs do not run.
	Obstacle string `json:"obstacle,omitempty"`
	// FailedRecently counts those of Failed that have failed within RecentFailure.
	FailedRecently int64 `json:"failedRecently,omitempty"`
	// DueAfterTimeout counts the delayed tasks of Celery that are due more than its default visibility timeout from now.
	DueAfterTimeout int64 `json:"dueAfterTimeout,omitempty"`
}

// The obstacles of a job queue.
const (
	NoWorker         = "no-worker"
	RateLimit        = "rate-limit"
	ConcurrencyLimit = "concurrency-limit"
)

// RecentFailure is the period of JobQueue.FailedRecently.
const RecentFailure = 15 * time.Minute
