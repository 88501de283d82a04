// Package passthrough decides whether a command or transaction runs in Tercet or on the upstream,
// checks what it forwards against the ACL, and hands it to package proxy.
package passthrough

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/upstream/proxy"
)

// Router is what all clients of an upstream share.
type Router struct {
	Pool *proxy.Pool
	// Keep has the patterns of the keys that are stored in Tercet.
	Keep []string
	// KeyTable fetches the upstream's COMMAND table.
	KeyTable func(context.Context) (map[string]UpstreamCommand, error)

	known atomic.Pointer[map[string]UpstreamCommand] // the result of KeyTable
	plain atomic.Pointer[map[string]*plainCommand]   // the commands that may take the fast path
	// mu serializes calls of KeyTable. failed and at are the error and time of the last.
	mu     sync.Mutex
	failed error
	at     time.Time
}

// upstreamCommands returns the upstream's COMMAND table. Once it has succeeded, commands can be forwarded.
func (r *Router) upstreamCommands() (map[string]UpstreamCommand, error) {
	if table := r.known.Load(); table != nil {
		return *table, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if table := r.known.Load(); table != nil {
		return *table, nil
	}
	if r.failed != nil && time.Since(r.at) < proxy.RetryAfter {
		return nil, r.failed
	}
	ctx, cancel := context.WithTimeout(context.Background(), proxy.DialTimeout)
	defer cancel()
	table, err := r.KeyTable(ctx)
	if err == nil {
		err = r.Pool.LoadShards(ctx)
	}
	r.failed, r.at = err, time.Now()
	if err == nil {
		r.known.Store(&table)
		r.plain.Store(plainCommands(table))
	}
	return table, err
}

// isLocalKey reports whether a key is stored in Tercet. A "{stream}:tercet:…" key, such as the bridge's record, goes with its stream.
func (r *Router) isLocalKey(key []byte) bool {
	if name, rest, ok := bytes.Cut(key, []byte("}")); ok && len(name) > 1 && name[0] == '{' && bytes.HasPrefix(rest, []byte(":tercet:")) {
		key = name[1:]
	}
	return slices.ContainsFunc(r.Keep, func(p string) bool { return acl.Match(p, string(key)) })
}

// isLocalPrefix reports whether all keys with this prefix are stored in Tercet.
func (r *Router) isLocalPrefix(prefix string) bool {
	return slices.ContainsFunc(r.Keep, func(p string) bool {
		return strings.HasSuffix(p, "*") && !strings.HasSuffix(p, `\*`) && acl.Match(p, prefix)
	})
}

// RefuseTracking returns the error for CLIENT TRACKING options that cannot work with an upstream, or "". BCAST cannot see changes to
// upstream keys. REDIRECT cannot work because channels belong to the upstream, and the invalidation could arrive before the read's reply.
func (r *Router) RefuseTracking(bcast bool, prefixes []string, redirect bool) string {
	switch {
	case r == nil:
		return ""
	case bcast && (len(prefixes) == 0 || slices.ContainsFunc(prefixes, func(p string) bool { return !r.isLocalPrefix(p) })):
		return "ERR with --upstream, BCAST covers only keys stored in Tercet: give a PREFIX whose keys all match " + strings.Join(r.Keep, " ")
	case redirect:
		return "ERR with --upstream, invalidations cannot be redirected: use RESP3 (HELLO 3)"
	}
	return ""
}
