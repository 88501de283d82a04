package command

import (
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
)

// Require is the durability that a proposal's entry must reach before Propose returns its result.
type Require uint8

const (
	// Default selects the node's configured Durability for a command that adds data, InSyncZones for
	// other changes of keys, users, tokens and settings, and Majority for the work of consumers.
	Default Require = iota
	// Majority waits for the commit by a majority, and the apply on the leader.
	Majority
	// AllZones waits for every voter's disk. It is refused, with nothing proposed, while the in-sync set
	// has fewer zones than Status.IntendedZones.
	AllZones
	// InSyncZones waits for the disk of every zone of the in-sync set. A pop of Valkey keys waits for at most 100 ms
	// after its commit.
	InSyncZones
)

// Durability returns r, or for Default a concrete durability. publishes is the default for a command that stores data. The node that received
// the command resolves it, so the leader's own setting does not matter.
func (q *Request) Durability(r, publishes Require) Require {
	switch {
	case r != Default:
		return r
	case q.Stores:
		return publishes
	case (q.WritesKeys || q.manages) && publishes != Majority:
		return InSyncZones // not AllZones: pops, deletions and revocations must still work while a zone is down
	}
	return Majority
}

// Reply is the result of a proposal.
type Reply struct {
	proto.Result
	// Index and Term identify the entry that produced the result. They are zero for an empty receive that needed no entry.
	Index, Term uint64
	// Zones is the number of zones that held the entry on disk when the reply was made.
	Zones int
	// Durability is the level that a publish through a gateway reached, as reported in the Tercet-Durability header. It is empty on a node, which
	// reports Zones instead.
	Durability string
	// Bare is set if the deliveries have no payloads. Node.Load loads them.
	Bare bool
}

// Disposition is what became of a command in an applied entry.
type Disposition uint8

const (
	// Applied: the command has a recorded result, which may be an error.
	Applied Disposition = iota
	// FoundNothing: a long poll or blocking pop must go on waiting.
	FoundNothing
	// Conflicted: what a script has read has changed since.
	Conflicted
	// Halted: the entry's work budget was used up, or an earlier command of the session was halted.
	Halted
	// Oversized: the command is halted because it exceeds that budget by itself.
	Oversized
)

// Disposition interprets the result in Reply, where the engine sets Parked for all but Applied.
func (o *Op) Disposition() Disposition {
	switch halted, oversized := o.Reply.Halted(); {
	case !o.Reply.Parked:
		return Applied
	case oversized:
		return Oversized
	case halted:
		return Halted
	case o.Is(trait.Commits):
		return Conflicted
	}
	return FoundNothing
}
