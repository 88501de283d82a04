package jobqueues

import (
	"strconv"
	"time"
)

// overdueAfter is how long after its time a delayed job counts as waiting. Only a worker moves it to its queue,
// and a healthy one does so within seconds.
const overdueAfter = time.Minute

// A delayedSet is a sorted set of jobs whose scores are their due times.
type delayedSet struct {
	key string
	// perSecond is the number of units of a score in a second.
	perSecond float64
}

// overdueRange returns the scores of the overdue jobs. It leaves out those that are too low to be a time.
func (s delayedSet) overdueRange(now time.Time) (from, to string) {
	score := func(seconds float64) string { return "(" + strconv.FormatFloat(seconds*s.perSecond, 'f', -1, 64) }
	return score(year2001), score(float64(now.Add(-overdueAfter).Unix()))
}

// readOverdue returns some of the overdue jobs, each followed by its score.
func (s delayedSet) readOverdue(k *keys, first, n int) []string {
	from, to := s.overdueRange(k.now)
	return k.texts("zrangebyscore", s.key, from, to, "withscores", "limit", strconv.Itoa(first), strconv.Itoa(n))
}

func (s delayedSet) dueAt(score string) time.Time {
	return unixTime(number(score)/s.perSecond, time.Second)
}

// overdueJobs are a number of overdue jobs, and the time at which the first was due.
type overdueJobs struct {
	n     int64
	since time.Time
}

// overdue counts the set's overdue jobs, except for the first skip.
func (s delayedSet) overdue(k *keys, skip int) overdueJobs {
	first := s.readOverdue(k, skip, 1)
	if len(first) < 2 {
		return overdueJobs{}
	}
	from, to := s.overdueRange(k.now)
	return overdueJobs{orZero(k.count("zcount", s.key, from, to)) - int64(skip), s.dueAt(first[1])}
}

// noteOverdue must be called after q.paused is set.
func (q *queue) noteOverdue(jobs overdueJobs) {
	if jobs.n > 0 && !q.paused {
		q.overdue += jobs.n
		q.note(job{since: jobs.since})
	}
}
