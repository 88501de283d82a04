package access

import "context"

type monitorKey struct{}

// AsMonitor marks the requests of a node's own health checks. They have the scope monitor without a token.
func AsMonitor(ctx context.Context) context.Context {
	return context.WithValue(ctx, monitorKey{}, true)
}

// IsMonitor reports whether AsMonitor has marked ctx.
func IsMonitor(ctx context.Context) bool { return ctx.Value(monitorKey{}) != nil }
