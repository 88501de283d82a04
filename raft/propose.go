package raft

import (
	"context"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/access"
	"tercet.dev/tercet/raft/internal/proposal"
)

// Propose applies a command and returns its result. It works on any node; a follower forwards the command to the leader. During an
// election the command is held and then resent under the same sequence number, until ctx ends or the proposal times out. Errors are
// *errs.Error, and an outcome of None means that the command had no effect and never will. If the engine rejects the command, the
// error is nil and the reason is in Reply.Code.
func (n *Node) Propose(ctx context.Context, p Proposal) (Reply, error) {
	c, err := n.newCall(p)
	if err != nil {
		return Reply{}, err
	}
	if err := access.Check(ctx); err != nil {
		return Reply{}, n.explain(errs.From(err))
	}
	reply, refused := n.sessions.Do(ctx, c)
	if refused != nil {
		return Reply{}, n.explain(c.Failure(refused))
	}
	if p.Bare && reply.Bare && !reply.Wrapped() {
		return reply, nil
	}
	return n.withPayloads(c, &reply, p.Reserve)
}

// withPayloads completes a reply for its caller. Every front end gets its messages through it, or through Load.
// It blocks only if needsRead.
func (n *Node) withPayloads(c *proposal.Call, reply *Reply, reserve func(context.Context, int64) bool) (Reply, error) {
	var err error
	if reply.Wrapped() {
		err = n.unwrap(reply, reserve, c.Tagged())
	} else if needsRead(reply) {
		err = n.replica.Service.Load(c, &reply.Result)
	}
	if err == nil {
		err = n.replica.Service.CheckLoaded(&reply.Result)
	}
	if err != nil {
		return Reply{}, err
	}
	reply.Bare = false
	return *reply, nil
}

// needsRead reports whether a part of the reply must be read from this node's store.
func needsRead(r *Reply) bool { return r.Wrapped() || r.Bare && r.HasContents() }

// Submit is the asynchronous form of Propose. It calls done once with the outcome, from any goroutine, possibly before it returns.
// done must not block.
//
// Commands submitted through one node are applied in the order of the Submit calls, across leader changes. Commands submitted close
// together share log entries. A command rejected with an outcome of None does not affect the order of the others. Long polls
// (Proposal.Wait) and proto.Script commands are not ordered. Commands passed to Propose are ordered only if one returns before the
// next is called.
func (n *Node) Submit(p Proposal, done func(Reply, error)) {
	c, err := n.newCall(p)
	if err != nil {
		done(Reply{}, err)
		return
	}
	reserve := p.Reserve
	n.sessions.Submit(c, func(c *proposal.Call) {
		switch reply, refused := c.Outcome(); {
		case refused != nil:
			done(Reply{}, n.explain(c.Failure(refused)))
		case !needsRead(reply):
			done(n.withPayloads(c, reply, reserve))
		case !n.tasks.Go(func() { done(n.withPayloads(c, reply, reserve)) }):
			done(Reply{}, errs.Of(errs.OutcomeUnknown).With(ErrClosed))
		}
	})
}

// newCall validates a proposal and wraps it in a Call. It rejects commands that are internal to the cluster.
func (n *Node) newCall(p Proposal) (*proposal.Call, error) {
	c, err := proposal.NewCall(p, n.cfg.Durability.require())
	if err != nil {
		return nil, err
	}
	switch c.Kind() {
	case proto.CmdInit, proto.CmdOpenSession, proto.CmdShrink, proto.CmdExpand, proto.CmdLevel, proto.CmdScriptEffects, proto.CmdTransaction,
		proto.CmdSetDate:
		return nil, errs.New(errs.BadRequest, "command kind %d is not for clients", c.Kind())
	case proto.CmdAdvance:
		if !n.cfg.VirtualClock {
			return nil, errs.New(errs.Unsupported, "the clock is not virtual")
		}
	default:
	}
	return c, nil
}

// release ends the leases of the messages that a receive got after its client had gone, so that they can be delivered again.
func (n *Node) release(receive []byte, ds []proto.Delivery) {
	var topic, group string
	op := proto.Extend // extending a lease by zero ends it
	switch cmd, err := proto.DecodeCommand(receive); cmd := cmd.(type) {
	case *proto.Receive:
		topic, group, op = cmd.Topic, cmd.Group, proto.TakeBack
	case *proto.ReceiveID:
		topic, group = cmd.Topic, cmd.Group // a receive by ID may have taken over a push's lease, whose delivery must still count, so do not use TakeBack, which would undo the count
	default:
		n.log.Warn("cannot release the messages of an abandoned receive", "error", err)
		return
	}
	s := &proto.Settle{Topic: topic, Group: group, Op: op}
	for i := range ds {
		s.Receipts = append(s.Receipts, ds[i].Receipt)
	}
	n.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), proposal.AbandonedMax)
		defer cancel()
		if _, err := n.Propose(ctx, Proposal{Command: s.AppendTo(nil)}); err != nil && !n.tasks.Stopping() {
			n.log.Warn("messages of an abandoned receive stay leased until the lease expires", "topic", topic, "group", group, "error", err)
		}
	})
}

// Load loads the payloads of deliveries that were requested without them (Proposal.Bare). It returns errs.MessageNotFound if one of
// them has since expired (Delivery.Gone).
func (n *Node) Load(ds []proto.Delivery) error { return n.replica.Engine.Load(ds) }
