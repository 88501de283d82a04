package client

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/api/worker"
)

// The classes of errors, for [errors.Is]. An [Error] belongs to at most one. Only after ErrOutcomeUnknown may a failed request
// have had an effect.
var (
	// ErrInvalid means that the request is malformed or outside a limit. Repeating it does not help.
	ErrInvalid = errors.New("tercet: invalid request")
	// ErrTooLarge means that a message or batch is larger than the cluster or the topic allows.
	ErrTooLarge = errors.New("tercet: message too large")
	// ErrUnauthorized means that the token is missing, invalid, or lacks the scope.
	ErrUnauthorized = errors.New("tercet: not authorized")
	// ErrUnavailable means that no node could serve the request now: none was reachable, there was no quorum, or a disk, topic or
	// quota was full. It is safe to try again later.
	ErrUnavailable = errors.New("tercet: unavailable")
	// ErrOutcomeUnknown means that the request may have been carried out. Repeat a publish with the same idempotency key.
	ErrOutcomeUnknown = errors.New("tercet: outcome unknown")
)

// ErrLeaseLost is the [context.Cause] of a handler's context when the message's lease could not be renewed. Another consumer
// may be processing the message.
var ErrLeaseLost = worker.ErrLeaseLost

// Error is a failed request. If the request's context ended, errors.Is also matches the context's error.
type Error struct {
	// Code is the stable error code of the HTTP API, such as "topic_full". It is empty if no node responded.
	Code string
	// Message describes the error.
	Message string
	// Hint is the node's advice on what to do. It may be empty.
	Hint string
	// RequestID finds the request in the node's log. It may be empty.
	RequestID string
	// RetryAfter is how long the node asked the client to wait, or zero.
	RetryAfter time.Duration

	causes []error
}

// Error returns the message.
func (e *Error) Error() string { return "tercet: " + e.Message }

// Unwrap returns the error's class and its underlying causes.
func (e *Error) Unwrap() []error { return e.causes }

func invalid(format string, args ...any) error {
	return &Error{Code: errs.BadRequest.String(), Message: fmt.Sprintf(format, args...), causes: []error{ErrInvalid}}
}

// convert turns the internal error of a request made under ctx into this package's public error type.
func convert(ctx context.Context, err error) error {
	e, ok := errors.AsType[*api.Error](err)
	if !ok {
		return err
	}
	out := &Error{Code: e.Code, Message: e.Error(), Hint: e.Body.Hint, RequestID: e.RequestID, RetryAfter: e.RetryAfter}
	if e.Outcome == errs.Unknown {
		out.Message += " (outcome unknown)"
	}
	out.causes = slices.DeleteFunc([]error{classOf(e), e.Cause, ctx.Err()}, func(err error) bool { return err == nil })
	return out
}

func classOf(e *api.Error) error {
	switch {
	case e.Outcome == errs.Unknown:
		return ErrOutcomeUnknown
	case e.Misconfigured():
		return nil
	}
	switch e.Status {
	case http.StatusBadRequest:
		return ErrInvalid
	case http.StatusRequestEntityTooLarge:
		return ErrTooLarge
	case http.StatusUnauthorized, http.StatusForbidden:
		return ErrUnauthorized
	case 0, http.StatusRequestTimeout, http.StatusTooManyRequests, http.StatusServiceUnavailable:
		return ErrUnavailable
	}
	return nil
}
