package cell

import (
	"context"

	"tercet.dev/tercet/internal/app/cell/control"
	"tercet.dev/tercet/internal/app/cell/network"
	"tercet.dev/tercet/internal/app/cell/route"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// This file has what the web console needs besides the merged reads.

// Outline returns the number, state and reachability of each cell, without a request. A single cluster lists none.
func (r *Router) Outline() wire.Cells {
	v := r.net.View()
	out := wire.Cells{Self: int(v.Self), Detached: v.Detached}
	for _, m := range v.Cells {
		out.Cells = append(out.Cells, wire.Cell{ID: int(m.ID), State: m.State, Up: r.net.Up(m.ID)})
	}
	return out
}

// Refusal returns why this node's cell serves no messages, or nil.
func (r *Router) Refusal() error { return r.net.Refusal() }

type holderRequest struct {
	Subject  string
	Question []byte
}

var askHolder = network.Subject[holderRequest, []byte]{Name: "holder", Repeatable: true}

// AskHolders sends a raft.Node.OnAsk request without side effects to one node of each cell that holds the topic. It returns the responses by
// cell, and leaves out the cells that are down or do not have the topic yet.
func (r *Router) AskHolders(ctx context.Context, topic, subject string, question []byte) (map[int][]byte, error) {
	v := r.net.View()
	cells := reader{net: r.net, view: v, stale: true}.reachable(v.Route(topic).Holders())
	responses, failures := network.Each(cells, func(cell route.Cell) ([]byte, error) {
		return askHolder.Ask(ctx, r.net, cell, holderRequest{subject, question})
	})
	byCell := map[int][]byte{}
	for i, cell := range cells {
		if failures[i] == nil {
			byCell[int(cell)] = responses[i]
		} else if !control.Missing(failures[i]) {
			return nil, failures[i]
		}
	}
	return byCell, nil
}

// AskCells sends a repeatable raft.Node.OnAsk request to one node of each cell that is up and knows the
// subject. A failure gives a nil response. In a single cluster it sends nothing and returns nil.
func (r *Router) AskCells(ctx context.Context, subject string, question []byte) map[int][]byte {
	v := r.net.View()
	if v.Cells == nil {
		return nil
	}
	cells := reader{net: r.net, view: v}.reachable(v.IDs())
	responses, failures := network.Each(cells, func(cell route.Cell) ([]byte, error) {
		return askHolder.Ask(ctx, r.net, cell, holderRequest{subject, question})
	})
	byCell := map[int][]byte{}
	for i, cell := range cells {
		if errs.CodeOf(failures[i]) != errs.NotFound {
			byCell[int(cell)] = responses[i]
		}
	}
	return byCell
}

func (r *Router) serveHolder(ctx context.Context, q holderRequest) ([]byte, error) {
	return r.AskMember(ctx, r.Status().ID, q.Subject, q.Question)
}
