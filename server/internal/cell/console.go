package cell

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/server/internal/cell/network"
	"tercet.dev/tercet/server/internal/cell/route"
	"tercet.dev/tercet/server/wire"
)

// This file has what the web console needs besides the merged reads.

// Outline returns the number, state and reachability of each cell, without a request. A single cluster lists none.
func (r *Router) Outline() wire.Cells {
	v := r.net.View()
	out := wire.Cells{Self: int(v.Self), Detached: v.Is(network.Detached)}
	for _, m := range v.Cells {
		out.Cells = append(out.Cells, wire.Cell{ID: int(m.ID), State: m.State, Up: r.net.Up(m.ID)})
	}
	return out
}

// Refusal returns why this node's cell serves no messages, or nil.
func (r *Router) Refusal() error { return r.net.Allows(context.Background(), network.Serve) }

type holderRequest struct {
	Subject  string
	Question []byte
	// Node is the member to ask, or empty for any.
	Node string `json:",omitempty"`
}

var askHolder = network.Subject[holderRequest, []byte]{Name: "holder", Repeatable: true}

// AskHolders sends a raft.Node.OnAsk request without side effects to one node of each cell that holds the topic. It returns the responses by
// cell, and leaves out the cells that are down or do not have the topic yet.
func (r *Router) AskHolders(ctx context.Context, topic, subject string, question []byte) (map[int][]byte, error) {
	v := r.net.View()
	cells := reader{net: r.net, view: v, mode: staleRead}.reachable(v.Route(topic).Holders())
	return r.askEach(ctx, cells, holderRequest{Subject: subject, Question: question}, errs.TopicNotFound, errs.GroupNotFound)
}

// AskCells sends a repeatable raft.Node.OnAsk request to one node of each cell that is up and knows the
// subject. A failure gives a nil response. In a single cluster it sends nothing and returns nil.
func (r *Router) AskCells(ctx context.Context, subject string, question []byte) map[int][]byte {
	v := r.net.View()
	if v.Cells == nil {
		return nil
	}
	byCell, _ := r.askEach(ctx, reader{net: r.net, view: v}.reachable(v.IDs()), holderRequest{Subject: subject, Question: question}, errs.NotFound)
	return byCell
}

// askEach returns the responses and the first error of the cells that have not failed with an ignored code.
func (r *Router) askEach(ctx context.Context, cells []route.Cell, q holderRequest, ignored ...errs.Code) (_ map[int][]byte, err error) {
	responses, failures := network.Each(cells, func(cell route.Cell) ([]byte, error) { return askHolder.Ask(ctx, r.net, cell, q) })
	byCell := map[int][]byte{}
	for i, cell := range cells {
		if !slices.Contains(ignored, errs.CodeOf(failures[i])) {
			byCell[int(cell)], err = responses[i], cmp.Or(err, failures[i])
		}
	}
	return byCell, err
}

func (r *Router) serveHolder(ctx context.Context, q holderRequest) ([]byte, error) {
	return r.AskMember(ctx, cmp.Or(q.Node, r.Status().ID), q.Subject, q.Question)
}

var askMonitor = network.Subject[[]byte, *httpResponse]{Name: "monitor"}

const monitorTimeout = 10 * time.Second

// Monitor has a node of a cell serve a GET request with the scope monitor. It uses the peer port, so it needs neither a token nor a
// client certificate.
func (r *Router) Monitor(ctx context.Context, cell int, node, uri string) (status int, body []byte, err error) {
	out := new(httpResponse)
	switch {
	case route.Cell(cell) != r.net.View().Self:
		body, err = askHolder.Ask(ctx, r.net, route.Cell(cell), holderRequest{askMonitor.Name, []byte(uri), node})
	case node != r.Status().ID:
		body, err = r.AskMember(ctx, node, askMonitor.Name, []byte(uri))
	default:
		out, err = r.serveMonitor(ctx, []byte(uri))
	}
	if err == nil && body != nil {
		err = json.Unmarshal(body, out)
	}
	if err != nil {
		return 0, nil, err
	}
	return out.Status, out.Body, nil
}

func (r *Router) serveMonitor(ctx context.Context, uri []byte) (*httpResponse, error) {
	ctx, cancel := context.WithTimeout(access.AsMonitor(ctx), monitorTimeout)
	defer cancel()
	return r.serveHTTP(ctx, httpRequest{Method: http.MethodGet, URL: string(uri), Header: http.Header{}})
}
