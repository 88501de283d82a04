package client

import (
	"context"
	"net/http"

	"tercet.dev/tercet/server/wire"
)

// WithKey returns a copy of a message's headers that gives it a key.
func WithKey(h http.Header, key string) http.Header {
	if h = h.Clone(); h == nil {
		h = make(http.Header, 1)
	}
	h.Set(wire.HeaderKey, key)
	return h
}

// GroupKeys lists the blocked and the busiest keys of a group.
func (c *Client) GroupKeys(ctx context.Context, topic, group string) (keys wire.GroupKeys, err error) {
	err = c.json(ctx, request{method: http.MethodGet, path: adminGroup(topic, group) + "/keys"}, &keys)
	return keys, err
}
