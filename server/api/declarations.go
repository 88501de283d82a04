package api

import (
	"context"
	"net/http"

	"tercet.dev/tercet/server/wire"
)

// Declarations returns what manifests have declared about the topics that the token may administer.
func (c *Client) Declarations(ctx context.Context) ([]wire.Declaration, error) {
	all, err := get[wire.Declarations](ctx, c, "/v1/declarations")
	return all.Declarations, err
}

// Declare replaces the declarations of the same source and topic. All must have one source.
func (c *Client) Declare(ctx context.Context, declarations []wire.Declaration) error {
	return c.change(ctx, http.MethodPost, "/v1/declarations", wire.Declarations{Declarations: declarations}, nil)
}
