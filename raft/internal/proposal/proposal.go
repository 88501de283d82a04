package proposal

import (
	"slices"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Require says what must hold of a proposal's entry before Propose returns its result.
type Require uint8

const (
	// Default is the node's Durability for a publish and for a write to Valkey keys, and Majority for every other command.
	Default Require = iota
	// Majority waits for the commit by a majority, and the apply on the leader.
	Majority
	// AllZones waits for every voter's disk. It is refused, with nothing proposed, while the in-sync set
	// has fewer zones than Status.IntendedZones.
	AllZones
	// InSyncZones waits for the disk of every zone of the in-sync set.
	InSyncZones
)

// resolve replaces Default; publishes is what it means for a command that stores something. The node that received the
// command does this, so that its leader need not be configured alike.
func (r Require) resolve(q *request, publishes Require) Require {
	switch {
	case r != Default:
		return r
	case q.stores:
		return publishes
	case q.writesKeys && publishes != Majority:
		return InSyncZones // not AllZones: pops and deletions go on while a zone is down
	}
	return Majority
}

// Proposal is one command for the replicated engine.
type Proposal struct {
	// Command is an encoded engine command. The caller must not change it afterwards.
	Command []byte
	Require Require
	// Wait makes an engine.Receive or engine.BlockingCall that finds nothing wait this long for something to be delivered.
	Wait time.Duration
	// Stop, when it is closed, ends the waiting of a receive: Propose returns what it was given, or nothing, as soon as
	// that is certain. A context that ends gives up instead, with an outcome that may be unknown.
	Stop <-chan struct{}
	// Timeout is how long the outcome is awaited, 0 for as long as the node runs, and for Propose its context. It is looked at ten
	// times a second, and so costs less than a context with a deadline. For a submitted command or a write of Valkey keys, it does not count the
	// time in which the leader is busy with scripts and large transactions.
	Timeout time.Duration
	// Bare leaves the contents of deliveries out where this node can load them later (Reply.Bare).
	Bare bool
}

// Reply is the result of a proposal.
type Reply struct {
	engine.Result
	// Index and Term are those of the entry that carried the command to its result. Zero for an empty
	// receive that was answered without an entry.
	Index, Term uint64
	// Zones is the number of zones that held the entry on disk when the reply was made.
	Zones int
	// Worth is what a publish through a gateway is worth, as Tercet-Durability says it. Empty on a node, where that is a matter
	// of zones.
	Worth string
	// Bare is set when the deliveries are without their contents: Node.Load fills them.
	Bare bool
}

// commandBytesMax is what a command may have to fit one entry.
const commandBytesMax = limits.EntryBytesMax - engine.EntryOverhead - 64

// NewCall checks a proposal and makes a call of it. publishes is what Default means for a publish.
func NewCall(p Proposal, publishes Require) (*Call, error) {
	if len(p.Command) > commandBytesMax {
		return nil, errs.New(errs.MessageTooLarge, "the command is %d bytes long, and the limit is %d: split it", len(p.Command), commandBytesMax)
	}
	if len(p.Command) > popBytesMax && engine.Kind(p.Command[0]) == engine.CmdBlockingCall {
		return nil, errs.New(errs.MessageTooLarge, "the keys of a blocking command may have %d KiB in total", popBytesMax>>10)
	}
	c := &Call{first: op{request: request{cmd: p.Command}}}
	o := &c.first
	if err := o.inspect(); err != nil {
		return nil, errs.Of(errs.BadRequest).With(err)
	}
	o.require = p.Require.resolve(&o.request, publishes)
	if p.Timeout > 0 {
		c.deadline, c.timeout = time.Now().Add(p.Timeout), p.Timeout
	}
	if o.kind != engine.CmdReceive && o.kind != engine.CmdStreamReadGroup && o.popKeys == nil {
		return c, nil
	}
	wait := p.Wait > 0 && o.receive != nil || o.popKeys != nil
	if o.receive != nil && o.receive.Park != wait {
		cmd, err := engine.WithPark(p.Command, wait)
		if err != nil {
			return nil, errs.From(err)
		}
		o.cmd, o.receive.Park = cmd, wait
	}
	if wait {
		o.since = time.Now()
		c.waitUntil = o.since.Add(p.Wait)
		c.stop = p.Stop
	}
	return c, nil
}

// ownRequest makes the request of a command that a node issues itself.
func ownRequest(cmd engine.Command) request {
	return request{cmd: cmd.AppendTo(nil), kind: cmd.Kind(), require: Majority}
}

// Kind returns the kind of the command.
func (c *Call) Kind() engine.Kind { return c.first.kind }

// Local reports, once the outcome is known, whether this node was the leader. The reply then lacks the contents of its
// deliveries: see Load.
func (c *Call) Local() bool { return c.isLocal }

// Outcome returns the reply or the error of a call that has ended.
func (c *Call) Outcome() (*Reply, *errs.Error) { return c.reply, c.err }

// Load fills the contents of what a command gave.
func Load(eng *engine.Engine, kind engine.Kind, r *engine.Result) error {
	err := eng.LoadResult(r)
	switch {
	case err == nil:
		return nil
	case errs.CodeOf(err) == errs.MessageNotFound:
		// Some have expired or were removed since: they are not delivered, and no reason to keep the others back.
		r.Deliveries = slices.DeleteFunc(r.Deliveries, func(d engine.Delivery) bool { return d.Gone })
		if kind == engine.CmdReceiveID {
			r.Code = errs.MessageNotFound
		}
		return nil
	}
	return errs.Of(errs.OutcomeUnknown).With(err)
}
