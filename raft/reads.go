package raft

import (
	"context"
	"encoding/binary"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal"
	"tercet.dev/tercet/raft/peer"
)

// Query reads the applied state. The answer is linearizable: it holds everything that was acknowledged before
// the call.
func (n *Node) Query(ctx context.Context, q engine.Query) (engine.Answer, error) {
	for {
		answer, err := n.tryQuery(ctx, &q)
		if err == nil {
			return answer, nil
		}
		switch errs.CodeOf(err) {
		case errs.NotLeader, errs.NoLeader:
		default:
			return engine.Answer{}, err
		}
		if n.tasks.Stopping() {
			return engine.Answer{}, errs.Of(errs.Draining)
		}
		select {
		case <-ctx.Done():
			e := errs.From(err)
			e.RetryAfter = time.Second
			return engine.Answer{}, n.explain(e)
		case <-time.After(proposal.AgainDelay):
		case <-n.tasks.Done():
			return engine.Answer{}, errs.Of(errs.Draining)
		}
	}
}

// toLeader returns the connection to the leader. It does not wait for one: a leader that cannot be reached is soon
// another one.
func (n *Node) toLeader(leader engine.NodeID) (*peer.Conn, error) {
	link, err := n.mesh.Link(peerID(leader), peer.Forward)
	if err != nil {
		return nil, err
	}
	conn := link.Current()
	if conn == nil {
		return nil, &peer.ConnError{Peer: peerID(leader), Cause: errs.Of(errs.NoLeader)}
	}
	return conn, nil
}

// askLeader passes a read on, for as long as the leader is the one.
func (n *Node) askLeader(ctx context.Context, leader engine.NodeID, body []byte) ([]byte, error) {
	reign := *n.reign.Load()
	conn, err := n.toLeader(leader)
	if err != nil {
		return nil, err
	}
	if n.replica.LeaderNow() != leader {
		return nil, errs.Of(errs.NotLeader) // reign may be the next one's
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(reign, cancel)()
	return conn.Call(ctx, kindQuery, 0, body)
}

// StaleQuery reads what this node has applied, which may be behind what was acknowledged.
func (n *Node) StaleQuery(q engine.Query) (engine.Answer, error) { return n.replica.StaleQuery(q) }

// LoadPart returns one part of a large message that was delivered or browsed (engine.Engine.LoadPart), from this
// node's own store. A node that is behind waits until it has applied the message's entry, and while others publish it hands parts
// out at a limited rate.
func (n *Node) LoadPart(ctx context.Context, d *engine.Delivery, number uint32) ([]byte, error) {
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
		return nil, errs.From(err)
	}
	return data, nil
}

// tryQuery asks the leader of the moment once.
func (n *Node) tryQuery(ctx context.Context, q *engine.Query) (engine.Answer, error) {
	leader := n.replica.LeaderNow()
	switch leader {
	case "":
		return engine.Answer{}, errs.Of(errs.NoLeader)
	case n.id:
		return n.replica.ReadLocal(ctx, q)
	}
	reply, err := n.askLeader(ctx, leader, engine.AppendQuery(nil, q))
	if err != nil {
		return engine.Answer{}, errs.Of(errs.NotLeader).With(err)
	}
	answer, err := readAnswer(reply)
	if errs.CodeOf(err) == errs.ReplyTooLarge {
		return n.readHere(ctx, q)
	}
	return answer, err
}

// readHere reads what is too large to come from the leader. An entry of its own, which the leader appends after the read arrived,
// tells this node when it holds everything that was acknowledged before.
func (n *Node) readHere(ctx context.Context, q *engine.Query) (engine.Answer, error) {
	r, err := n.Propose(ctx, Proposal{Command: (&engine.Tick{}).AppendTo(nil)})
	if errs.CodeOf(err) == errs.OutcomeUnknown {
		err = errs.Of(errs.NotLeader).With(err) // of a read there is nothing to know
	}
	if err == nil {
		err = n.replica.WaitApplied(ctx, r.Index)
	}
	if err != nil {
		return engine.Answer{}, err
	}
	return n.StaleQuery(*q)
}

// QueryMember reads what a member of the cluster has applied and holds on its own disk, which may be behind what was
// acknowledged. It is for looking at each replica by itself.
func (n *Node) QueryMember(ctx context.Context, name string, q engine.Query) (engine.Answer, error) {
	id, ok := n.memberID(name)
	switch {
	case !ok:
		return engine.Answer{}, errs.New(errs.NotFound, "there is no member %q", name)
	case id == n.id:
		return n.StaleQuery(q)
	}
	reply, err := n.mesh.Call(ctx, peerID(id), kindQueryHere, engine.AppendQuery(nil, &q))
	if err != nil {
		return engine.Answer{}, errs.New(errs.Overloaded, "node %s does not respond", name).With(err)
	}
	return readAnswer(reply)
}

// readAnswer reads what answerOf wrote.
func readAnswer(reply []byte) (engine.Answer, error) {
	r := codec.Reader{Rest: reply}
	code := errs.Code(r.Uvarint())
	if r.Failed {
		return engine.Answer{}, errs.Of(errs.NotLeader).With(codec.ErrMalformed)
	}
	if code != errs.OK {
		return engine.Answer{}, &errs.Error{Code: code, Message: string(r.Rest)}
	}
	a, err := engine.DecodeAnswer(r.Rest)
	if err != nil {
		return engine.Answer{}, errs.Of(errs.Internal).With(err)
	}
	return a, nil
}

// serveQuery answers another node.
func (n *Node) serveQuery(ctx context.Context, body []byte) ([]byte, error) {
	q, err := engine.DecodeQuery(body)
	if err != nil {
		return nil, err
	}
	switch q.Kind {
	case engine.QueryCall, engine.QueryKeys, engine.QueryString, engine.QueryScan:
		q.Max = 1 // a large read is for the node that has the client
	default:
	}
	return answerOf(n.replica.ReadLocal(ctx, &q)), nil
}

// serveQueryHere answers another node from this one's own state.
func (n *Node) serveQueryHere(body []byte) ([]byte, error) {
	q, err := engine.DecodeQuery(body)
	if err != nil {
		return nil, err
	}
	return answerOf(n.StaleQuery(q)), nil
}

// answerOf writes the outcome of a query: that an answer is too large, if no frame holds it.
func answerOf(a engine.Answer, err error) []byte {
	if err == nil {
		b := engine.AppendAnswer(binary.AppendUvarint(nil, uint64(errs.OK)), &a)
		if len(b) <= peer.BodyMax {
			return b
		}
		err = errs.New(errs.ReplyTooLarge, "the response is %d bytes long, and the limit between nodes is %d: send the request to that node", len(b), peer.BodyMax)
	}
	e := errs.From(err)
	return append(binary.AppendUvarint(nil, uint64(e.Code)), e.Text()...)
}

// Totals returns this node's figures of all topics and groups together (engine.Engine.Totals).
func (n *Node) Totals() engine.Totals { return n.replica.Engine.Totals() }

// Keyspace returns this node's figures of all keys together (engine.Engine.Keyspace).
func (n *Node) Keyspace() engine.Keyspace { return n.replica.Engine.Keyspace() }
