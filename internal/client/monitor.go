package client

import (
	"context"
	"io"
	"net/http"
	"net/url"
)

// Servers returns the base URLs that the client was created with.
func (c *Client) Servers() []string {
	bases := make([]string, len(c.bases))
	for i, u := range c.bases {
		bases[i] = u.String()
	}
	return bases
}

// Metrics returns the Prometheus metrics of the server at a base URL, which need not be one of Servers. It does not retry.
func (c *Client) Metrics(ctx context.Context, base string) ([]byte, error) {
	u, err := url.Parse(base)
	if err != nil {
		return nil, err
	}
	res, e := c.once(ctx, u, request{method: http.MethodGet, path: "/metrics", short: true})
	if e != nil {
		return nil, e
	}
	defer res.Body.Close()
	return io.ReadAll(res.Body)
}
