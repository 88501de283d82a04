package client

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
}

func (s *slots) take(ctx context.Context) *Error {
	select {
	case s.taken <- struct{}{}:
		return nil
	default:
	}
	for {
		before := s.responses.Load()
		select {
		case s.taken <- struct{}{}:
			return nil
		case <-ctx.Done():
			return &Error{Outcome: errs.None, Cause: ctx.Err()}
		case <-time.After(s.patience):
			if s.responses.Load() == before {
				return &Error{Outcome: errs.None, Message: "all connections are waiting for servers that do not respond"}
			}
		}
	}
}

// release follows take, with the request's error.
func (s *slots) release(e *Error) {
	if e == nil || e.Status != 0 {
		s.responses.Add(1)
	}
	<-s.taken
}
