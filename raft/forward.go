package raft

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/fanout"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal"
)

// Frame kinds of the requests on forward connections. They continue the numbering of package proposal.
const (
	// kindQuery carries a read to the leader, and its answer back.
	kindQuery = proposal.KindWithdraw + 1 + iota
	// kindStatus exchanges node status messages.
	kindStatus
	// kindAdmin carries a membership operation to the leader.
	kindAdmin
	// kindQueryHere carries a read of the receiving node's own applied state, whether or not it leads.
	kindQueryHere
)

// kindReadIndex carries a follower's request for a read index.
const kindReadIndex = peer.KindUser + 51

// take is called for each request that another node forwards, in arrival order. It passes commands to the leader's proposal queue in that
// order, and reports whether it handled the request.
func (n *Node) take(r *peer.Request) bool {
	if r.Kind == fanout.KindMissed && n.running() {
		n.replica.Missed("a message from " + r.Session.Remote().ID.Name() + " did not arrive")
		r.Reply()
		return true
	}
	if r.Kind == kindBroadcast && notify.IsPublish(r.Body) && n.running() {
		return n.messages.Take(n.tasks, r.Session.Remote().ID, func() { r.Reply(n.serveBroadcast(r.Body)) })
	}
	if r.Kind == kindQuery {
		if q, err := proto.DecodeQuery(r.Body); err == nil && q.Wait > 0 {
			r.Rest() // like a long poll, a waiting query does not count against the limit on forwarded requests
		}
	}
	return r.Kind == proposal.KindCommand && n.running() && n.replica.Service.Take(r)
}

// forward handles the requests that other nodes forward and that need no ordering, such as reads, status messages and membership changes.
func (n *Node) forward(ctx context.Context, from peer.Remote, kind peer.Kind, body []byte) ([]byte, error) {
	switch {
	case kind == proposal.KindCommand:
		return proposal.NotServing(), nil // a command reaches this handler only if the node was not running when it arrived
	case n.running():
	case kind == kindReadIndex:
		return nil, nil // an error would mean that this release lacks the request
	case kind == kindAdmin:
		return json.Marshal(adminReplyOf(errs.Of(errs.NotLeader))) // tells the sender that nothing happened, so it can retry
	default:
		return nil, errors.New("the node is starting or stopping")
	}
	switch kind {
	case proposal.KindWithdraw:
		return n.replica.Service.ServeWithdraw(body)
	case kindQuery:
		return n.serveQuery(ctx, body)
	case kindReadIndex:
		return n.replica.ServeReadIndex(ctx, proto.NodeID(from.ID), body), nil
	case kindQueryHere:
		return n.serveQueryHere(body)
	case kindStatus:
		return n.serveStatus(proto.NodeID(from.ID), body)
	case kindBroadcast:
		return n.serveBroadcast(body), nil
	case kindAsk:
		return n.serveAsk(body)
	case kindAdmin:
		var a adminRequest
		if err := json.Unmarshal(body, &a); err != nil {
			return nil, codec.ErrMalformed
		}
		reply := adminReplyOf(n.administer(ctx, a))
		reply.Index = n.replica.Raft.CommitIndex()
		return json.Marshal(reply)
	default:
		return nil, fmt.Errorf("kind %d is not served", kind)
	}
}
