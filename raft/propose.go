package raft

import (
	"context"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal"
)

// Propose has a command applied and returns its result. Any node takes it; a follower passes it to the leader.
// Through an election it is held, and repeated under its number on the new leader, until ctx or the proposal's time ends. Errors are
// *errs.Error: an outcome of None means that nothing happened and nothing will. A result that refuses the command
// comes as Reply.Code with a nil error.
func (n *Node) Propose(ctx context.Context, p Proposal) (Reply, error) {
	c, err := n.newCall(p)
	if err != nil {
		return Reply{}, err
	}
	reply, refused := n.intake.Do(ctx, c)
	if refused != nil {
		return Reply{}, n.explain(refused)
	}
	if reply.Wrapped() {
		if err := n.unwrap(&reply); err != nil {
			return Reply{}, err
		}
		return reply, nil
	}
	if reply.Bare = p.Bare && c.Local(); c.Local() && reply.HasContents() && !p.Bare {
		if err := proposal.Load(n.replica.Engine, c.Kind(), &reply.Result); err != nil {
			return Reply{}, err
		}
	}
	return reply, nil
}

// Submit has a command applied as Propose does, without waiting for it: done is called with the outcome, once, from
// any goroutine, possibly before Submit returns. It must not block.
//
// Commands submitted through one node are applied in the order in which Submit was called, whoever leads and however
// often that changes; those that come close together share entries of the log. What is refused with an outcome of None
// leaves the others where they are. A receive that waits (Proposal.Wait) is not part of the order: it is served when
// there is something for it. Neither is an engine.Script. Commands passed to Propose are ordered only by its returning.
func (n *Node) Submit(p Proposal, done func(Reply, error)) {
	c, err := n.newCall(p)
	if err != nil {
		done(Reply{}, err)
		return
	}
	n.intake.Submit(c, func(c *proposal.Call) {
		switch reply, refused := c.Outcome(); {
		case refused != nil:
			done(Reply{}, n.explain(refused))
		case !reply.Wrapped() && (!c.Local() || !reply.HasContents()):
			done(*reply, nil)
		case !n.tasks.Go(func() {
			var err error
			if reply.Wrapped() {
				err = n.unwrap(reply)
			} else {
				err = proposal.Load(n.replica.Engine, c.Kind(), &reply.Result)
			}
			if err != nil {
				done(Reply{}, err)
				return
			}
			done(*reply, nil)
		}):
			done(Reply{}, errs.Of(errs.OutcomeUnknown).With(ErrClosed))
		}
	})
}

// newCall makes a call of a proposal, if clients may propose it.
func (n *Node) newCall(p Proposal) (*proposal.Call, error) {
	if n.replica.Engine.Level() < engine.ByLevel {
		p.Command = engine.WithoutBy(p.Command)
	}
	c, err := proposal.NewCall(p, n.cfg.Durability.require())
	if err != nil {
		return nil, err
	}
	switch c.Kind() {
	case engine.CmdInit, engine.CmdOpenIntake, engine.CmdShrink, engine.CmdExpand, engine.CmdLevel, engine.CmdScriptEffects, engine.CmdTransaction:
		return nil, errs.New(errs.BadRequest, "command kind %d is not for clients", c.Kind())
	case engine.CmdAdvance:
		if !n.cfg.VirtualClock {
			return nil, errs.New(errs.Unsupported, "the clock is not virtual")
		}
	default:
	}
	return c, nil
}

// release gives back what a receive was given whose client is gone: nobody has seen it.
func (n *Node) release(receive []byte, ds []engine.Delivery) {
	var topic, group string
	op := engine.Extend // by no time
	switch cmd, err := engine.DecodeCommand(receive); cmd := cmd.(type) {
	case *engine.Receive:
		topic, group = cmd.Topic, cmd.Group
		if n.replica.Engine.Level() >= engine.TakeBackLevel {
			op = engine.TakeBack
		}
	case *engine.ReceiveID:
		topic, group = cmd.Topic, cmd.Group // a lease that it took over is a delivery of the one who had it
	default:
		n.log.Warn("cannot release the messages of an abandoned receive", "error", err)
		return
	}
	s := &engine.Settle{Topic: topic, Group: group, Op: op}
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

// Load fills the contents of deliveries that were asked for without them. An error is errs.MessageNotFound when one of
// them has expired meanwhile (Delivery.Gone).
func (n *Node) Load(ds []engine.Delivery) error { return n.replica.Engine.Load(ds) }
