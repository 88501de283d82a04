package cell

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/access"
	"tercet.dev/tercet/internal/access/need"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/cellhttp"
	"tercet.dev/tercet/internal/forward"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/auth"
)

// Keys of the values that Admit puts into a request's context.
type (
	responseKey     struct{}
	firstAttemptKey struct{}
	regionKey       struct{}
	regionRetryKey  struct{}
)

// Admit implements cellhttp.Backend.
func (r *Router) Admit(response http.Header, in *http.Request, topic string, needs need.Need) (*http.Request, error) {
	if r.net.View().Cells == nil {
		return in, nil
	}
	ctx, path, reads := in.Context(), in.URL.Path, in.Method == http.MethodGet || in.Method == http.MethodHead
	switch {
	case path == "/v1/cells/join": // joining replaces the tokens, which must not end the request
		return in, r.net.AwaitCopies(ctx)
	case reads && topic != "":
		r.NoteUnavailable(response, topic)
	case reads && slices.ContainsFunc(mergedPaths, func(prefix string) bool { return strings.HasPrefix(path, prefix) }):
		setCells(response, cellhttp.HeaderUnavailable, r.down(r.net.View().IDs()))
	case !reads && strings.HasPrefix(path, "/v1/"):
		ctx = context.WithValue(ctx, responseKey{}, &changeResponse{header: response})
	case forward.Repeated(in.Header):
		ctx = context.WithValue(ctx, regionRetryKey{}, true)
	case in.Header.Get(cellhttp.HeaderFirstAttempt) == "true":
		ctx = context.WithValue(ctx, firstAttemptKey{}, true)
	}
	if strings.HasPrefix(path, "/regions/") && forward.FromNeighbour(in.Header) {
		ctx = context.WithValue(ctx, regionKey{}, true)
	}
	if needs == need.Local || needs == need.Stale && !r.Forwards() {
		return in, nil
	}
	ctx, err := r.net.Admit(ctx)
	if ctx != in.Context() {
		in = in.WithContext(ctx)
	}
	return in, err
}

// Forwards implements cellhttp.Backend.
func (r *Router) Forwards() bool { return r.net.View().Cells != nil && r.net.Quorum() == nil }

// Tokens returns the node as the source of stored tokens. It gives none before the node knows the
// other cells, because Admit cannot tell until then whether they are out of date.
func (r *Router) Tokens(store access.Store) auth.Backend { return tokenSource{r.node, store, r.net} }

type tokenSource struct {
	*raft.Node
	access.Store
	net *network.Network
}

// Query implements auth.Backend.
func (s tokenSource) Query(ctx context.Context, q engine.Query) (engine.Answer, error) {
	if !s.net.View().Loaded {
		if err := s.net.Load(ctx); err != nil {
			return engine.Answer{}, err
		}
	}
	return s.Node.Query(ctx, q)
}

// mergedPaths begin the paths whose responses are merged from all cells.
var mergedPaths = []string{"/v1/topics", "/v1/subscriptions", "/metrics/topics"}

// NoteUnavailable implements cellhttp.Backend.
func (r *Router) NoteUnavailable(response http.Header, topic string) {
	if rt := r.net.View().Route(topic); rt.Managed {
		setCells(response, cellhttp.HeaderUnavailable, r.down(rt.Holders()))
	}
}

// down returns those of the cells that this node cannot use.
func (r *Router) down(cells []route.Cell) []route.Cell {
	if r.net.Quorum() != nil {
		return cells
	}
	return slices.DeleteFunc(slices.Clone(cells), r.net.Up)
}

// A changeResponse is the response header of a request that changes something. Its handler may use
// several goroutines.
type changeResponse struct {
	mu     sync.Mutex
	header http.Header
}

// responseOf returns nil for any other request.
func responseOf(ctx context.Context) *changeResponse {
	r, _ := ctx.Value(responseKey{}).(*changeResponse)
	return r
}

func (r *changeResponse) name(header string, cells []route.Cell) {
	if r != nil {
		r.mu.Lock()
		defer r.mu.Unlock()
		setCells(r.header, header, cells)
	}
}

// notePending names in the response the cells that lack its change.
func notePending(ctx context.Context, cells []route.Cell) {
	responseOf(ctx).name(cellhttp.HeaderPending, cells)
}

func setCells(h http.Header, name string, cells []route.Cell) {
	if len(cells) == 0 {
		return
	}
	numbers := make([]string, len(cells))
	for i, cell := range cells {
		numbers[i] = strconv.Itoa(int(cell))
	}
	h.Set(name, strings.Join(numbers, ","))
}
