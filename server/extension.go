package server

import (
	"context"
	"net/http"
	"net/url"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/internal/request"
)

// An Extension adds paths below /v1 that another part of the node answers. They go through the same checks as the
// server's own: hosts, origins, tokens, bounds on bodies and on commands in progress, error documents, metrics.
type Extension struct {
	Routes []Route
	// OpenAPI is a YAML document whose paths and components are merged into the one that /v1/openapi.yaml shows. Each
	// route has to stand in it, and nothing else.
	OpenAPI []byte
	// Busy, if set, reports whether it is in the middle of something that the virtual clock is to wait for.
	Busy func(context.Context) bool
	// CheckHold, if set, may refuse a send with a hold before anything is stored. deployment is empty for a message without one.
	CheckHold func(ctx context.Context, topic, group, deployment string) error
	// Pages, if set, serves GET / in place of the status page, and the paths below /console/. They need no token.
	Pages http.Handler
}

// Route is one method of one path.
type Route struct {
	// Method is the HTTP method. GET answers HEAD as well.
	Method string
	// Pattern is the path with its variables: "/v1/subscriptions/{id}". Each is one segment, decoded. The variables {topic}
	// and {group} are checked to be names, and access is asked for that topic.
	Pattern string
	Access  Access
	// Scoped leaves the choice of topics to Handle, which asks Call.Allows: some access of the kind is enough to get
	// there. Without it, a path without {topic} needs the access to everything.
	Scoped bool
	// Handle answers. The document is written as JSON with the status, unless it is a Stream; 204 has none. An error becomes an error document.
	Handle func(*Call) (status int, document any, err error)
}

// Call is one request to a Route.
type Call struct{ x *request.Context }

// Context ends when the client has gone or the time for a command is over.
func (c *Call) Context() context.Context { return c.x.R.Context() }

// Request returns the request. Its body is read with Decode.
func (c *Call) Request() *http.Request { return c.x.R }

// Param returns a variable of the pattern, decoded.
func (c *Call) Param(name string) string { return c.x.Param(name) }

// Query returns the parameters behind the question mark; those that are not well formed are left out.
func (c *Call) Query() url.Values { return c.x.R.URL.Query() }

// Decode reads the body as one JSON object into a struct and refuses members that it does not have. It may be called
// once.
func (c *Call) Decode(document any) error {
	if e := c.x.ReadJSON(document); e != nil {
		return e
	}
	return nil
}

// Allows returns an error unless the client has the access to all topics of a pattern: a name, or a prefix followed by
// an asterisk.
func (c *Call) Allows(access Access, pattern string) error {
	if !c.x.Principal.AllowsPattern(access, pattern) {
		return request.Forbidden(access, pattern)
	}
	return nil
}

// Principal is who asks; nil while no authentication is configured.
func (c *Call) Principal() *auth.Principal { return c.x.Principal }

// pagesPrefix is where the files of Extension.Pages are.
const pagesPrefix = "/console/"

func (x *exchange) servePage() { x.s.pages.ServeHTTP(x.W, x.R) }

// serve runs Handle and writes its result.
func (r *Route) serve(x *exchange) {
	if e := x.TakeSlot(); e != nil {
		x.fail(e)
		return
	}
	parent := x.R.Context()
	ctx, cancel := x.CommandContext()
	defer cancel()
	x.R = x.R.WithContext(ctx)
	status, document, err := r.Handle(&Call{&x.Context})
	switch stream, streamed := document.(Stream); {
	case err != nil:
		x.fail(errs.From(err))
	case streamed:
		x.respondStream(parent, status, stream)
	case status == http.StatusNoContent:
		x.WriteNoContent()
	default:
		x.WriteJSON(status, document)
	}
}
