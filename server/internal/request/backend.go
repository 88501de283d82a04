package request

import (
	"bytes"
	"context"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// Backend is the part of server.Backend that both the queue protocol and the administration API use.
type Backend interface {
	Propose(ctx context.Context, p raft.Proposal) (raft.Reply, error)
	Query(ctx context.Context, q proto.Query) (proto.Answer, error)
	Secret() []byte
	Status() raft.Status
}

// Propose applies a command under the request timeout. It returns the engine's rejection as an error.
func (x *Context) Propose(p raft.Proposal) (raft.Reply, *errs.Error) {
	p.Timeout = x.RequestTimeout
	return x.ProposeContext(x.R.Context(), p)
}

// ProposeContext applies a command, waiting until ctx ends. It returns the engine's rejection as an error.
func (x *Context) ProposeContext(ctx context.Context, p raft.Proposal) (raft.Reply, *errs.Error) {
	reply, err := x.Backend.Propose(ctx, p)
	if err != nil {
		return reply, errs.From(err)
	}
	if reply.Code != errs.OK {
		return reply, x.ResultError(&reply.Result)
	}
	return reply, nil
}

// ResultError converts the engine's rejection of a command into an error, with the details that its code has.
func (x *Context) ResultError(r *proto.Result) *errs.Error {
	e := errs.Of(r.Code)
	e.RetryAfter = r.RetryAfter
	switch r.Code {
	case errs.ConcurrencyLimit, errs.UnsettledLimit:
		e.Fields = map[string]any{"currentInflight": r.Inflight}
		if r.Count > 0 {
			e.Fields["maxConcurrency"] = r.Count
		}
	case errs.Duplicate:
		if sealer, e2 := x.Sealer(); e2 == nil {
			e.Fields = map[string]any{"originalMessageId": sealer.MessageID(r.Original)}
		}
	case errs.CoalescedPending:
		e.Fields = map[string]any{"coalescedCount": r.Count}
	case errs.ExtendPastExpiry:
		e.Fields = map[string]any{"messageExpiresAt": string(wire.AppendTime(nil, r.ExpiresAt))}
	}
	return e
}

// Query reads the engine's state. A GET with ?stale=true reads this node's copy, which needs no quorum and may lack recent changes.
func (x *Context) Query[A any, R query.Request[A]](ctx context.Context, r R) (A, *errs.Error) {
	answer, err := query.With(func(q proto.Query) (proto.Answer, error) {
		switch {
		case x.Cluster != nil && x.Needs.Alone() && x.R.URL.Query().Get("stale") == "true":
			return x.Cluster.StaleQuery(q)
		case x.Cells != nil && x.Op.Publishes() && q.Kind == proto.QueryTopic: // it needs the settings, not the counts
			return x.Cells.QueryOpen(ctx, q)
		}
		return x.Backend.Query(ctx, q)
	}, r)
	if err != nil {
		return answer, errs.From(err)
	}
	return answer, nil
}

// QueryInSlot runs Query under the request timeout, counted against the limit on concurrent commands.
func (x *Context) QueryInSlot[A any, R query.Request[A]](r R) (answer A, _ *errs.Error) {
	if e := x.TakeSlot(); e != nil {
		return answer, e
	}
	ctx, cancel := x.CommandContext()
	defer cancel()
	return x.Query(ctx, r)
}

// QueryTopic reads the topic that the path names.
func (x *Context) QueryTopic(ctx context.Context) (*proto.TopicInfo, *errs.Error) {
	t, e := x.Query(ctx, query.Topic{Name: x.Topic})
	if e != nil {
		return nil, e
	}
	return &t, nil
}

// Sealer returns the encoder of message IDs and receipt handles. It fails until the node has learned the cluster's secret.
func (x *Context) Sealer() (*proto.Sealer, *errs.Error) {
	secret := x.Backend.Secret()
	if k := x.sealer.Load(); k != nil && bytes.Equal(k.secret, secret) {
		return k.sealer, nil
	}
	if len(secret) == 0 {
		return nil, errs.New(errs.NoLeader, "this node has not joined its cluster yet")
	}
	k := &cachedSealer{secret: bytes.Clone(secret), sealer: proto.NewSealer(secret)}
	x.sealer.Store(k)
	return k.sealer, nil
}

// ParseMessageID decodes a message ID from a client. It also returns the Sealer, for encoding the response.
func (x *Context) ParseMessageID(text string) (id proto.MessageID, sealer *proto.Sealer, e *errs.Error) {
	sealer, e = x.Sealer()
	if e != nil {
		return id, nil, e
	}
	id, err := sealer.ParseMessageID(text)
	if err != nil {
		e = errs.From(err)
	}
	return id, sealer, e
}

// CheckJoined fails until the node knows the cluster's secret. Call it before proposing a command whose response needs a Sealer, so
// that the request fails before it has any effect.
func (x *Context) CheckJoined() *errs.Error {
	if x.sealer.Load() != nil {
		return nil
	}
	_, e := x.Sealer()
	return e
}

type cachedSealer struct {
	secret []byte
	sealer *proto.Sealer
}
