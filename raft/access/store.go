package access

import (
	"context"
	"strings"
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

type pendingKey struct{}

// WithPending attaches the function that NotePending calls.
func WithPending(ctx context.Context, note func(nodes string)) context.Context {
	return context.WithValue(ctx, pendingKey{}, note)
}

// NotePending tells the request's client which nodes have not confirmed a revocation, unless there are none.
func NotePending(ctx context.Context, nodes string) {
	if note, ok := ctx.Value(pendingKey{}).(func(string)); ok && nodes != "" {
		note(nodes)
	}
}
