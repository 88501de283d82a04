package network

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"time"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/proto/seal"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/syncutil"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/server/internal/cell/link"
	"tercet.dev/tercet/server/internal/cell/route"
)

// The methods of a link. A reply begins with an errs.Code. An error's text, hint and retry delay follow, or else the result.
const (
	// methodHeartbeat: Status → Status, as JSON.
	methodHeartbeat = link.FirstMethod + iota
	// methodPropose: durability u8 | wait ms | timeout ms | command → index | term | zones | result.
	methodPropose
	// methodQuery: stale u8 | query → answer.
	methodQuery
	// methodAsk: subject | request → response.
	methodAsk
	// methodProposeBy: topic | version | epoch of the route, and then as methodPropose.
	methodProposeBy
)

// SubjectJoin is the only subject that a cell may use before it is a member.
const SubjectJoin = "join"

// connectWait is how long a request waits for a connection to a cell that has none, as just after a start.
const connectWait = time.Second

// Unavailable returns the error for a cell that cannot be reached.
func Unavailable(cell route.Cell) *errs.Error {
	return errs.New(errs.CellUnavailable, "cell %d is unavailable", cell)
}

// call sends a request to a node of another cell. If the connection is lost, a request that has no effect is repeated, and any other has an
// unknown outcome.
func (n *Network) call(ctx context.Context, cell route.Cell, stop <-chan struct{}, hasEffect bool, method byte, parts ...[]byte) ([]byte, error) {
	if err := n.Allows(ctx, Forward); err != nil {
		return nil, err
	}
	if err := access.Check(ctx); err != nil {
		return nil, err
	}
	var until time.Time
	for {
		failure := Unavailable(cell)
		if p := n.pick(cell); p != nil {
			if err := n.checkTokens(RequestOf(ctx)); err != nil {
				return nil, err
			}
			raw, err := p.client.Call(ctx, stop, method, parts...)
			if err == nil {
				if raw, err = decodeReply(raw, nil); errs.CodeOf(err) != errs.Draining { // another node will take it
					return raw, err
				}
			} else if hasEffect && !errors.Is(err, link.ErrNotSent) {
				return nil, errs.New(errs.OutcomeUnknown, "a node of cell %d stopped responding", cell).With(err)
			}
			failure.Cause = err
		}
		if until.IsZero() {
			until = time.Now().Add(connectWait)
		}
		if n.View().Member(cell) == nil || time.Now().After(until) || !syncutil.Sleep(ctx, 20*time.Millisecond) {
			return nil, failure
		}
	}
}

func decodeReply(raw []byte, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	r := codec.Reader{Rest: raw}
	if code := errs.Code(r.UpTo(1<<16 - 1)); code != errs.OK {
		return nil, &errs.Error{Code: code, Message: r.Text(), Hint: r.Text(), RetryAfter: time.Duration(r.Varint())}
	}
	if r.Failed {
		return nil, codec.ErrMalformed
	}
	return r.Rest, nil
}

func encodeError(err error) []byte {
	e := errs.From(err)
	b := binary.AppendUvarint(nil, uint64(e.Code))
	return codec.AppendVarint(codec.AppendBytes(codec.AppendBytes(b, e.Message), e.Hint), int64(e.RetryAfter))
}

// Propose applies a command in a cell. IDs and offsets in the command must be that cell's own, and those in the reply are qualified.
func (n *Network) Propose(ctx context.Context, cell route.Cell, p raft.Proposal) (reply raft.Reply, err error) {
	if cell == n.View().Self {
		reply, err = n.node.Propose(ctx, p)
		qualifyResult(cell, &reply.Result)
		return reply, err
	}
	return n.forward(ctx, cell, p, nil)
}

