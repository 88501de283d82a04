package worker

import "time"

const (
	// firstWaitMax bounds a worker's first wait to run a message alone, which is otherwise one lease.
	firstWaitMax = time.Minute
	// restFactor is how many times longer than a wait in vain the worker then receives as usual.
	restFactor = 3
)

func (w *Worker) firstWait() time.Duration { return min(w.Lease, firstWaitMax) }

// patience decides how long a worker stops receiving, so that its running jobs end and a message can run alone.
// Each wait in vain doubles the next, which therefore outlasts those jobs in the end. A rest follows it, so that the
// worker receives for most of the time.
type patience struct {
	// next is 0 unless the last wait was in vain.
	next      time.Duration
	restUntil time.Time
}

// limit returns the length of a wait that begins now, or 0 if none may. Without a running job it need not rest.
func (p *patience) limit(first time.Duration, jobsRun bool) time.Duration {
	if jobsRun && time.Now().Before(p.restUntil) {
		return 0
	}
	return max(first, p.next)
}

func (p *patience) waitedInVain(limit time.Duration) {
	p.next, p.restUntil = 2*limit, time.Now().Add(restFactor*limit)
}

func (p *patience) succeeded() { *p = patience{} }
