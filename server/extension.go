package server

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access/need"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// An Extension adds routes under /v1 that another package handles. They get the same host, origin and token checks, body and
// concurrency limits, error responses and metrics as the built-in routes.
type Extension struct {
	Routes []Route
	// OpenAPI is a YAML document whose paths and components are merged into /v1/openapi.yaml. It must describe exactly the extension's
	// routes.
	OpenAPI []byte
	// Busy, if set, reports whether the extension has work in progress that the virtual clock must wait for.
	Busy func(context.Context) bool
	// Due, if set, is called at each step of the virtual clock. It runs the extension's work that is due, and returns the time until the
	// next, or false if there is none. The clock stops there, and stands still while the time is not positive.
	// It is not for applications.
	Due func(context.Context) (time.Duration, bool)
	// CheckHold, if set, may refuse a publish that asks to lease its own message, before anything is stored. deployment may be empty.
	CheckHold func(ctx context.Context, topic, group, deployment string) error
	// Prioritizes, if set, reports whether the extension will give a topic a group that delivers by priority. It is not for applications.
	Prioritizes func(ctx context.Context, topic string) (bool, error)
	// PlanRedrive, if set, returns the consequences of each step of a redrive, before that step. It is not for applications.
	PlanRedrive func(ctx context.Context, step *proto.Parked, first bool) []wire.Finding
	// Pages, if set, serves GET / and the paths below /console/. They need no token.
	Pages http.Handler
}

// Route is one method of one path.
type Route struct {
	// Method is the HTTP method. A GET route also serves HEAD.
	Method string
	// Pattern is the path, with variables in braces: "/v1/subscriptions/{id}". A variable matches one segment. {topic} and {group} are
	// validated as names, and Access is checked for that topic.
	Pattern string
	Access  Access
	// Scoped admits a token that has Access for any topic; Handle must then check each topic with Call.Allows. Otherwise a path
	// without {topic} needs Access for all topics.
	Scoped bool
	// Needs says whether the route works without a quorum. It is not for applications: their routes work
	// as far as they need no leader, once the node has loaded its tokens.
	Needs need.Need
	// Handle serves the request. The document is sent as JSON with the status, unless it is a Stream or the status is 204. A document
	// that is an http.Handler writes the whole response. An error is sent as an error response.
	Handle func(*Call) (status int, document any, err error)
}

// Call is one request to a Route.
type Call struct {
	x      *request.Context
	server *Server
}

// Context ends when the client disconnects or the request timeout passes.
func (c *Call) Context() context.Context { return c.x.R.Context() }

// Request returns the request. Its body is read with Decode.
func (c *Call) Request() *http.Request { return c.x.R }

// Param returns a variable of the pattern, decoded.
func (c *Call) Param(name string) string { return c.x.Param(name) }

// Query returns the URL's query parameters, without malformed ones.
func (c *Call) Query() url.Values { return c.x.R.URL.Query() }

// Decode reads the body as one JSON object into a struct, and rejects unknown fields. It may be called once.
func (c *Call) Decode(document any) error {
	if e := c.x.ReadJSON(document); e != nil {
		return e
	}
	return nil
}

// Allows returns an error unless the client has access on all topics that match pattern: a name, or a prefix followed by an asterisk.
func (c *Call) Allows(access Access, pattern string) error {
	if !c.x.Principal.AllowsPattern(access, pattern) {
		return request.Forbidden(access, pattern)
	}
	return nil
}

// AdmitPayloads returns an error unless the client may read stored values from this node's replica. A route that needs the scope
// receive has passed it.
func (c *Call) AdmitPayloads() error {
	if e := c.x.AdmitPayloads(); e != nil {
		return e
	}
	return nil
}

// Audit adds names and values to the audit line of a request that changes something. Quote a value that the client has chosen.
func (c *Call) Audit(namesAndValues ...any) { c.x.Audit = append(c.x.Audit, namesAndValues...) }

