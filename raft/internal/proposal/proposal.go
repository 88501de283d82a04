package proposal

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/engine/proto/trait"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft/internal/proposal/command"
)

type (
	// Require is the durability of a proposal.
	Require = command.Require
	// Reply is its result.
	Reply = command.Reply
	// Workload says whether it consumes data.
	Workload = command.Workload
)

// The durability levels.
const (
	Default     = command.Default
	Majority    = command.Majority
	AllZones    = command.AllZones
	InSyncZones = command.InSyncZones
)

// Proposal is one command for the replicated engine.
type Proposal struct {
	// Command is an encoded engine command. The caller must not change it afterwards.
	Command []byte
	Require Require
	// Wait makes a proto.Receive or proto.BlockingCall that finds nothing wait this long for something to be delivered.
	Wait time.Duration
	// Stop, when closed, ends a long poll cleanly: Propose returns the delivered messages, or none, as soon as that is certain.
	// Cancelling the context instead may leave the outcome unknown.
	Stop <-chan struct{}
	// Timeout limits the wait for the outcome; 0 means no limit other than the context. It is polled ten times a second, which is
	// cheaper than a context deadline. For a submitted command or a write of Valkey keys, it excludes the time that the leader spends on
	// scripts and large transactions.
	Timeout time.Duration
	// Bare asks for deliveries without their payloads, if this node can load those later. Reply.Bare says whether they were omitted.
	Bare bool
	// Reserve, if set, is called before a result that is larger than a log entry is read into memory,
	// and may wait. The command has been applied, so Reserve must return once ctx ends: the result is
	// about to expire. If it returns false, the result is dropped and the outcome is unknown.
	Reserve func(ctx context.Context, bytes int64) bool
	// Origin, if set, learns the command's sequence number.
	Origin *origin.Client
	// Tag, if set, marks the command of a connector. It needs feature level 10, and must not change afterwards.
	Tag *proto.Tag
}

// NewCall validates a proposal and wraps it in a Call. publishes is the default durability of a publish.
func NewCall(p Proposal, publishes Require) (*Call, error) {
	if len(p.Command)+p.Tag.Size() > command.BytesMax {
		return nil, errs.New(errs.MessageTooLarge, "the command is %d bytes long, and the limit is %d: split it", len(p.Command), command.BytesMax)
	}
	if len(p.Command) > command.PopBytesMax && command.IsPop(p.Command) {
		return nil, errs.New(errs.MessageTooLarge, "the keys of a blocking command may have %d KiB in total", command.PopBytesMax>>10)
	}
	c := &Call{origin: p.Origin, first: command.Op{Request: command.Request{Bytes: p.Command, Tag: p.Tag}}}
	o := &c.first
	if err := o.Inspect(); err != nil {
		return nil, errs.Of(errs.BadRequest).With(err)
	}
	o.Require = o.Durability(p.Require, publishes)
	if p.Timeout > 0 {
		c.deadline, c.timeout = time.Now().Add(p.Timeout), p.Timeout
	}
	if !o.Is(trait.Blocks) {
		return c, nil
	}
	wait := p.Wait > 0 && o.Receive != nil || o.PopKeys != nil
	if o.Receive != nil && o.Receive.Park != wait {
		cmd, err := proto.WithPark(p.Command, wait)
		if err != nil {
			return nil, errs.From(err)
		}
		o.Bytes, o.Receive.Park = cmd, wait
	}
	if wait {
		o.Since = time.Now()
		c.waitUntil = o.Since.Add(p.Wait)
		c.stop = p.Stop
	}
	return c, nil
}

// Kind returns the kind of the command.
func (c *Call) Kind() proto.Kind { return c.first.Kind }

// Tagged reports whether the command is a connector's.
func (c *Call) Tagged() bool { return c.first.Tag != nil }

// Failure returns the error for the caller. A command whose result cannot be recalled has had its effect all the same.
func (c *Call) Failure(err *errs.Error) *errs.Error {
	if c.first.Tag.Recalls() {
		return errs.Of(errs.OutcomeUnknown)
	}
	return err
}

// Outcome returns the reply or the error of a call that has ended. The reply can be that of any attempt, so only
// Reply.Bare tells whether it still needs Leader.Load.
func (c *Call) Outcome() (*Reply, *errs.Error) { return c.reply, c.err }

// Load loads the payloads of the messages in a command's result.
func Load(eng *engine.Engine, kind proto.Kind, r *proto.Result) error {
	err := eng.LoadResult(r)
	switch {
	case err == nil:
		return nil
	case errs.CodeOf(err) == errs.MessageNotFound:
		// Drop the messages that have since expired or been removed, and deliver the others.
		r.Deliveries = slices.DeleteFunc(r.Deliveries, func(d proto.Delivery) bool { return d.Gone })
		if kind == proto.CmdReceiveID {
			r.Code = errs.MessageNotFound
		}
		return nil
	}
	return errs.Of(errs.OutcomeUnknown).With(err)
}
