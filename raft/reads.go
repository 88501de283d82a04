package raft

import (
	"context"
	"encoding/binary"
	"time"

	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/kv/keyread"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/sys/pause"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/internal/peer"
	"tercet.dev/tercet/raft/internal/proposal"
)

// Query reads the applied state. The result is linearizable: it reflects everything acknowledged before the call.
func (n *Node) Query(ctx context.Context, q proto.Query) (proto.Answer, error) {
	if err := access.Check(ctx); err != nil {
		return proto.Answer{}, n.explain(errs.From(err))
	}
	for {
		answer, err := n.tryQuery(ctx, &q)
		if err == nil {
			return answer, nil
		}
		if !lacksLeader(err) {
			return proto.Answer{}, err
		}
		if n.tasks.Stopping() {
			return proto.Answer{}, errs.Of(errs.Draining)
		}
		select {
		case <-ctx.Done():
			e := errs.From(err)
			e.RetryAfter = time.Second
			return proto.Answer{}, n.explain(e)
		case <-time.After(proposal.AgainDelay):
		case <-n.tasks.Done():
			return proto.Answer{}, errs.Of(errs.Draining)
		}
	}
}

// LocalKeys returns this node's copy of the Valkey keys.
func (n *Node) LocalKeys() keyread.Replica { return n.replica }

// connTo returns the current connection for forwarding requests to a node. It does not wait for one, because an unreachable leader is soon
// replaced.
func (n *Node) connTo(id proto.NodeID) (*peer.Conn, error) {
	link, err := n.mesh.Link(peerID(id), peer.Forward)
	if err != nil {
		return nil, err
	}
	conn := link.Current()
	if conn == nil {
		return nil, &peer.ConnError{Peer: peerID(id), Cause: errs.Of(errs.NoLeader)}
	}
	return conn, nil
}