// NeedLevel returns an error unless the cluster has the feature level that something needs.
func (c *Call) NeedLevel(level uint32, what string) error {
	if e := c.x.NeedLevel(level, what); e != nil {
		return e
	}
	return nil
}

// Message returns the message, without a body, that a send with these headers would publish. It returns the send's error, and also rejects
// a header that a send would drop. The names must be in canonical form.
func (c *Call) Message(h http.Header) (proto.NewMessage, error) {
	for name, values := range h {
		switch {
		case !request.ValidToken(name):
			return proto.NewMessage{}, errs.New(errs.InvalidHeader, "%q is not a header name", name)
		case slices.ContainsFunc(values, func(v string) bool { return !request.ValidValue(v) }):
			return proto.NewMessage{}, errs.New(errs.InvalidHeader, "%s has a control character", name)
		case !interpreted(name) && (!stored(name) || c.server.dropped.has(name)):
			return proto.NewMessage{}, errs.New(errs.InvalidHeader, "%s is not stored with messages", name)
		}
	}
	m, e := parseMessage(h, c.server.dropped)
	if e != nil {
		return m, e
	}
	return m, nil
}

// CountPublish counts a publish of n bytes against the token's limits, as a send does. The bytes are
// refunded if Handle then returns an error that means that nothing happened.
func (c *Call) CountPublish(n int) error {
	if e := c.x.CountPublish(n); e != nil {
		return e
	}
	return nil
}

// Principal returns the authenticated client, or nil if authentication is off.
func (c *Call) Principal() *auth.Principal { return c.x.Principal }

// pagesPrefix is the path under which Extension.Pages is served.
const pagesPrefix = "/console/"

func (x *exchange) servePage() *errs.Error {
	x.s.pages.ServeHTTP(x.W, x.R)
	return nil
}

// serve runs Handle and writes its result.
func (r *Route) serve(x *exchange) *errs.Error {
	if e := x.TakeSlot(); e != nil {
		return e
	}
	parent := x.R.Context()
	ctx, cancel := x.CommandContext()
	defer cancel()
	x.R = x.R.WithContext(ctx)
	status, document, err := r.Handle(&Call{&x.Context, x.s})
	handler, handles := document.(http.Handler)
	switch stream, streamed := document.(Stream); {
	case err != nil:
		x.fail(errs.From(err)) // before cancel, which Fail would take for a disconnect
	case streamed:
		x.respondStream(parent, status, stream)
	case handles:
		handler.ServeHTTP(x.W, x.R)
	case status == http.StatusNoContent:
		x.WriteNoContent()
	default:
		x.WriteJSON(status, document)
	}
	return nil
}

// A Stream is a binary response body of any length, which a Route returns in place of a document. It is called exactly once.
// Its context ends when the client disconnects or the server drains. If it fails, the connection is aborted, so the client
// cannot mistake the response for a complete one.
type Stream func(ctx context.Context, w io.Writer) error

func (x *exchange) respondStream(ctx context.Context, status int, stream Stream) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(x.Drained, cancel)()
	x.SetHeaders([]string{wire.MediaOctets})
	x.W.Header().Set("X-Accel-Buffering", "no") // nginx would spool the response to its own disk
	x.W.WriteHeader(status)
	if err := stream(ctx, streamWriter{x}); err != nil {
		x.Log.Warn("response aborted", "path", x.Pattern, "request_id", x.RequestID(), "error", err)
		x.Aborted = true
	}
}

// streamWriteMin is the minimum size from which a write's deadline is computed. Even a short write can block behind a full socket
// buffer, and a backup client stops reading while it retries an upload.
const streamWriteMin = 1 << 20

// streamWriter sends each write at once, under the deadline for its size.
type streamWriter struct{ x *exchange }

func (w streamWriter) Write(p []byte) (int, error) {
	w.x.SetWriteDeadline(int64(max(len(p), streamWriteMin)))
	n, err := w.x.W.Write(p)
	if err != nil {
		return n, err
	}
	return n, http.NewResponseController(w.x.W).Flush()
}
