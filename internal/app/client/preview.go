package client

import (
	"context"
	"net/http"
	"net/url"
)

// ForgetPreview deletes the application records of a preview.
func (c *Client) ForgetPreview(ctx context.Context, name string) error {
	return c.json(ctx, request{method: http.MethodDelete, path: "/v1/applications?preview=" + url.QueryEscape(name), repeatable: true}, nil)
}
