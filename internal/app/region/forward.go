package region

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/internal/cellhttp"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/forward"
)

// Forward sends a request to the neighbour's nodes in turn. It returns the first response that is about the request, be it an
// error, or nil if no node is able to serve it or a cell that it needs is down.
func (n *Neighbour) Forward(ctx context.Context, p *forward.Request) *forward.Response {
	for _, t := range n.targets() {
		if p.Consumed || ctx.Err() != nil {
			break
		}
		res, err := n.attempt(ctx, t, p)
		p.Header.Del(cellhttp.HeaderFirstAttempt)
		if err == nil {
			failure := failureOf(res)
			// The region is up for other messages, and its other nodes would need the same cell.
			if failure != nil && failure.code == errs.CellUnavailable.String() {
				if p.Header[forward.HeaderRelocation] != nil {
					return res // so that the region's status names the cell
				}
				return nil
			}
			if failure == nil || !unavailable(failure, p) {
				return res
			}
			err, p.Uncertain = failure, p.Uncertain || failure.status >= http.StatusInternalServerError
		}
		if ctx.Err() == nil && p.ReadErr == nil && t.while.Err() == nil {
			n.setState(t.endpoint, false, err)
		}
	}
	return nil
}

// unavailable reports whether an error is about the node that responded rather than about the request.
func unavailable(e *responseError, p *forward.Request) bool {
	switch e.code {
	case errs.NoLeader.String(), errs.NotLeader.String(), errs.Draining.String(), errs.MisdirectedHost.String():
		return true
	case errs.Unauthorized.String():
		return p.Header["Authorization"] == nil // it is this cluster's token, not the publisher's
	case errs.Unsupported.String():
		return false
	}
	return e.status >= http.StatusInternalServerError
}

func (n *Neighbour) attempt(ctx context.Context, t target, p *forward.Request) (*forward.Response, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.while, cancel)()
	var connected atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }})
	req, err := http.NewRequestWithContext(ctx, p.Method, t.url+"/regions/"+p.Home+"/api/v3/topic/"+p.Path, bytes.NewReader(p.Buffered))
	if err != nil {
		return nil, err
	}
	req.Header = p.Header.Clone()
	if p.Uncertain {
		req.Header.Set(forward.HeaderRetry, "true")
	}
	var rest *restReader
	if p.Rest != nil {
		rest = &restReader{p: p, left: p.Length - int64(len(p.Buffered))}
		req.Body, req.GetBody, req.ContentLength = io.NopCloser(io.MultiReader(bytes.NewReader(p.Buffered), rest)), nil, p.Length
		// A node that is unavailable then says so before Rest is consumed.
		req.Header.Set("Expect", "100-continue")
	}
	res, err := n.roundTrip(req)
	complete := rest == nil || rest.detach()
	if err != nil && connected.Load() && complete {
		p.Uncertain = true
	}
	return res, err
}

// restReader lends Request.Rest to an HTTP transport, which may go on reading after its request has returned.
type restReader struct {
	mu sync.Mutex
	p  *forward.Request // nil once detached
	// left is the number of unread bytes, negative if unknown.
	left int64
}

func (r *restReader) Read(b []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.p == nil:
		return 0, io.ErrClosedPipe
	case r.left == 0:
		return 0, io.EOF
	}
	r.p.Consumed = true
	n, err := r.p.Rest.Read(b)
	r.left -= int64(n)
	if err == io.EOF {
		r.left = 0
	} else if err != nil {
		r.p.ReadErr = err
	}
	return n, err
}

// detach ends the loan and reports whether the whole body was read.
func (r *restReader) detach() (complete bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.p = nil
	return r.left == 0
}

// HandOver sends a publish of the local region to the neighbours in turn. It returns nil if none can serve it.
func (r *Router) HandOver(ctx context.Context, p *forward.Request) (last *forward.Response) {
	for _, n := range r.neighbours {
		res := n.Forward(ctx, p)
		if res == nil {
			continue
		}
		failure := failureOf(res)
		switch {
		case failure == nil:
			return res
		case failure.code == errs.UnknownRegion.String(): // it does not list this region
		case failure.code == errs.DeferredQuota.String(), failure.code == errs.RegionUnavailable.String(), failure.code == errs.DiskFull.String():
			last = res
		default:
			return res
		}
	}
	return last
}
