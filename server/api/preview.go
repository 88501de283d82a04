package api

import (
	"context"
	"net/http"
	"net/url"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
)

// TopicsOfAllCells is Topics, but fails instead of leaving out a cell that is down.
func (c *Client) TopicsOfAllCells(ctx context.Context, after string, limit int) (topics wire.Topics, _ error) {
	res, _, err := c.do(ctx, request{method: http.MethodGet, path: page("/v1/topics", after, limit)})
	if err != nil {
		return topics, err
	}
	defer res.Body.Close()
	if cells := res.Header.Get(cellhttp.HeaderUnavailable); cells != "" {
		return topics, &Error{Status: http.StatusServiceUnavailable, Message: "cannot list the topics while cell " + cells + " is down"}
	}
	err = decode(res, &topics)
	return topics, err
}

// ForgetPreview deletes the application records of a preview.
func (c *Client) ForgetPreview(ctx context.Context, name string) error {
	return c.json(ctx, request{method: http.MethodDelete, path: "/v1/applications?preview=" + url.QueryEscape(name), repeatable: true}, nil)
}

// PreviewSources returns the sources that were applied as a preview.
func (c *Client) PreviewSources(ctx context.Context, name string) ([]string, error) {
	var out wire.PreviewSources
	err := c.json(ctx, request{method: http.MethodGet, path: "/v1/applications?preview=" + url.QueryEscape(name)}, &out)
	return out.Sources, err
}
