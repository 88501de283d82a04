package server

import (
	"context"
	"errors"
	"net/http"
	"runtime/debug"
	"strconv"
	"sync"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/auth"
	"tercet.dev/tercet/server/wire"
)

// headerCountMax bounds the distinct headers of a request.
const headerCountMax = 256

// exchange is one request and its answer.
type exchange struct {
	s     *Server
	w     http.ResponseWriter
	r     *http.Request
	start time.Time

	op      op
	outcome outcome
	// waits is set for a receive that may wait for messages: its duration says nothing.
	waits bool
	// close ends the connection after the answer.
	close bool
	// aborted ends the connection at once: what was written of the answer is not to be taken for all of it.
	aborted bool
	// allow lists the path's methods, for 405.
	allow string
	id    string

	// From the path, decoded and checked. tail is a message id or a receipt handle of the queue protocol; path and params
	// are those of /v1.
	topic, group, tail string
	path               *adminPath
	params             []string
	// receiptEnd is what the receipt handles in the answer end with.
	receiptEnd string

	// principal is who asks; nil may do everything.
	principal *auth.Principal
	// metered is what a publish was counted for.
	metered auth.Use
	// regional is set for a publish that involves another region.
	regional *regional
	// hold is set for a send whose message is leased to its sender.
	hold *hold

	// bytes is what this request holds of the budget of bytes in memory.
	bytes int64
	// slot is set while this request holds one of the slots for commands.
	slot bool
}

var exchanges = sync.Pool{New: func() any { return new(exchange) }}

// ServeHTTP implements http.Handler.
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	x := exchanges.Get().(*exchange)
	*x = exchange{s: s, w: w, r: r, start: time.Now()}
	defer func() {
		if p := recover(); p != nil {
			// A mistake of ours costs this request and its connection, and is not kept quiet.
			if e, ok := p.(error); !ok || !errors.Is(e, http.ErrAbortHandler) {
				s.log.Error("panic in a request", "op", x.op.String(), "panic", p, "stack", string(debug.Stack()))
			}
			x.release()
			panic(http.ErrAbortHandler)
		}
	}()
	x.serve()
	if x.aborted {
		s.metrics.observe(x)
		panic(http.ErrAbortHandler) // the deferred call releases x
	}
	x.release()
	s.metrics.observe(x)
	*x = exchange{}
	exchanges.Put(x)
}

// serve checks what every request has in common and hands it to its handler.
func (x *exchange) serve() {
	s, r := x.s, x.r
	if s.Draining() {
		x.w.Header()["Connection"] = connectionClose
		x.close = true
	}
	if len(r.Header) > headerCountMax {
		x.close = true
		x.fail(errs.New(errs.BadRequest, "more than %d headers", headerCountMax))
		return
	}
	handle, access, e := x.route()
	// Load balancers probe with HTTP/1.0 and no Host, which no browser can send.
	if e == nil && (x.op != opHealth || r.Host != "") {
		e = s.checkHost(r)
	}
	if e == nil {
		e = checkOrigin(r)
	}
	if e == nil && s.authorizer != nil && access != 0 {
		e = x.authorize(access)
	}
	if e != nil {
		x.fail(e)
		return
	}
	if access != 0 {
		s.unknown.check(r.Header)
	}
	handle(x)
	if x.path != nil && r.Method != http.MethodGet && r.Method != http.MethodHead {
		x.audit()
	}
}

// audit leaves a line in the log for every change that was asked for below /v1.
func (x *exchange) audit() {
	who := "anybody"
	if x.principal != nil {
		who = x.principal.Name
	}
	at := make([]any, 0, 16)
	at = append(at, "who", strconv.Quote(who), "did", x.r.Method+" "+x.path.pattern, "outcome", outcomeNames[x.outcome], "request_id", x.requestID())
	i := 0
	for _, s := range x.path.segments {
		if variable(s) {
			at = append(at, s[1:len(s)-1], strconv.Quote(x.params[i]))
			i++
		}
	}
	x.s.log.Info("audit", at...)
}

// requestID returns the id by which the log and the client know this request: the client's own X-Request-Id when it
// is short and plain, else one of ours.
func (x *exchange) requestID() string {
	if x.id == "" {
		if v := x.r.Header[wire.HeaderRequestID]; len(v) == 1 && saneID(v[0]) {
			x.id = v[0]
		} else {
			x.id = x.s.idPrefix + strconv.FormatUint(x.s.idNext.Add(1), 36)
		}
	}
	return x.id
}

func saneID(s string) bool {
	if len(s) == 0 || len(s) > 128 {
		return false
	}
	for i := 0; i < len(s); i++ {
		if c := s[i]; c <= ' ' || c >= 0x7f || c == '"' || c == '\\' || c == '<' {
			return false
		}
	}
	return true
}

// commandContext returns a context for carrying the request's command out.
func (x *exchange) commandContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(x.r.Context(), x.s.limits.RequestTimeout)
}

// Header values that never change. net/http only reads them.
var (
	jsonType        = []string{wire.MediaJSON}
	ndjsonType      = []string{wire.MediaNDJSON}
	batchType       = []string{wire.MediaBatch}
	noStore         = []string{"no-store"}
	noSniff         = []string{"nosniff"}
	connectionClose = []string{"close"}
)
