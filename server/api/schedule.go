package api

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/url"

	"tercet.dev/tercet/server/wire"
)

func schedulePath(name string) string { return "/v1/schedules/" + url.PathEscape(name) }

// PutSchedule creates or replaces a schedule. With dryRun it only reports the change.
func (c *Client) PutSchedule(ctx context.Context, name string, spec wire.ScheduleSpec, dryRun bool) (wire.Schedule, error) {
	path := schedulePath(name)
	if dryRun {
		path += "?dryRun=true"
	}
	var body bytes.Buffer
	encoder := json.NewEncoder(&body)
	encoder.SetEscapeHTML(false) // it could take an XML body over the request's limit
	if err := encoder.Encode(spec); err != nil {
		return wire.Schedule{}, err
	}
	return call[wire.Schedule](ctx, c, request{method: http.MethodPut, path: path, header: http.Header{"Content-Type": {wire.MediaJSON}}, body: body.Bytes(), repeatable: true})
}

// SchedulePage returns up to 1,000 schedules whose names sort after a name.
func (c *Client) SchedulePage(ctx context.Context, after string) (wire.Schedules, error) {
	return get[wire.Schedules](ctx, c, page("/v1/schedules", after, 1000))
}

// Schedules returns all schedules, sorted by name.
func (c *Client) Schedules(ctx context.Context) (all []wire.Schedule, err error) {
	for after := ""; ; {
		p, err := c.SchedulePage(ctx, after)
		if err != nil {
			return nil, err
		}
		all, after = append(all, p.Schedules...), p.Next
		if after == "" {
			return all, nil
		}
	}
}

// Schedule returns one schedule.
func (c *Client) Schedule(ctx context.Context, name string) (wire.Schedule, error) {
	return get[wire.Schedule](ctx, c, schedulePath(name))
}

// SetSchedulePaused pauses or resumes a schedule.
func (c *Client) SetSchedulePaused(ctx context.Context, name string, paused bool) (wire.Schedule, error) {
	action := "/resume"
	if paused {
		action = "/pause"
	}
	return call[wire.Schedule](ctx, c, request{method: http.MethodPost, path: schedulePath(name) + action, repeatable: true})
}

// RunSchedule publishes a schedule's message once, now.
func (c *Client) RunSchedule(ctx context.Context, name string) (wire.ScheduleRun, error) {
	return call[wire.ScheduleRun](ctx, c, request{method: http.MethodPost, path: schedulePath(name) + "/run"})
}

// DeleteSchedule deletes a schedule.
func (c *Client) DeleteSchedule(ctx context.Context, name string) error {
	return c.json(ctx, request{method: http.MethodDelete, path: schedulePath(name)}, nil)
}
