package api

import (
	"context"
	"net/url"
	"strconv"

	"tercet.dev/tercet/server/wire"
)

// JobQueues returns up to limit queues of job frameworks. Names and the glob pattern select among them, unless they are empty.
func (c *Client) JobQueues(ctx context.Context, names []string, pattern string, limit int) (wire.JobQueues, error) {
	query := url.Values{"queue": names, "limit": {strconv.Itoa(limit)}}
	if pattern != "" {
		query.Set("match", pattern)
	}
	return get[wire.JobQueues](ctx, c, "/v1/job-queues?"+query.Encode())
}
