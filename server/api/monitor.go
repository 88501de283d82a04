package api

import (
	"context"
	"io"
	"net/http"
	"net/url"

	"tercet.dev/tercet/server/wire"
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
	return c.ReadAt(ctx, base, "/metrics")
}

// ReadAt returns the body of a GET at a base URL, like Metrics.
func (c *Client) ReadAt(ctx context.Context, base, path string) ([]byte, error) {
	res, err := c.getAt(ctx, base, path)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	return io.ReadAll(res.Body)
}

// ClusterAt is Cluster of the server at a base URL, which need not be one of Servers. It does not retry.
func (c *Client) ClusterAt(ctx context.Context, base string) (s wire.Cluster, err error) {
	res, err := c.getAt(ctx, base, "/v1/cluster")
	if err != nil {
		return s, err
	}
	defer res.Body.Close()
	err = decode(res, &s)
	return s, err
}

func (c *Client) getAt(ctx context.Context, base, path string) (*http.Response, error) {
	u, err := url.Parse(base)
	if err != nil {
		return nil, err
	}
	res, e := c.once(ctx, u, request{method: http.MethodGet, path: path, short: true})
	if e != nil {
		return nil, e
	}
	return res, nil
}
