package api

import (
	"context"
	"errors"
	"net/http"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// WithKey returns a copy of a message's headers that gives it a key.
func WithKey(h http.Header, key string) http.Header {
	h = h.Clone()
	if h == nil {
		h = make(http.Header, 1)
	}
	h.Set(wire.HeaderKey, key)
	return h
}

// Complete acknowledges a message that has been handled. If messages with its concurrency key were coalesced into the delivery, it
// releases the message instead: the next delivery covers them.
func (c *Client) Complete(ctx context.Context, topic, group, receipt string) error {
	err := c.Acknowledge(ctx, topic, group, receipt)
	if e, ok := errors.AsType[*Error](err); ok && e.Code == errs.CoalescedPending.String() {
		return c.releaseCoalesced(ctx, topic, group, receipt)
	}
	return err
}

func (c *Client) releaseCoalesced(ctx context.Context, topic, group, receipt string) error {
	return c.Release(ctx, topic, group, receipt, 0, "messages with its concurrency key were coalesced into the delivery")
}

// HandOff gives back a message that no handler has seen. That uses up none of its deliveries, except on a gateway.
func (c *Client) HandOff(ctx context.Context, topic, group, receipt string) error {
	err := c.json(ctx, request{
		method: http.MethodPatch, path: leasePath(topic, group, receipt), repeatable: true, copies: true,
		header: http.Header{"Content-Type": {wire.MediaJSON}, wire.HeaderHandoff: {"1"}},
		body:   []byte(`{"visibilityTimeoutSeconds":0,"release":true}`),
	}, nil)
	if errors.Is(err, errs.Of(errs.Unsupported)) {
		return c.Release(ctx, topic, group, receipt, 0, "")
	}
	return err
}

// GroupKeys lists the blocked and the busiest keys of a group.
func (c *Client) GroupKeys(ctx context.Context, topic, group string) (wire.GroupKeys, error) {
	return get[wire.GroupKeys](ctx, c, adminGroup(topic, group)+"/keys")
}
