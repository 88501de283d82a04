package api

import (
	"context"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// slots bounds the requests in flight.
type slots struct {
	taken chan struct{}
	// patience is how long take waits while no request gets a response. Otherwise, behind silent servers,
	// a request would wait for the timeouts of all before it.
	patience  time.Duration
	responses atomic.Uint64
	// servedAt is when a request last ended for another reason than an outage.
	servedAt atomic.Pointer[time.Time]
}

// take waits for a slot. It returns since when the request's deadline counts: a wait behind requests that are served
// does not count, and one behind an outage does.
func (s *slots) take(ctx context.Context) (since time.Time, e *Error) {
	since = time.Now()
	select {
	case s.taken <- struct{}{}:
		return since, nil
	default:
	}
	for {
		before := s.responses.Load()
		select {
		case s.taken <- struct{}{}:
			if at := s.servedAt.Load(); at != nil && at.After(since) {
				since = *at
			}
			return since, nil
		case <-ctx.Done():
			return since, &Error{Outcome: errs.None, Cause: ctx.Err()}
		case <-time.After(s.patience):
			if s.responses.Load() == before {
				const text = "all connections are waiting for servers that do not respond"
				return since, &Error{Outcome: errs.None, Message: text}
			}
		}
	}
}

// release follows take, with the request's error.
func (s *slots) release(e *Error) {
	if e == nil || e.Status != 0 {
		s.responses.Add(1)
	}
	if e == nil || !e.unavailable() {
		s.servedAt.Store(new(time.Now()))
	}
	<-s.taken
}
