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

// requester is what carries a subscription's requests.
type requester struct {
	client *http.Client
	url    *url.URL
	// err is why there is none.
	err error
	// bytes counts the bodies of requests in progress.
	bytes atomic.Int64
	// begun holds when each push began that waits for its answer.
	begun sync.Map
}

// oldest is when the request was begun that has waited longest, zero for none.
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

// idleRace is how long after a request was begun its connection may turn out to have been closed while it was idle.
const idleRace = time.Second

// do makes a request. If the endpoint has just closed the idle connection that it went out on, it is made again on a new one, once:
// net/http would try all idle connections, and a message that kills whoever handles it would reach the process behind each of them. Not so if a
// handler has had the message in hand: it may have acknowledged it before its connection broke.
func (r *requester) do(req *http.Request, inHand func() bool) (*http.Response, error) {
	begun, reused := time.Now(), false
	trace := &httptrace.ClientTrace{GotConn: func(c httptrace.GotConnInfo) {
		secure, ok := c.Conn.(*tls.Conn)
		// HTTP/2 tells a request that went out too late from one that its handler reset.
		reused = c.Reused && !(ok && secure.ConnectionState().NegotiatedProtocol == "h2")
	}}
	res, err := r.client.Do(req.WithContext(httptrace.WithClientTrace(req.Context(), trace)))
	if err == nil || !reused || req.Context().Err() != nil || time.Since(begun) > idleRace || inHand() {
		return res, err
	}
	r.client.CloseIdleConnections()
	again := req.Clone(req.Context())
	again.Body, _ = req.GetBody() // of bytes in memory it never fails
	return r.client.Do(again)
}

// retire closes connections that nothing uses.
func (r *requester) retire() {
	if r.client != nil {
		r.client.CloseIdleConnections()
	}
}