// forward proposes a command in another cell. by is its route, or nil.
func (n *Network) forward(ctx context.Context, cell route.Cell, p raft.Proposal, by *route.Route) (reply raft.Reply, _ error) {
	if int(cell) < len(n.Forwarded) {
		n.Forwarded[cell].Add(1)
	}
	method, head := byte(methodPropose), make([]byte, 0, 64)
	if by != nil {
		method = methodProposeBy
		head = binary.AppendUvarint(binary.AppendUvarint(codec.AppendBytes(head, by.Topic), by.Version), by.Epoch)
	}
	head = append(head, byte(p.Require))
	head = codec.AppendVarint(codec.AppendVarint(head, (p.Wait+time.Millisecond-1).Milliseconds()), p.Timeout.Milliseconds())
	raw, err := n.call(ctx, cell, p.Stop, true, method, head, p.Command)
	if err != nil {
		return reply, err
	}
	r := codec.Reader{Rest: raw}
	reply.Index, reply.Term, reply.Zones = r.Uvarint(), r.Uvarint(), int(r.UpTo(1<<16))
	reply.Result, err = proto.DecodeResult(r.Rest)
	qualifyResult(cell, &reply.Result)
	return reply, err
}

// Query reads a cell's state linearizably. IDs and offsets are treated as in Propose.
func (n *Network) Query[A any, R query.Request[A]](ctx context.Context, cell route.Cell, r R) (A, error) {
	return query.With(n.Reader(ctx, cell), r)
}

// QueryAs is Query for the packed form. With stale it reads one node's applied state, which needs no quorum.
func (n *Network) QueryAs(ctx context.Context, cell route.Cell, q proto.Query, stale bool) (a proto.Answer, err error) {
	if cell == n.View().Self {
		a, err = n.queryHere(ctx, q, stale)
	} else {
		var raw []byte
		raw, err = n.call(ctx, cell, nil, false, methodQuery, proto.AppendQuery(codec.AppendBool(nil, stale), &q))
		if err == nil {
			a, err = proto.DecodeAnswer(raw)
		}
	}
	QualifyAnswer(cell, q.Kind, &a)
	return a, err
}

func (n *Network) queryHere(ctx context.Context, q proto.Query, stale bool) (proto.Answer, error) {
	if stale {
		return n.node.StaleQuery(q)
	}
	if err := n.Converge(ctx, n.View().Route(q.Topic)); err != nil {
		return proto.Answer{}, err
	}
	return n.node.Query(ctx, q)
}

// Seal returns a topic's state in a cell, and which of the idempotency keys it holds.
func (n *Network) Seal(ctx context.Context, cell route.Cell, topic string, keys ...seal.Key) (seal.State, error) {
	return n.sealState(ctx, cell, topic, seal.Request{Keys: keys})
}

// Origins returns which of the origins a cell holds.
func (n *Network) Origins(ctx context.Context, cell route.Cell, topic string, origins ...seal.Origin) (seal.State, error) {
	return n.sealState(ctx, cell, topic, seal.Request{ForOrigins: true, Origins: origins})
}

func (n *Network) sealState(ctx context.Context, cell route.Cell, topic string, r seal.Request) (seal.State, error) {
	s, err := n.Query(ctx, cell, query.Seal{Topic: topic, Request: r})
	if err == nil && len(s.Held) != len(r.Keys)+len(r.Origins) {
		err = codec.ErrMalformed
	}
	return s, err
}

type handler func(ctx context.Context, caller link.Key, request []byte) ([]byte, error)

// A Subject names a kind of request between nodes, with the types of its request and response. They travel
// as JSON, except for []byte and proto.Answer.
type Subject[In, Out any] struct {
	Name string
	// Repeatable is set if the request may be sent again after a connection is lost.
	Repeatable bool
	// Timeout bounds a request, unless it is 0.
	Timeout time.Duration
}

// Handle registers the handler for Ask. It must be called before Network.Run.
func (s Subject[In, Out]) Handle(n *Network, handle func(context.Context, In) (Out, error)) {
	s.HandleFrom(n, func(ctx context.Context, _ link.Key, in In) (Out, error) { return handle(ctx, in) })
}

