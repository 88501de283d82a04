package api

import (
	"context"
	"net/http"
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

// Jobs takes one step of a search, which ends at limit jobs. With a limit of 0 it only counts them. An empty state stands for all.
func (c *Client) Jobs(ctx context.Context, s wire.JobSearch, state string, limit int) (wire.JobPage, error) {
	query := url.Values{"queue": {s.Queue}, "limit": {strconv.Itoa(limit)}}
	for name, value := range map[string]string{"state": state, "id": s.ID, "text": s.Text, "cursor": s.Cursor} {
		if value != "" {
			query.Set(name, value)
		}
	}
	if s.DB != nil {
		query.Set("db", strconv.Itoa(*s.DB))
	}
	return get[wire.JobPage](ctx, c, "/v1/job-queues/jobs?"+query.Encode())
}

// RetryJobs retries one batch of the failed jobs that a search selects.
func (c *Client) RetryJobs(ctx context.Context, s wire.JobSearch) (wire.JobPage, error) {
	return call[wire.JobPage](ctx, c, request{method: http.MethodPost, path: "/v1/job-queues/retry", document: wire.JobRetry{JobSearch: s, All: s.ID == ""}})
}
