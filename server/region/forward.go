package region

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptrace"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire/cellhttp"
	"tercet.dev/tercet/server/wire/forward"
)

// Forward sends a request to the neighbour's nodes in turn. It returns the first response that is about the request, be it an
// error, or nil if no node is able to serve it or a cell that it needs is down.
func (n *Neighbour) Forward(ctx context.Context, p *forward.Request) *forward.Response {
	if res, _ := n.send(ctx, p); res != nil && !failureOf(res).is(errs.CellUnavailable) {
		return res
	}
	return nil
}

// send is Forward, but also returns the error of a cell that is down, and the endpoint that responded.
// A node that is cut off reaches fewer cells and may lack a new token, so its refusal is not final.
func (n *Neighbour) send(ctx context.Context, p *forward.Request) (refusal *forward.Response, from *endpoint) {
	topic, _, _ := strings.Cut(p.Path, "/")
	refused := map[string]bool{}
	for _, t := range n.targets(topic) {
		if len(refused) > 0 && refused[t.partition()] {
			continue
		}
		if p.Consumed || ctx.Err() != nil {
			break
		}
		res, err := n.attempt(ctx, t, p)
		if err == nil {
			switch failure := failureOf(res); {
			case failure.is(errs.CellUnavailable):
				refusal, from, refused[t.partition()] = res, t.endpoint, true
				n.demote(t.endpoint, topic)
			case failure != nil && unavailable(failure, p):
				err, p.Uncertain = failure, p.Uncertain || failure.status >= http.StatusInternalServerError
			case t.cell() == 0 || !failure.is(errs.Forbidden, errs.Unauthorized):
				return res, t.endpoint
			case p.Header[forward.HeaderCaller] != nil && t.cell() != unknownCell && slices.Contains(t.probe.Load().Unavailable, 0):
				// The policy has allowed the publisher, so the message may be deferred.
			case refusal == nil:
				refusal, from = res, t.endpoint
			}
		}
		if err != nil && ctx.Err() == nil && p.ReadErr == nil && t.while.Err() == nil {
			n.setState(t.endpoint, err)
		}
	}
	if p.Uncertain && p.Header[forward.HeaderRelocation] == nil {
		return nil, nil // another node may have accepted what this one refused
	}
	return refusal, from
}

// unavailable reports whether an error is about the node that responded rather than about the request.
func unavailable(e *responseError, p *forward.Request) bool {
	if e.is(errs.Unauthorized) {
		return p.Header["Authorization"] == nil // it is this cluster's token, not the publisher's
	}
	return e.is(errs.NoLeader, errs.NotLeader, errs.Draining, errs.MisdirectedHost) || e.status >= http.StatusInternalServerError && !e.is(errs.Unsupported)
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
		req.Header.Del(cellhttp.HeaderFirstAttempt)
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
		switch res := n.Forward(ctx, p); {
		case res == nil, failureOf(res).is(errs.UnknownRegion): // it is down, or does not list this region
		case failureOf(res).is(errs.DeferredQuota, errs.RegionUnavailable, errs.DiskFull, errs.MemoryLimit):
			last = res
		default:
			return res
		}
	}
	return last
}
