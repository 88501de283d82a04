package api

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

const (
	// failoverAfter is how long a publish tries the home's servers before it tries the neighbours as well.
	failoverAfter = 2 * time.Second
	// failoverFor is how long later publishes then go to the neighbours first. They forward them once the home is back.
	failoverFor = 10 * time.Second
)

// publish carries out a send or batch request, for the client's region if it has one.
func (c *Client) publish(ctx context.Context, q request) (res *http.Response, unknown bool, err error) {
	q.slots, q.copies = c.publishes, q.repeatable
	q.timeout = holdMax + stallAfter
	if len(c.neighbours) > 0 && q.repeatable {
		q.failover = q.path
	}
	if c.region != "" {
		q.path = "/regions/" + url.PathEscape(c.region) + q.path
	}
	return c.do(ctx, q)
}

// unavailable reports whether the error is about the server or its cluster, so that another region may do better.
func (e *Error) unavailable() bool {
	switch e.Code {
	case errs.NoLeader.String(), errs.NotLeader.String(), errs.Draining.String():
		return true
	}
	return e.Status == 0 || e.Status >= http.StatusInternalServerError
}

// failedOver reports whether a publish has recently needed the neighbours.
func (c *Client) failedOver() bool {
	at := c.failedOverAt.Load()
	return at != nil && time.Since(*at) < failoverFor
}

// viaNeighbours tries a publish once at each neighbour. Without a response, refusal is the last error that one of them returned
// about the publish, if any. unknown is set if an attempt may have succeeded.
func (c *Client) viaNeighbours(ctx context.Context, q request, unknown *bool) (res *http.Response, refusal *Error) {
	first := int(c.neighbour.Load())
	for i := range c.neighbours {
		at := (first + i) % len(c.neighbours)
		region := c.regionAt(ctx, c.neighbours[at])
		if region == "" {
			continue
		}
		q.path = "/regions/" + url.PathEscape(region) + q.failover
		res, e := c.once(ctx, c.neighbours[at], q)
		if e == nil {
			c.neighbour.Store(uint32(at))
			return res, nil
		}
		*unknown = *unknown || e.Outcome == errs.Unknown
		if !e.unavailable() || e.handshake {
			refusal = e
		}
	}
	return nil, refusal
}

// regionAt returns the client's region. If none was configured, it is the one under which a neighbour lists the client's
// servers, or empty.
func (c *Client) regionAt(ctx context.Context, neighbour *url.URL) string {
	if c.region != "" {
		return c.region
	}
	if found := c.foundRegion.Load(); found != nil {
		return *found
	}
	res, e := c.once(ctx, neighbour, request{method: http.MethodGet, path: "/v1/regions"})
	if e != nil {
		return ""
	}
	defer res.Body.Close()
	var regions wire.Regions
	if decode(res, &regions) != nil {
		return ""
	}
	for _, n := range regions.Neighbours {
		if slices.Contains(n.URLs, c.Server()) {
			c.foundRegion.Store(&n.Region)
			return n.Region
		}
	}
	return ""
}

// Regions returns the cluster's region and its neighbours.
func (c *Client) Regions(ctx context.Context) (wire.Regions, error) {
	return get[wire.Regions](ctx, c, "/v1/regions")
}

// Residency returns the residency of a topic, after setting it unless set is empty.
func (c *Client) Residency(ctx context.Context, topic, set string) (wire.Residency, error) {
	path := adminTopic(topic) + "/residency"
	if set == "" {
		return get[wire.Residency](ctx, c, path)
	}
	return call[wire.Residency](ctx, c, request{method: http.MethodPut, path: path, document: wire.Residency{Residency: set}, repeatable: true})
}
