// Package pipeline plans the commands of one connection: which route each takes, and whether it must
// wait for the earlier ones. Consecutive commands on one route form a batch, so the plan avoids waits
// and changes of route. The package does no I/O.
package pipeline

// Effects says what a command does. A transaction has the Union of its commands' effects.
type Effects uint32

const (
	// Reads and Writes are set for commands on keys or streams.
	Reads Effects = 1 << iota
	Writes
	// ReadsValues marks a read that may be repeated after its place in the log, and RemovesValues a
	// write that must wait for it.
	ReadsValues
	RemovesValues
	// ReturnsEntries marks a command whose reply has stream entries, and RemovesEntries a write that must
	// wait for the deliveries from its stream.
	ReturnsEntries
	RemovesEntries
	// Unbounded marks a read that may return too much for the log, such as a whole collection.
	Unbounded
	// Collects marks a read that can join a batch of reads.
	Collects
	// Stale marks a read that need not see the earlier writes.
	Stale
	// Publishes marks a command whose connection sends its message, after the earlier writes.
	Publishes
	// Polls marks a write that often finds nothing to do. Alone, it then needs no log entry.
	Polls
	// Heavy marks a write that may fill an apply step.
	Heavy
	// Exclusive marks a command that needs the connection until it has its result.
	Exclusive
	// Script marks a command that only the leader's script runner can run, and Scriptable one that
	// has the same reply there.
	Script
	Scriptable
	// Ordered marks local work that needs the earlier commands complete, and Slow local work that must not delay them.
	Ordered
	Slow
)

// Has reports whether e has any of the given effects.
func (e Effects) Has(some Effects) bool { return e&some != 0 }

// Union returns the effects of two commands that run as one. Its neutral element is Scriptable.
func (e Effects) Union(other Effects) Effects { return (e|other)&^Scriptable | e&other&Scriptable }

// Route is how a command gets its result.
type Route uint8

const (
	// Read answers from this node's state, under the read index of the batch.
	Read Route = iota
	// Submit proposes the command to the log, which orders it behind the earlier ones.
	Submit
	// Transact adds it to a request for the script runner, which takes one commit.
	Transact
	// Publish sends a message once the earlier commands have completed.
	Publish
	// Local needs only the connection and its node.
	Local
)

// Barrier is what must become of the earlier commands before a command begins. Each includes the one before.
type Barrier uint8

const (
	// None leaves them in their batch.
	None Barrier = iota
	// Answer ends the batch of reads, which has no place in the reply queue.
	Answer
	// Send ends every batch, and later reads need a new read index.
	Send
	// Wait waits until they have completed.
	Wait
)

// orWait returns b, or Wait if wait is set.
func (b Barrier) orWait(wait bool) Barrier {
	if wait {
		return Wait
	}
	return b
}

// Step is the plan for one command.
type Step struct {
	Route  Route
	Before Barrier
	// Sync says that the command must complete before the next begins.
	Sync bool
}

// State describes the connection when a command is planned.
type State struct {
	// InFlight is set if earlier commands are incomplete, and More if input follows this one.
	InFlight, More bool
	// Open is set if a request for the script runner is being collected.
	Open bool
	// Conflict is set if the command uses a stream whose delivery is in flight, or logs a message while a
	// plain PUBLISH is queued.
	Conflict bool
	// Runner reports whether commands that are not scripts may go to the script runner.
	Runner func() bool
}

const (
	// LargeRepliesMax limits the commands in flight whose replies have stored values or entries. Each
	// reply can be 4 MiB, and stays in memory until the earlier ones are sent.
	LargeRepliesMax = 16
	// SmallBytes bounds a Scriptable command, and the expected size of its reply.
	SmallBytes = 16 << 10
)

// Order remembers what the planned commands mean for later ones. The zero Order is ready for use.
type Order struct {
	// barred are the effects that must wait for the commands in flight.
	barred Effects

	// The other fields cover the current input. logged counts the reads of values that went through
	// the log since the last wait, and stalled is set once a write has waited.
	logged  int
	stalled bool
	// sampling is set from the wait of a read until its reply, and small if that reply was small.
	sampling, small bool
}

// EndInput is called when all the commands that have arrived are planned.
func (o *Order) EndInput() { *o = Order{barred: o.barred} }

// Replied takes the size of the reply to a read on the route Read or Transact.
func (o *Order) Replied(bytes int) {
	o.small, o.sampling = (o.small || o.sampling) && bytes <= SmallBytes, false
}

// Routed are the effects of a command that does not take the route Local.
const Routed = Reads | Writes | Publishes

// PlanLocal returns the step for the part of a command that runs on the connection.
func PlanLocal(e Effects) Step {
	before := Answer
	if e.Has(Slow) {
		before = Send
	}
	return Step{Route: Local, Before: before.orWait(e.Has(Ordered)), Sync: true}
}

// Plan returns the step for the next command.
func (o *Order) Plan(e Effects, s State) Step {
	if !s.InFlight {
		o.barred, o.logged = 0, 0
		if !s.More && e.Has(Publishes|Polls) {
			e |= Exclusive
		}
	}
	step := o.choose(e, s)
	if step.Before == Wait {
		o.barred, o.logged = 0, 0
	}
	if step.Route == Submit && e&(Writes|ReadsValues) == ReadsValues {
		o.barred, o.logged = o.barred|RemovesValues, o.logged+1
	}
	return step
}

func (o *Order) choose(e Effects, s State) Step {
	alone, read := e.Has(Exclusive), Answer
	if e.Has(Collects) {
		read = None
	}
	switch {
	case !e.Has(Routed):
		return PlanLocal(e)
	case e.Has(Script):
		return Step{Route: Transact, Before: Answer.orWait(alone || !s.Open), Sync: alone}
	case !e.Has(Reads | Writes):
		return Step{Route: Publish, Before: Answer.orWait(alone), Sync: alone}
	case alone:
		return Step{Route: Submit, Before: Wait, Sync: true}
	case e.Has(Stale):
		return Step{Route: Read, Before: read.orWait(s.Conflict)}
	case o.sparesCommit(e, s) && s.Runner():
		return Step{Route: Transact, Before: Answer.orWait(!s.Open)}
	case e.Has(Writes | Publishes):
		o.stalled = o.stalled || o.stalls(e)
		return Step{Route: Submit, Before: Send.orWait(s.Conflict || e.Has(o.barred|Heavy|Publishes)), Sync: e.Has(Publishes)}
	case !s.InFlight:
		return Step{Route: Read, Before: read}
	case s.Open || s.Conflict || e.Has(Unbounded) || e.Has(ReadsValues) && o.logged >= LargeRepliesMax:
		o.sampling = e.Has(ReadsValues | Unbounded)
		return Step{Route: Read, Before: Wait}
	}
	return Step{Route: Submit, Before: Send}
}

// stalls reports whether a write would wait for a commit that the script runner could spare it.
func (o *Order) stalls(e Effects) bool { return e.Has(o.barred | Publishes) }

// sparesCommit reports whether a command should join or start a request for the script runner. The
// runner's replies travel through the log, and its transactions can hold up other clients. So a
// request starts only when this input has waited for the same reason before.
func (o *Order) sparesCommit(e Effects, s State) bool {
	switch {
	case !e.Has(Scriptable) || e.Has(Unbounded) && !o.small:
		return false
	case s.Open:
		return true
	case e.Has(Writes | Publishes):
		return s.More && o.stalled && o.stalls(e)
	}
	return s.More && s.InFlight && o.small && e.Has(ReadsValues|Unbounded)
}
