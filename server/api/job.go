package api

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"tercet.dev/tercet/server/wire"
)

// FindMessage returns the timeline and the body of a message in any topic that the token may read.
func (c *Client) FindMessage(ctx context.Context, id string, verify bool) (wire.Timeline, error) {
	return c.timeline(ctx, "/v1/messages/"+url.PathEscape(id), verify)
}

func jobPath(topic, group, id string) string {
	return adminGroup(topic, group) + "/messages/" + url.PathEscape(id)
}

// CancelJob cancels a message in one group.
func (c *Client) CancelJob(ctx context.Context, topic, group, id string) error {
	return c.changeMessage(ctx, request{method: http.MethodPost, path: jobPath(topic, group, id) + "/cancel", copies: true})
}

// RetryJob makes a waiting message or a dead letter ready in one group.
func (c *Client) RetryJob(ctx context.Context, topic, group, id string) error {
	return c.changeMessage(ctx, request{method: http.MethodPost, path: jobPath(topic, group, id) + "/retry"})
}

// CancelJobs cancels up to limits.ParkedPerCommandMax messages in one group. If the request had to be repeated, the count may be too low.
func (c *Client) CancelJobs(ctx context.Context, topic, group string, what wire.Cancel) (wire.Cancelled, error) {
	return call[wire.Cancelled](ctx, c, request{method: http.MethodPost, path: adminGroup(topic, group) + "/cancel", document: what, repeatable: true})
}

// A SnoozeError is a handler's request to get its message again after Delay, without a failure.
type SnoozeError struct {
	Delay time.Duration
	// Key pauses the message's key too. Reason is recorded as the message's last error.
	Key    bool
	Reason string
}

// Error implements error.
func (e *SnoozeError) Error() string { return fmt.Sprintf("snoozed for %s", e.Delay) }

// Snooze ends a lease without using up a delivery. The message is delivered again after the delay. A warning says why
// its key could not be paused.
func (c *Client) Snooze(ctx context.Context, topic, group, receipt string, s SnoozeError) (warning string, _ error) {
	return c.snooze(ctx, leasePath(topic, group, receipt), s, http.Header{})
}

// HandOffFor is Snooze for a message that no handler has seen. A suspect stays one.
func (c *Client) HandOffFor(ctx context.Context, topic, group, receipt string, delay time.Duration) error {
	_, err := c.snooze(ctx, leasePath(topic, group, receipt), SnoozeError{Delay: delay}, http.Header{wire.HeaderHandoff: {"1"}})
	return err
}

// Interrupt releases a message whose handler the worker's stop has ended. The reason is recorded if that uses up a delivery.
func (c *Client) Interrupt(ctx context.Context, topic, group, receipt, reason string) error {
	return c.json(ctx, request{
		method: http.MethodPatch, path: leasePath(topic, group, receipt), copies: true,
		header: http.Header{wire.HeaderInterrupted: {"1"}}, document: wire.Extend{Release: true, Reason: reason},
	}, nil)
}

func (c *Client) snooze(ctx context.Context, path string, s SnoozeError, header http.Header) (warning string, _ error) {
	header[wire.HeaderSnooze] = []string{"1"}
	if s.Key {
		header[wire.HeaderSnooze] = []string{wire.SnoozeKey}
	}
	release := wire.Extend{VisibilityTimeoutSeconds: int64(s.Delay / time.Second), Release: true, Reason: s.Reason}
	res, _, err := c.do(ctx, request{method: http.MethodPatch, path: path, header: header, document: release, repeatable: true, copies: true})
	if err != nil {
		return "", err
	}
	defer res.Body.Close()
	return res.Header.Get(wire.HeaderWarning), decode(res, nil)
}
