package api

import (
	"context"
	"net/url"

	"tercet.dev/tercet/server/wire"
)

// ReadersAt asks the server at a base URL about its readers of a topic, or of a group if that is not empty. It does not retry.
func (c *Client) ReadersAt(ctx context.Context, base, topic, group string) (r wire.Readers, err error) {
	res, err := c.getAt(ctx, base, adminTopic(topic)+"/readers?group="+url.QueryEscape(group))
	if err != nil {
		return r, err
	}
	defer res.Body.Close()
	err = decode(res, &r)
	return r, err
}