// HandleFrom is Handle for a handler that needs the calling cell's key.
func (s Subject[In, Out]) HandleFrom(n *Network, handle func(context.Context, link.Key, In) (Out, error)) {
	n.handlers[s.Name] = func(ctx context.Context, caller link.Key, request []byte) ([]byte, error) {
		return s.serve(request, func(in In) (Out, error) { return handle(ctx, caller, in) })
	}
}

// HandleInCell registers the handler for AskLeader and AskMembers, which arrive over the cluster's own connections.
func (s Subject[In, Out]) HandleInCell(n *Network, handle func(context.Context, In) (Out, error)) {
	n.node.OnAsk(s.Name, func(request []byte) ([]byte, error) {
		ctx, cancel := Within(context.Background(), s.Timeout)
		defer cancel()
		return s.serve(request, func(in In) (Out, error) { return handle(ctx, in) })
	})
}

func (Subject[In, Out]) serve(request []byte, handle func(In) (Out, error)) ([]byte, error) {
	in, err := decode[In](request, nil)
	if err != nil {
		return nil, errs.Of(errs.BadRequest).With(err)
	}
	out, err := handle(in)
	return encode(out), err
}

// Ask sends a request to a node of a cell. If that is this node's cell, it runs here.
func (s Subject[In, Out]) Ask(ctx context.Context, n *Network, cell route.Cell, in In) (Out, error) {
	ctx, cancel := Within(ctx, s.Timeout)
	defer cancel()
	if v := n.View(); cell == v.Self {
		return decode[Out](n.handlers[s.Name](ctx, v.identity.Key, encode(in)))
	}
	return decode[Out](n.call(ctx, cell, nil, !s.Repeatable, methodAsk, codec.AppendBytes(nil, s.Name), encode(in)))
}

// AskAt is Ask over a connection that the caller has made.
func (s Subject[In, Out]) AskAt(ctx context.Context, client *link.Client, in In) (Out, error) {
	return decode[Out](decodeReply(client.Call(ctx, nil, methodAsk, codec.AppendBytes(nil, s.Name), encode(in))))
}

// AskLeader sends a request to a cell's leader. Timeout bounds only its handler, since it may wait for an election.
func (s Subject[In, Out]) AskLeader(ctx context.Context, n *Network, cell route.Cell, in In) (Out, error) {
	return decode[Out](n.AskLeader(ctx, cell, s.Name, encode(in)))
}

// AskMembers sends a request to every member of this cell. The results are those of Collect.
func (s Subject[In, Out]) AskMembers(ctx context.Context, n *Network, in In) ([]Out, error) {
	ctx, cancel := Within(ctx, s.Timeout)
	defer cancel()
	return Collect(n.node.Status().Nodes, func(node raft.NodeStatus) (Out, error) {
		return decode[Out](n.node.AskMember(ctx, node.ID, s.Name, encode(in)))
	})
}

func encode(value any) []byte {
	switch v := value.(type) {
	case []byte:
		return v
	case proto.Answer:
		return proto.AppendAnswer(nil, &v)
	}
	raw, _ := json.Marshal(value) // subjects and documents are plain data
	return raw
}

func decode[T any](raw []byte, err error) (value T, _ error) {
	if err != nil {
		return value, err
	}
	switch v := any(&value).(type) {
	case *[]byte:
		*v = raw
	case *proto.Answer:
		*v, err = proto.DecodeAnswer(raw)
	default:
		err = json.Unmarshal(raw, v)
	}
	return value, err
}

var askLeader = Subject[[]byte, []byte]{Name: "leader"}

// AskLeader is raft.Node.AskLeader for any cell.
func (n *Network) AskLeader(ctx context.Context, cell route.Cell, subject string, question []byte) ([]byte, error) {
	if cell == n.View().Self {
		return n.node.AskLeader(ctx, subject, question)
	}
	return askLeader.Ask(ctx, n, cell, append(codec.AppendBytes(nil, subject), question...))
}

func (n *Network) serveAskLeader(ctx context.Context, request []byte) ([]byte, error) {
	r := codec.Reader{Rest: request}
	subject := r.Text()
	return n.node.AskLeader(ctx, subject, r.Rest)
}
