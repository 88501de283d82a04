package api

import (
	"context"
	"net/url"
)

// GroupActivity is what a node's console knows about a group's handlers.
type GroupActivity struct {
	// State is "stalled" if messages are ready, and none was delivered or acknowledged for a minute.
	State    string `json:"state"`
	Inflight int    `json:"inflight"`
	// OldestRunning is zero if the node found none.
	OldestRunning struct {
		MessageID string  `json:"messageId"`
		Consumer  string  `json:"consumer"`
		Valkey    bool    `json:"valkey"`
		Seconds   float64 `json:"seconds"`
	} `json:"oldestRunning"`
}

// GroupActivity reads a group from the console's API.
func (c *Client) GroupActivity(ctx context.Context, topic, group string) (GroupActivity, error) {
	path := "/v1/console/topics/" + url.PathEscape(topic) + "?group=" + url.QueryEscape(group)
	page, err := get[struct{ Groups []GroupActivity }](ctx, c, path)
	if len(page.Groups) == 0 {
		return GroupActivity{}, err
	}
	return page.Groups[0], err
}
