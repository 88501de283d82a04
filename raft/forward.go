package raft

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal"
	"tercet.dev/tercet/raft/peer"
)

// Kinds of the requests that nodes pass to each other on forward connections, after those of package proposal.
const (
	// kindQuery carries a read to the leader, and its answer back.
	kindQuery = proposal.KindWithdraw + 1 + iota
	// kindCard exchanges what nodes tell each other about themselves.
	kindCard
	// kindAdmin carries a membership operation to the leader.
	kindAdmin
	// kindQueryHere carries a read of what the asked node itself has applied.
	kindQueryHere
)

// take is offered each forwarded request in the order of arrival, and passes commands on in that order.
func (n *Node) take(r *peer.Request) bool {
	if r.Kind == kindQuery {
		if q, err := engine.DecodeQuery(r.Body); err == nil && q.Wait > 0 {
			r.Rest() // as for receives that wait
		}
	}
	return r.Kind == proposal.KindCommand && n.running() && n.replica.Service.Take(r)
}

// forward serves what other nodes pass on.
func (n *Node) forward(ctx context.Context, from peer.Remote, kind peer.Kind, body []byte) ([]byte, error) {
	switch {
	case kind == proposal.KindCommand:
		return proposal.NotServing(), nil // left by take
	case n.running():
	case kind == kindAdmin:
		return json.Marshal(adminReplyOf(errs.Of(errs.NotLeader))) // for the same reason
	default:
		return nil, errors.New("the node is starting or stopping")
	}
	switch kind {
	case proposal.KindWithdraw:
		return n.replica.Service.ServeWithdraw(body)
	case kindQuery:
		return n.serveQuery(ctx, body)
	case kindQueryHere:
		return n.serveQueryHere(body)
	case kindCard:
		return n.serveCard(engine.NodeID(from.ID), body)
	case kindBroadcast:
		return n.serveBroadcast(body)
	case kindAsk:
		return n.serveAsk(body)
	case kindAdmin:
		var a adminRequest
		if err := json.Unmarshal(body, &a); err != nil {
			return nil, codec.ErrMalformed
		}
		return json.Marshal(adminReplyOf(n.administer(ctx, a)))
	default:
		return nil, fmt.Errorf("kind %d is not served", kind)
	}
}
