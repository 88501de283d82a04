package access

import (
	"context"
	"net/http"
	"strings"

	"tercet.dev/tercet/server/wire/cellhttp"
)

// Store is implemented by a backend that keeps credentials across restarts, and knows the other nodes.
type Store interface {
	// Persist restores a table, and saves its changes from now on.
	Persist(t *Table)
	// Distribute has all nodes load a table that has changed. After a revocation it returns those that
	// have not confirmed, once their leases have ended.
	Distribute(ctx context.Context, table string, revokes bool) (pending []string)
	// Pending returns the members that still lack a revocation.
	Pending() []string
}

// Distribute calls Store.Distribute if the backend has it, and NotePending.
func Distribute(ctx context.Context, backend any, table string, revokes bool) {
	if s, ok := backend.(Store); ok {
		NotePending(ctx, strings.Join(s.Distribute(ctx, table, revokes), ","))
	}
}

type responseKey struct{}

// WithResponse attaches the header of an HTTP response, for NotePending.
func WithResponse(ctx context.Context, h http.Header) context.Context {
	return context.WithValue(ctx, responseKey{}, h)
}

// NotePending sets cellhttp.HeaderPendingNodes in the request's response, unless nodes is empty.
func NotePending(ctx context.Context, nodes string) {
	if h, ok := ctx.Value(responseKey{}).(http.Header); ok && nodes != "" {
		h.Set(cellhttp.HeaderPendingNodes, nodes)
	}
}
