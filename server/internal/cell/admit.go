package cell

import (
	"context"
	"net/http"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire/cellhttp"
	"tercet.dev/tercet/server/wire/forward"
)

// Admit implements request.Cells.
func (r *Router) Admit(response http.Header, in *http.Request, topic string, needs need.Need) (*http.Request, error) {
	if r.net.View().Cells == nil {
		return in, nil
	}
	ctx, path, reads := in.Context(), in.URL.Path, in.Method == http.MethodGet || in.Method == http.MethodHead
	request := network.Request{FromRegion: strings.HasPrefix(path, "/regions/") && forward.FromNeighbour(in.Header)}
	switch {
	case path == "/v1/cells/join": // joining replaces the tokens, which must not end the request
		return in, r.net.Allows(ctx, network.Authenticate)
	case reads && topic != "":
		r.NoteUnavailable(response, topic)
	case reads && slices.ContainsFunc(mergedPaths, func(prefix string) bool { return strings.HasPrefix(path, prefix) }):
		r.noteDown(response, r.net.View().IDs())
	case !reads && strings.HasPrefix(path, "/v1/"):
		request.Change = &network.Response{Header: response}
	case forward.Repeated(in.Header):
		request.Repeated = true
	case in.Header.Get(cellhttp.HeaderFirstAttempt) == "true":
		request.FirstAttempt = true
	}
	if needs == need.Local || needs == need.Stale && !r.Forwards() {
		return in, nil
	}
	ctx, err := r.net.Begin(ctx, request)
	if ctx != in.Context() {
		in = in.WithContext(ctx)
	}
	return in, err
}

// Forwards implements request.Cells.
func (r *Router) Forwards() bool { return r.net.View().Cells != nil && r.net.HasQuorum() }

// LowestLevel implements request.Cells.
func (r *Router) LowestLevel() uint32 {
	if v := r.net.View(); len(v.Cells) > 1 { // a cell without others records no level
		return min(v.Level(), r.node.FeatureLevel())
	}
	return r.node.FeatureLevel()
}

// Tokens returns the node as the source of stored tokens. It gives none before the node knows the
// other cells, because Admit cannot tell until then whether they are out of date.
func (r *Router) Tokens() auth.Backend { return tokenSource{r.node, r.net} }

type tokenSource struct {
	*raft.Node
	net *network.Network
}

// Query implements auth.Backend.
func (s tokenSource) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	if !s.net.View().Loaded {
		if err := s.net.Load(ctx); err != nil {
			return proto.Answer{}, err
		}
	}
	return s.Node.Query(ctx, q)
}

// mergedPaths begin the paths whose responses are merged from all cells.
var mergedPaths = []string{"/v1/topics", "/v1/groups", "/v1/subscriptions", "/metrics/topics"}

// NoteUnavailable implements request.Cells.
func (r *Router) NoteUnavailable(response http.Header, topic string) {
	if rt := r.net.View().Route(topic); rt.Managed {
		r.noteDown(response, rt.Holders())
	}
}

// noteDown names in a response those of the cells that this node cannot use.
func (r *Router) noteDown(response http.Header, cells []route.Cell) {
	if r.net.HasQuorum() {
		cells = slices.DeleteFunc(slices.Clone(cells), r.net.Up)
	}
	(&network.Response{Header: response}).SetCells(cellhttp.HeaderUnavailable, cells)
}

// notePending names in the response the cells that lack its change.
func notePending(ctx context.Context, cells []route.Cell) {
	network.RequestOf(ctx).Change.SetCells(cellhttp.HeaderPending, cells)
}
