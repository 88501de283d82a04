package wire

import "time"

// The states of a framework's job.
const (
	JobFailed  = "failed"
	JobRunning = "running"
	JobDelayed = "delayed"
	JobWaiting = "waiting"
)

// JobStates has the states in the order in which a search takes them.
var JobStates = []string{JobFailed, JobRunning, JobDelayed, JobWaiting}

// JobsPerPageMax bounds the jobs of a JobPage.
const JobsPerPageMax = 1000

// A Job is one job of a framework. What the framework does not record is left out.
type Job struct {
	ID    string `json:"id"`
	State string `json:"state"`
	Name  string `json:"name,omitempty"`
	// Arguments is JSON, or else the framework's own description of them.
	Arguments string `json:"arguments,omitempty"`
	// Attempts counts those that have failed.
	Attempts  *int64    `json:"attempts,omitempty"`
	CreatedAt time.Time `json:"createdAt,omitzero"`
	DueAt     time.Time `json:"dueAt,omitzero"`
	StartedAt time.Time `json:"startedAt,omitzero"`
	FailedAt  time.Time `json:"failedAt,omitzero"`
	// Error is that of the last attempt. Its Stack is sent only for a job that was asked for by its ID.
	Error string `json:"error,omitempty"`
	Stack string `json:"stack,omitempty"`
	// Truncated is set if a text was cut short.
	Truncated bool `json:"truncated,omitempty"`
	// Refusal is set for a failed job that Tercet does not retry.
	Refusal *JobRefusal `json:"refusal,omitempty"`
}

// A JobRefusal says why Tercet does not retry a job, and has the framework's own command or statement for it.
type JobRefusal struct {
	Reason  string `json:"reason"`
	Command string `json:"command"`
}

// A JobSearch selects jobs of one queue.
type JobSearch struct {
	Queue string `json:"queue"`
	// DB is needed only if several databases have the queue.
	DB *int   `json:"db,omitempty"`
	ID string `json:"id,omitempty"`
	// Text must be in the arguments or the error.
	Text string `json:"text,omitempty"`
	// Cursor is the Next or First of an earlier step.
	Cursor string `json:"cursor,omitempty"`
}

// A JobRetry is the body of POST /v1/job-queues/retry. It needs either ID or All.
type JobRetry struct {
	JobSearch
	All bool `json:"all,omitempty"`
}

// A JobPage is the result of one step of a search or a retry.
type JobPage struct {
	Framework string `json:"framework"`
	DB        int    `json:"db"`
	Jobs      []Job  `json:"jobs,omitempty"`
	JobCounts
	// Total is the number of jobs that a whole search would examine now.
	Total int64 `json:"total"`
	// First repeats the search without the jobs that have failed since it began. Only the first step has it.
	First string `json:"first,omitempty"`
	// Next is empty at the end.
	Next string `json:"next,omitempty"`
	// Note says what the framework does not record.
	Note string `json:"note,omitempty"`
}

// JobCounts are what one or more steps have done.
type JobCounts struct {
	// Examined includes the jobs of other queues that share a key with this one.
	Examined int64 `json:"examined"`
	// Unreadable counts the jobs and keys that are too large, or not in the framework's format.
	Unreadable int64 `json:"unreadable,omitempty"`
	Matched    int64 `json:"matched"`
	Retried    int64 `json:"retried,omitempty"`
	// Refused counts the matches that have a refusal, and Refusal is the first one's.
	Refused int64       `json:"refused,omitempty"`
	Refusal *JobRefusal `json:"refusal,omitempty"`
}

// Add adds the counts of a later step.
func (c *JobCounts) Add(step JobCounts) {
	c.Examined, c.Unreadable, c.Matched = c.Examined+step.Examined, c.Unreadable+step.Unreadable, c.Matched+step.Matched
	c.Retried, c.Refused = c.Retried+step.Retried, c.Refused+step.Refused
	if c.Refusal == nil {
		c.Refusal = step.Refusal
	}
}
