package api

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"time"

	"tercet.dev/tercet/server/wire"
)

// ErrFinal marks a handler's error that no retry can fix.
var ErrFinal = errors.New("tercet: final error")

// NotRejected says why Reject can report false.
const NotRejected = "the final error counts as an ordinary failure, because the group keeps no dead letters"

type finalError struct{ error }

func (e finalError) Unwrap() error      { return e.error }
func (finalError) Is(target error) bool { return target == ErrFinal }

// Final returns an error with the text of err that also matches ErrFinal, or nil for nil.
func Final(err error) error {
	if err == nil {
		return nil
	}
	return finalError{err}
}

// Reject makes a message a dead letter, and reports whether the server did so. Otherwise it has the effect of Release.
func (c *Client) Reject(ctx context.Context, topic, group, receipt string, delay time.Duration, reason string) (bool, error) {
	body, err := json.Marshal(wire.Extend{VisibilityTimeoutSeconds: int64(delay / time.Second), Release: true, Reason: reason})
	if err != nil {
		return false, err
	}
	res, _, err := c.do(ctx, request{
		method: http.MethodPatch, path: leasePath(topic, group, receipt), body: body, copies: true,
		header: http.Header{"Content-Type": {wire.MediaJSON}, wire.HeaderReject: {"1"}},
	})
	if err != nil {
		return false, err
	}
	defer res.Body.Close()
	return res.Header.Get(wire.HeaderRejected) == "1", decode(res, nil)
}
