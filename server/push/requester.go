package push

import (
	"crypto/tls"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"sync"
	"sync/atomic"
	"time"
)

type requester struct {
	client *http.Client
	url    *url.URL
	// err is set if the client could not be created.
	err error
	// bytes is the total body size of the requests in progress.
	bytes atomic.Int64
	// begun maps each push that awaits a response to its start time.
	begun sync.Map
}

// oldest returns the start time of the oldest request in progress, or the zero time.
func (r *requester) oldest() (oldest time.Time) {
	r.begun.Range(func(_, begun any) bool {
		if t := begun.(time.Time); oldest.IsZero() || t.Before(oldest) {
			oldest = t
		}
		return true
	})
	return oldest
}

func newRequester(s *Subscription, guard *Guard, connections int) *requester {
	r := new(requester)
	r.client, r.url, r.err = s.client(guard, connections)
	return r
}

// idleRace is how soon after its start a request must fail to be blamed on an idle connection that the server had just closed.
const idleRace = time.Second

// do sends a request. If it fails because the endpoint had just closed the idle connection, do retries once on a new connection. net/http's
// own retry would try every idle connection, so a message that crashes its handler would reach every process. There is no retry if handlerRunning
// reports that a handler got the message, which it may have acknowledged.
func (r *requester) do(req *http.Request, handlerRunning func() bool) (*http.Response, error) {
	begun, reused := time.Now(), false
	trace := &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) {
		secure, ok := c.Conn.(*tls.Conn)
		// HTTP/2 needs no retry here: it can tell a request that raced a close from one that the handler reset.
		reused = c.Reused && !(ok && secure.ConnectionState().NegotiatedProtocol == "h2")
	}}
	res, err := r.client.Do(req.WithContext(httptrace.WithClientTrace(req.Context(), trace)))
	if err == nil || !reused || req.Context().Err() != nil || time.Since(begun) > idleRace || handlerRunning() {
		return res, err
	}
	r.client.CloseIdleConnections()
	again := req.Clone(req.Context())
	again.Body, _ = req.GetBody() // cannot fail for an in-memory body
	return r.client.Do(again)
}

// retire closes the idle connections of a subscription that has stopped.
func (r *requester) retire() {
	if r.client != nil {
		r.client.CloseIdleConnections()
	}
}
