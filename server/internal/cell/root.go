package cell

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"slices"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/cellhttp"
)

// forwardedBodyMax exceeds the largest body that a /v1 route accepts, so that the root reports a body that is too large.
const forwardedBodyMax = 4 << 20

type httpRequest struct {
	Method, URL string
	Header      http.Header
	Body        []byte
	// Monitor passes on access.IsMonitor.
	Monitor bool `json:",omitempty"`
}

type httpResponse struct {
	Status int
	Body   []byte
	// Pending and PendingNodes are the values of cellhttp.HeaderPending and HeaderPendingNodes.
	Pending, PendingNodes string

	header http.Header
}

var askHTTP = network.Subject[httpRequest, *httpResponse]{Name: "http"}

// SetHandler names the node's HTTP server, which serves the requests that other cells pass on.
func (r *Router) SetHandler(h http.Handler) { r.handler.Store(&h) }

// AtRoot makes the root serve routes of an extension: those with the given patterns, or all. If they change a shared table, name it, and
// their responses wait briefly until the other cells have copied it.
func (r *Router) AtRoot(e server.Extension, table string, patterns ...string) server.Extension {
	e.Routes = slices.Clone(e.Routes)
	for i := range e.Routes {
		if len(patterns) == 0 || slices.Contains(patterns, e.Routes[i].Pattern) {
			e.Routes[i].Handle = r.atRoot(e.Routes[i].Handle, table, e.Routes[i].Needs)
		}
	}
	return e
}

// GuardCredentials makes a restored root refuse the PUT routes of an extension, with which a
// revoked token could create a credential.
func (r *Router) GuardCredentials(e server.Extension) server.Extension {
	e.Routes = slices.Clone(e.Routes)
	for i, guarded := range e.Routes {
		if guarded.Method != http.MethodPut {
			continue
		}
		e.Routes[i].Handle = func(c *server.Call) (int, any, error) {
			if err := r.net.Allows(c.Context(), network.ChangeShared); err != nil {
				return 0, nil, err
			}
			return guarded.Handle(c)
		}
	}
	return e
}

type handler = func(*server.Call) (int, any, error)

func (r *Router) atRoot(handle handler, table string, needs need.Need) handler {
	return func(c *server.Call) (int, any, error) {
		if needs.For(c.Query().Get("stale") == "true").Alone() && !known(r.net.View()) && !r.net.HasQuorum() { // loading the view needs a quorum
			return handle(c)
		}
		v, err := r.view(c.Context(), 0)
		if err != nil {
			return 0, nil, err
		}
		if err := r.net.Allows(c.Context(), network.UseOwnCell); err != nil {
			return 0, nil, err
		}
		if v.Self != route.Root {
			return r.passToRoot(c)
		}
		method := c.Request().Method
		changes := table != "" && method != http.MethodGet && method != http.MethodHead
		if err := r.net.Allows(c.Context(), network.ChangeShared); err != nil && changes {
			return 0, nil, err
		}
		status, document, err := handle(c)
		if err == nil && changes {
			notePending(c.Context(), r.control.Distribute(c.Context(), table, ""))
		}
		return status, document, err
	}
}

// passToRoot has a node of the root serve a request. That node checks the client's credentials again.
func (r *Router) passToRoot(c *server.Call) (int, any, error) {
	in := c.Request()
	out := httpRequest{Method: in.Method, URL: in.URL.RequestURI(), Header: http.Header{}, Monitor: access.IsMonitor(c.Context())}
	if out.Method == http.MethodHead {
		out.Method = http.MethodGet
	}
	for _, name := range []string{"Authorization", "Content-Type", "Content-Encoding", wire.HeaderRequestID} {
		if values := in.Header[name]; values != nil {
			out.Header[name] = values
		}
	}
	var err error
	if out.Body, err = io.ReadAll(io.LimitReader(in.Body, forwardedBodyMax)); err != nil {
		return 0, nil, errs.New(errs.InvalidBody, "the body cannot be read").With(err)
	}
	ask := askHTTP
	ask.Repeatable = out.Method == http.MethodGet
	response, err := ask.Ask(c.Context(), r.net, route.Root, out)
	if err != nil {
		return 0, nil, err
	}
	if own := network.RequestOf(c.Context()).Change; own != nil && response.Pending != "" {
		own.Header.Set(cellhttp.HeaderPending, response.Pending)
	}
	access.NotePending(c.Context(), response.PendingNodes)
	if response.Status < http.StatusBadRequest {
		return response.Status, json.RawMessage(response.Body), nil
	}
	var failure wire.Error
	_ = json.Unmarshal(response.Body, &failure) // without a code, it is an internal error
	code, _ := errs.ByName(failure.Code)
	return 0, nil, &errs.Error{Code: code, Message: failure.Error, Hint: failure.Hint}
}

func (r *Router) serveHTTP(ctx context.Context, in httpRequest) (out *httpResponse, err error) {
	if in.Monitor {
		ctx = access.AsMonitor(ctx)
	}
	handler := r.handler.Load()
	request, err := http.NewRequestWithContext(ctx, in.Method, "http://localhost"+in.URL, bytes.NewReader(in.Body))
	if err != nil || handler == nil {
		return nil, network.Unavailable(route.Root).With(err)
	}
	defer func() {
		if recover() != nil { // the server has logged it
			err = errs.Of(errs.Internal)
		}
	}()
	request.Header, out = in.Header, &httpResponse{Status: http.StatusOK, header: http.Header{}}
	(*handler).ServeHTTP(out, request)
	out.Pending, out.PendingNodes = out.header.Get(cellhttp.HeaderPending), out.header.Get(cellhttp.HeaderPendingNodes)
	return out, nil
}

// Header implements http.ResponseWriter.
func (w *httpResponse) Header() http.Header { return w.header }

// WriteHeader implements http.ResponseWriter.
func (w *httpResponse) WriteHeader(status int) { w.Status = status }

// Write implements http.ResponseWriter.
func (w *httpResponse) Write(p []byte) (int, error) {
	w.Body = append(w.Body, p...)
	return len(p), nil
}
