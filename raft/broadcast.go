package raft

import (
	"context"

	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/fanout"
	"tercet.dev/tercet/raft/internal/peer"
)

// kindBroadcast carries a message from a front end to the front ends of the other nodes. It is not stored.
const kindBroadcast = fanout.KindMessage

// kindAsk carries a front end's request to the front end on the leader, and the response back. The request is the subject's length in
// one byte, the subject, and the payload.
const kindAsk = peer.KindUser + 50

// OnBroadcast sets the handler for messages that other nodes broadcast. It must not block for long.
func (n *Node) OnBroadcast(answer func(payload []byte) []byte) { n.broadcast.Store(&answer) }

// Broadcast sends payload to all other connected nodes and returns their responses. It is best effort: a node that is down or silent, or does
// not respond before ctx ends, is omitted. Two broadcasts arrive in order if the second starts after the first has returned.
func (n *Node) Broadcast(ctx context.Context, payload []byte) [][]byte {
	if notify.CarriesMessages(ctx) {
		return n.fanout.Send(ctx, payload)
	}
	return n.fanout.Ask(ctx, payload)
}

func (n *Node) serveBroadcast(payload []byte) []byte {
	answer := n.broadcast.Load()
	if answer == nil {
		return nil
	}
	return (*answer)(payload)
}

// OnAsk sets the handler for AskLeader requests with the given subject. It must not block for long.
func (n *Node) OnAsk(subject string, answer func(question []byte) ([]byte, error)) {
	n.asked.Store(subject, answer)
}

// AskLeader sends a request to the node that this node believes to be the leader, possibly itself. It is best effort and not
// linearizable: the leader's in-memory state may be lost at the next election.
func (n *Node) AskLeader(ctx context.Context, subject string, question []byte) ([]byte, error) {
	switch leader := n.replica.LeaderNow(); leader {
	case "":
		return nil, errs.Of(errs.NoLeader)
	case n.id:
		return n.answer(subject, question)
	default:
		conn, err := n.connTo(leader)
		if err != nil {
			return nil, errs.Of(errs.NoLeader).With(err)
		}
		return conn.Call(ctx, kindAsk, 0, []byte{byte(len(subject))}, []byte(subject), question)
	}
}

// serveAsk handles another node's AskLeader or AskMember request.
func (n *Node) serveAsk(body []byte) ([]byte, error) {
	if len(body) == 0 || len(body) < 1+int(body[0]) {
		return nil, codec.ErrMalformed
	}
	subject, question := body[1:1+int(body[0])], body[1+int(body[0]):]
	return n.answer(string(subject), question)
}

func (n *Node) answer(subject string, question []byte) ([]byte, error) {
	answer, ok := n.asked.Load(subject)
	if !ok {
		return nil, errs.New(errs.NotFound, "the leader has no handler for %q requests", subject)
	}
	return answer.(func([]byte) ([]byte, error))(question)
}
