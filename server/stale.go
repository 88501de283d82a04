package server

import (
	"context"
	"net/http"

	"tercet.dev/tercet/engine"
)

// readState runs a query for a route below /v1/topics. A GET with ?stale=true reads this node's copy, which needs no quorum and may lack
// recent changes.
func (x *exchange) readState(ctx context.Context, q engine.Query) (engine.Answer, error) {
	if b, ok := x.s.backend.(staleReader); ok && x.r.Method == http.MethodGet && x.r.URL.Query().Get("stale") == "true" {
		return b.StaleQuery(q)
	}
	return x.s.backend.Query(ctx, q)
}