// askLeader forwards a read to the leader, and cancels it if the leader changes.
func (n *Node) askLeader(ctx context.Context, leader proto.NodeID, kind peer.Kind, body []byte) ([]byte, error) {
	leaderCtx := *n.leaderCtx.Load()
	conn, err := n.connTo(leader)
	if err != nil {
		return nil, err
	}
	if n.replica.LeaderNow() != leader {
		// The leader has changed meanwhile, so give up: the context leaderCtx may belong to the new leader, and would then not cancel this
		// call to the old one.
		return nil, errs.Of(errs.NotLeader)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(leaderCtx, cancel)()
	return conn.Call(ctx, kind, 0, body)
}

func (n *Node) askReadIndex(ctx context.Context, leader proto.NodeID, request []byte) ([]byte, error) {
	return n.askLeader(ctx, leader, kindReadIndex, request)
}

// StaleQuery reads this node's applied state, which may lag behind acknowledged writes.
func (n *Node) StaleQuery(q proto.Query) (proto.Answer, error) { return n.replica.StaleQuery(q) }

// LoadPart returns one part of a delivered or browsed large message from this node's store (see engine.Engine.LoadPart). A lagging
// node first waits until it has applied the message's entry. Parts are rate-limited while other clients publish.
func (n *Node) LoadPart(ctx context.Context, d *proto.Delivery, number uint32) ([]byte, error) {
	pause.Point("payloads: load part")
	if d.Large == nil {
		return nil, errs.New(errs.BadRequest, "the message is not in parts")
	}
	if err := n.replica.WaitApplied(ctx, d.ID.Index); err != nil {
		return nil, err
	}
	if err := n.parts.wait(ctx, n.now(), n.replica.Appended()); err != nil {
		return nil, errs.Of(errs.RequestTimeout).With(err)
	}
	data, err := n.replica.Engine.LoadPart(*d.Large, number)
	if err != nil {
		return nil, integrity.ReadError(err)
	}
	return data, nil
}

// tryQuery makes one attempt at a query, on this node if it can.
func (n *Node) tryQuery(ctx context.Context, q *proto.Query) (proto.Answer, error) {
	leader := n.replica.LeaderNow()
	switch leader {
	case "":
		return proto.Answer{}, errs.Of(errs.NoLeader)
	case n.id:
		return n.replica.ReadLocal(ctx, q)
	}
	if answer, served, err := n.replica.ReadAsFollower(ctx, q); served {
		return answer, err
	}
	if q.Max > limits.StepWorkMax && (q.Kind == proto.QueryStreamRange || q.Kind == proto.QueryStreamRead || q.Kind == proto.QueryPendingRange) {
		return n.readHere(ctx, q)
	}
	keyread.CheckFrom(ctx).Reset() // the other node may return a newer state than this one has
	reply, err := n.askLeader(ctx, leader, kindQuery, proto.AppendQuery(nil, q))
	if err != nil {
		return proto.Answer{}, errs.Of(errs.NotLeader).With(err)
	}
	answer, err := readAnswer(reply)
	if errs.CodeOf(err) == errs.ReplyTooLarge {
		return n.readHere(ctx, q)
	}
	return answer, err
}

// readHere runs a query locally because its result is too large to forward. To stay linearizable, it first proposes an empty command (Tick)
// and waits until this node has applied it.
func (n *Node) readHere(ctx context.Context, q *proto.Query) (proto.Answer, error) {
	r, err := n.Propose(ctx, Proposal{Command: (&proto.Tick{}).AppendTo(nil)})
	if errs.CodeOf(err) == errs.OutcomeUnknown {
		err = errs.Of(errs.NotLeader).With(err) // a read has no effect, so report a retryable error
	}
	if err == nil {
		err = n.replica.WaitApplied(ctx, r.Index)
	}
	if err != nil {
		return proto.Answer{}, err
	}
	return n.StaleQuery(*q)
}

// QueryMember reads the named member's applied state, which may lag behind acknowledged writes. It is meant for inspecting individual
// replicas.
func (n *Node) QueryMember(ctx context.Context, name string, q proto.Query) (proto.Answer, error) {
	id, ok := n.memberID(name)
	switch {
	case !ok:
		return proto.Answer{}, errs.New(errs.NotFound, "there is no member %q", name)
	case id == n.id:
		return n.StaleQuery(q)
	}
	reply, err := n.mesh.Call(ctx, peerID(id), kindQueryHere, proto.AppendQuery(nil, &q))
	if err != nil {
		return proto.Answer{}, errs.New(errs.Overloaded, "node %s does not respond", name).With(err)
	}
	return readAnswer(reply)
}

// readAnswer decodes another node's response to a query into its result or error.
func readAnswer(reply []byte) (proto.Answer, error) {
	r := codec.Reader{Rest: reply}
	code := errs.Code(r.Uvarint())
	if r.Failed {
		return proto.Answer{}, errs.Of(errs.NotLeader).With(codec.ErrMalformed)
	}
	if code != errs.OK {
		return proto.Answer{}, &errs.Error{Code: code, Message: string(r.Rest)}
	}
	a, err := proto.DecodeAnswer(r.Rest)
	if err != nil {
		return proto.Answer{}, errs.Of(errs.Internal).With(err)
	}
	return a, nil
}

func (n *Node) serveQuery(ctx context.Context, body []byte) ([]byte, error) {
	pause.Point("read: forwarded")
	q, err := proto.DecodeQuery(body)
	if err != nil {
		return nil, err
	}
	switch q.Kind {
	case proto.QueryCall, proto.QueryKeys, proto.QueryString, proto.QueryScan:
		q.Max = 1 // a nonzero Max makes the leader reject a large read, so that the client's node runs it on its own state
	default:
	}
	return answerOf(n.replica.ReadLocal(ctx, &q)), nil
}

// serveQueryHere handles another node's QueryMember from this node's applied state.
func (n *Node) serveQueryHere(body []byte) ([]byte, error) {
	q, err := proto.DecodeQuery(body)
	if err != nil {
		return nil, err
	}
	return answerOf(n.StaleQuery(q)), nil
}

// answerOf encodes a query's result or error. A result that does not fit in a frame becomes errs.ReplyTooLarge.
func answerOf(a proto.Answer, err error) []byte {
	if err == nil {
		b := proto.AppendAnswer(binary.AppendUvarint(nil, uint64(errs.OK)), &a)
		if len(b) <= peer.BodyMax {
			return b
		}
		err = errs.New(errs.ReplyTooLarge, "the response is %d bytes long, and the limit between nodes is %d: send the request to that node", len(b), peer.BodyMax)
	}
	e := errs.From(err)
	return append(binary.AppendUvarint(nil, uint64(e.Code)), e.Text()...)
}

// HasTopic reports whether this node's applied state has a topic or stream. It reads only memory.
func (n *Node) HasTopic(name string) bool { return n.replica.Engine.HasTopic(name) }

// Totals returns this node's statistics summed over all topics and groups (engine.Engine.Totals).
func (n *Node) Totals() proto.Totals { return n.replica.Engine.Totals() }

// Keyspace returns this node's statistics for the whole Valkey keyspace (engine.Engine.Keyspace).
func (n *Node) Keyspace() proto.Keyspace { return n.replica.Engine.Keyspace() }
