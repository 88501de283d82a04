package network

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/internal/cell/link"
)

// caller is the other end of an accepted connection.
type caller struct {
	key link.Key
	// status is its last heartbeat. A node sends one before any other request.
	status atomic.Pointer[Status]
}

// serve handles a request of another cell. Membership is checked for each request, so that removing a cell takes effect at once.
func (n *Network) serve(ctx context.Context, from *caller, r link.Request) []byte {
	reply, err := n.dispatch(ctx, from, r, append(make([]byte, 0, 64), byte(errs.OK)))
	if err == nil && len(reply) > link.BodyMax {
		err = errs.New(errs.ReplyTooLarge, "the response has %d bytes, and the limit between cells is %d", len(reply), link.BodyMax)
	}
	if err != nil {
		return encodeError(err)
	}
	return reply
}

func (n *Network) dispatch(ctx context.Context, from *caller, request link.Request, out []byte) ([]byte, error) {
	v, r := n.View(), codec.Reader{Rest: request.Body}
	m := v.byKey[from.key]
	var subject string
	switch request.Method {
	case methodAsk:
		subject = r.Text()
	case methodHeartbeat:
		s := new(Status)
		if err := json.Unmarshal(r.Rest, s); err != nil {
			return nil, err
		}
		from.status.Store(s)
	}
	switch s := from.status.Load(); {
	case subject == SubjectJoin && !v.Isolated():
	case m == nil:
		return nil, errs.New(errs.CellUnavailable, "cell %d does not know the calling cell", v.Self)
	case m.State == Removed:
		return nil, errs.New(errs.Forbidden, "cell %d has been removed", m.ID)
	case m.Replaced(s.ClusterID):
		return nil, errs.New(errs.Forbidden, "cell %d has been replaced by cluster %s", m.ID, m.ClusterID)
	case s.ClusterID != "" && s.Level < feature.Oldest: // a Probe names neither
		return nil, checkLevel(m, s)
	case request.Method == methodHeartbeat:
	case v.Isolated():
		return nil, v.refusal(Serve)
	default:
		if err := n.checkCluster(m, s); err != nil {
			return nil, err
		}
	}
	switch request.Method {
	case methodHeartbeat:
		n.hear(m, from.status.Load())
		s := n.Status()
		s.Caller = append([]string{m.ClusterID}, m.Former...)
		return append(out, encode(s)...), nil
	case methodProposeBy:
		if err := n.admitRouted(ctx, r.Text(), r.Uvarint(), r.Uvarint()); err != nil {
			return nil, err
		}
		fallthrough
	case methodPropose:
		p := raft.Proposal{Require: raft.Require(r.Byte()), Wait: time.Duration(r.Varint()) * time.Millisecond, Timeout: time.Duration(r.Varint()) * time.Millisecond}
		p.Command, p.Stop = r.Rest, request.Stop
		if !v.Is(Serving) && !catchesUp(p.Command) {
			return nil, v.refusal(Serve)
		}
		reply, err := n.node.Propose(ctx, p)
		out = binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(out, reply.Index), reply.Term), uint64(reply.Zones))
		return proto.AppendResult(out, &reply.Result), err
	case methodQuery:
		stale := r.Bool()
		q, err := proto.DecodeQuery(r.Rest)
		if err != nil {
			return nil, errs.Of(errs.BadRequest).With(err)
		}
		a, err := n.queryHere(ctx, q, stale)
		return proto.AppendAnswer(out, &a), err
	case methodAsk:
		if handle := n.handlers[subject]; handle != nil {
			response, err := handle(ctx, from.key, r.Rest)
			return append(out, response...), err
		}
	}
	return nil, errs.New(errs.Unsupported, "cell %d runs a release that does not know the request", v.Self)
}

// catchesUp reports whether a command is one with which the root brings a joining cell up to date.
func catchesUp(command []byte) bool {
	return len(command) > 2 && command[0] == seal.CommandKind && !seal.Op(command[2]).Publishes()
}
