package network

import (
	"context"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/cell/route"
)

// Request is what the cell layer knows of a client's request. It travels in the context.
type Request struct {
	// FirstAttempt is set if the client says that it has not sent the request before.
	FirstAttempt bool
	// FromRegion is set if another region has forwarded it, and Repeated if that may have done so before.
	FromRegion, Repeated bool
	// Change is the response of a request that changes configuration, and otherwise nil.
	Change *Response

	// cutOff is set if the node could not reach the root, and tables is then copies.reloaded.
	cutOff bool
	tables uint64
}

type requestKey struct{}

// RequestOf returns the Request in ctx, or the zero value.
func RequestOf(ctx context.Context) Request {
	r, _ := ctx.Value(requestKey{}).(Request)
	return r
}

// Begin waits until a request may be authenticated, and returns its context.
func (n *Network) Begin(ctx context.Context, r Request) (context.Context, error) {
	r.cutOff = n.View().Self != route.Root && !n.Up(route.Root)
	if err := n.Allows(ctx, Authenticate); err != nil || r == (Request{}) {
		return ctx, err
	}
	if r.cutOff {
		r.tables = n.copies.reloaded.Load()
	}
	return context.WithValue(ctx, requestKey{}, r), nil
}

// checkTokens refuses to forward a request that was authenticated while the root was unreachable, if the
// shared tables have changed since. Its token may have been revoked before it arrived.
func (n *Network) checkTokens(r Request) error {
	if !r.cutOff || n.copies.current() && n.copies.reloaded.Load() == r.tables {
		return nil
	}
	return errs.New(errs.CellUnavailable, "cell %d lacked the latest tokens or subscriptions when it took the request", n.View().Self)
}

// Response guards a response's header, since a handler may use several goroutines.
type Response struct {
	mu     sync.Mutex
	Header http.Header
}

// SetCells sets a header to a list of cells, unless that is empty or r is nil.
func (r *Response) SetCells(name string, cells []route.Cell) {
	if r == nil || len(cells) == 0 {
		return
	}
	numbers := make([]string, len(cells))
	for i, cell := range cells {
		numbers[i] = strconv.Itoa(int(cell))
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.Header.Set(name, strings.Join(numbers, ","))
}

// Names reports whether SetCells has put a cell into a header.
func (r *Response) Names(name string, cell route.Cell) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Contains(strings.Split(r.Header.Get(name), ","), strconv.Itoa(int(cell)))
}
