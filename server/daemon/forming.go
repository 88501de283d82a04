package daemon

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/sys/descriptors"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// forming answers on a node's HTTP listeners until the node has started, which takes as long as its founding does: the
// process lives and is not ready, and whatever is asked of it has to be asked again later.
type forming struct {
	listeners []net.Listener
	http      *http.Server
	conns     chan net.Conn
	done      chan struct{}
	wg        sync.WaitGroup
	// started is closed when the node has started.
	started chan struct{}
	// open counts the accepted connections that are not closed yet.
	open sync.WaitGroup
	// waiting says what keeps the node out of a cluster, once that is known.
	waiting *atomic.Pointer[string]
}

// formingPatience bounds the last answers of forming.
const formingPatience = time.Second

// formingDelay is how long a request waits for its refusal. Clients that retry at once would otherwise
// take the CPU time that the start needs.
const formingDelay = 250 * time.Millisecond

// serveForming begins to answer on the listeners, by TLS if secure is not nil. stop ends it and leaves the listeners
// open, with nobody turned away. It waits up to patience for the connections that were accepted.
func serveForming(listeners []net.Listener, secure *tls.Config, waiting *atomic.Pointer[string], patience time.Duration,
	log hclog.Logger,
) (stop func()) {
	f := &forming{listeners: listeners, waiting: waiting, conns: make(chan net.Conn), done: make(chan struct{}), started: make(chan struct{})}
	f.http = &http.Server{Handler: f, ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 10 * time.Second}
	f.http.ErrorLog = log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug})
	f.http.SetKeepAlivesEnabled(false)
	f.http.ConnState = func(_ net.Conn, state http.ConnState) {
		if state == http.StateClosed {
			descriptors.Release()
			f.open.Done()
		}
	}
	for _, l := range listeners {
		f.wg.Go(func() {
			for {
				conn, err := l.Accept()
				if err != nil {
					return // the deadline that stop sets
				}
				if !descriptors.Admit() {
					conn.Close()
					continue
				}
				f.open.Add(1)
				f.conns <- conn
			}
		})
	}
	served := make(chan struct{})
	go func() {
		defer close(served)
		var l net.Listener = f
		if secure != nil {
			l = tls.NewListener(f, secure)
		}
		_ = f.http.Serve(l) // ends with stop
	}()
	return sync.OnceFunc(func() {
		f.deadline(time.Unix(1, 0))
		f.wg.Wait()
		f.deadline(time.Time{})
		close(f.started)
		// Not http.Server.Shutdown: it drops the requests that arrive on accepted connections after it began.
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		go func() {
			f.open.Wait()
			cancel()
		}()
		<-ctx.Done()
		_ = f.http.Close()
		<-served
	})
}

func (f *forming) deadline(t time.Time) {
	for _, l := range f.listeners {
		if d, ok := l.(interface{ SetDeadline(t time.Time) error }); ok {
			_ = d.SetDeadline(t) // a listener that is closed needs none
		}
	}
}

// Accept implements net.Listener.
func (f *forming) Accept() (net.Conn, error) {
	select {
	case conn := <-f.conns:
		return conn, nil
	case <-f.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener; http.Server calls it once.
func (f *forming) Close() error {
	close(f.done)
	return nil
}

// Addr implements net.Listener.
func (f *forming) Addr() net.Addr { return f.listeners[0].Addr() }

// ServeHTTP implements http.Handler.
func (f *forming) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Cache-Control", "no-store")
	e := errs.New(errs.NoLeader, "this node is starting, repairing damage, or waiting for its peers to bootstrap the cluster")
	if reason := f.waiting.Load(); reason != nil {
		e = errs.New(errs.NoLeader, "%s", *reason).
			WithHint("every node must be running, with its peer port open to the others; a node's log says why it does not start")
	}
	switch r.URL.Path {
	case "/livez":
		h.Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = w.Write([]byte("ok\n"))
	case "/readyz", "/healthz":
		h.Set("Content-Type", "text/plain; charset=utf-8")
		w.WriteHeader(http.StatusServiceUnavailable)
		_, _ = w.Write([]byte(e.Text() + "\n"))
	default:
		select {
		case <-time.After(formingDelay):
		case <-f.started:
		}
		// 429 is understood by every operation: nothing happened, come again.
		h.Set("Content-Type", wire.MediaJSON)
		h.Set("Retry-After", "1")
		info := e.Code.Info()
		refusal := wire.Error{Error: e.Text(), Code: info.Name, Outcome: "none", Hint: cmp.Or(e.Hint, info.Hint)}
		if id := r.Header.Get(wire.HeaderRequestID); request.ValidID(id) {
			refusal.RequestID = id
			h.Set(wire.HeaderRequestID, id)
		}
		w.WriteHeader(http.StatusTooManyRequests)
		_ = json.NewEncoder(w).Encode(refusal)
	}
}
