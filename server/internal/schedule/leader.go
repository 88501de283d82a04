package schedule

import (
	"context"
	"encoding/json"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
)

// The subjects of the requests that any node sends to the leader's scheduler.
const (
	statusSubject = "schedule status"
	flushSubject  = "schedule flush"
)

const (
	// askPause is the pause between attempts to reach the leader.
	askPause = 20 * time.Millisecond
	// flushTimeout is how long the leader waits for a pass that the virtual clock asked for. The clock then asks again.
	flushTimeout = time.Second
)

// status is what only the leader knows.
type status struct {
	// Now is the leader's time. A follower's may be behind it, and a cursor set from that could repeat a tick.
	Now time.Time `json:"now"`
	// Failures holds the errors of the requested schedules that are failing, by name.
	Failures map[string]failure `json:"failures,omitempty"`
}

// A failure is the error of a schedule at one revision.
type failure struct {
	Revision uint64 `json:"revision"`
	Error    string `json:"error"`
}

func (s *Scheduler) answerStatus(question []byte) ([]byte, error) {
	if _, ok := s.backend.Leading(); !ok {
		return nil, errs.Of(errs.NotLeader)
	}
	var names []string
	if err := json.Unmarshal(question, &names); err != nil {
		return nil, err
	}
	answer := status{Now: s.backend.WallTime().UTC(), Failures: map[string]failure{}}
	s.mu.Lock()
	for _, name := range names {
		if t := s.timers[name]; t.failure != "" {
			answer.Failures[name] = failure{t.revision, t.failure}
		}
	}
	s.mu.Unlock()
	return json.Marshal(answer)
}

// askStatus asks the leader for its time and the failures of some schedules. It waits through an election.
func (s *Scheduler) askStatus(ctx context.Context, names ...string) (answer status, err error) {
	question, err := json.Marshal(names)
	if err != nil {
		return answer, err
	}
	for {
		raw, err := s.backend.AskLeader(ctx, statusSubject, question)
		if err == nil {
			err = json.Unmarshal(raw, &answer)
			return answer, err
		}
		if !syncutil.Sleep(ctx, askPause) {
			return answer, errs.Of(errs.NoLeader).With(err)
		}
	}
}

// answerFlush publishes the ticks that are due. It returns the time until the next as a JSON number of nanoseconds, or null if there is none.
// Retries do not count, or a failing schedule would make the virtual clock crawl.
func (s *Scheduler) answerFlush([]byte) ([]byte, error) {
	done, timeout := make(chan struct{}), time.After(flushTimeout)
	select {
	case s.flushes <- done:
	case <-timeout:
		return nil, errs.Of(errs.RequestTimeout)
	}
	select {
	case <-done:
	case <-timeout:
		return nil, errs.Of(errs.RequestTimeout)
	}
	at := s.earliest(false)
	if _, ok := s.backend.Leading(); !ok {
		return nil, errs.Of(errs.NotLeader) // the timers may be gone
	}
	if at.IsZero() {
		return json.Marshal(nil)
	}
	return json.Marshal(at.Sub(s.backend.WallTime()))
}

// due implements server.Extension.Due. Until the leader has answered, it holds the clock.
func (s *Scheduler) due(ctx context.Context) (time.Duration, bool) {
	var wait *time.Duration
	if raw, err := s.backend.AskLeader(ctx, flushSubject, nil); err != nil || json.Unmarshal(raw, &wait) != nil {
		return 0, true
	}
	if wait == nil {
		return 0, false
	}
	return *wait, true
}
