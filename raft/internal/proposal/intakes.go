package proposal

import (
	"context"
	"sync"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

// Intakes holds a process's two sessions. Submitted commands and writes of Valkey keys can wait many seconds for a script. They have
// their own session, because an outstanding command limits how many later ones its session may send.
type Intakes struct {
	*Intake
	keys *Intake
}

// keysSuffix distinguishes a node's second session from its first in the replicated state.
const keysSuffix = "/keys"

// NewIntakes returns sessions that hold their commands until they have a route and are open.
func NewIntakes(o IntakeOptions) *Intakes {
	in := &Intakes{Intake: NewIntake(o), keys: NewIntake(o)}
	in.keys.name += keysSuffix
	in.keys.busyMarks = o.Leader.env.Engine.BusyMarks
	return in
}

func (in *Intakes) both(f func(*Intake)) {
	f(in.Intake)
	f(in.keys)
}

// concurrently runs f on both sessions in parallel, and waits for both.
func (in *Intakes) concurrently(f func(*Intake)) {
	var wg sync.WaitGroup
	in.both(func(in *Intake) { wg.Go(func() { f(in) }) })
	wg.Wait()
}

// Do runs a call on the session that serves its kind of command, and waits for the outcome.
func (in *Intakes) Do(ctx context.Context, c *Call) (Reply, *errs.Error) {
	if c.first.writesKeys || c.first.kind == engine.CmdExec {
		return in.keys.Do(ctx, c)
	}
	return in.Intake.Do(ctx, c)
}

// Submit submits an ordered call to the session for keys.
func (in *Intakes) Submit(c *Call, notify func(*Call)) { in.keys.Submit(c, notify) }

// IsOpen reports whether both sessions are open.
func (in *Intakes) IsOpen() bool { return in.ID() != 0 && in.keys.ID() != 0 }

// Outstanding returns the number of outstanding calls in both sessions.
func (in *Intakes) Outstanding() int { return in.Intake.Outstanding() + in.keys.Outstanding() }

// SetRoute sets the current leader for both sessions.
func (in *Intakes) SetRoute(r Route) { in.both(func(in *Intake) { in.SetRoute(r) }) }

// Open opens whichever of the sessions is not open.
func (in *Intakes) Open(r Route) { in.both(func(in *Intake) { in.Open(r) }) }

// KeepAlive sends an empty command on each session that has been idle for this long.
func (in *Intakes) KeepAlive(every time.Duration) { in.both(func(in *Intake) { in.KeepAlive(every) }) }

// Refuse makes both sessions reject new calls and end their long polls.
func (in *Intakes) Refuse(err *errs.Error) { in.both(func(in *Intake) { in.Refuse(err) }) }

// Close fails the outstanding calls of both sessions.
func (in *Intakes) Close(err *errs.Error) { in.both(func(in *Intake) { in.Close(err) }) }

// Run runs both sessions' send loops until stop is closed.
func (in *Intakes) Run(stop <-chan struct{}) { in.concurrently(func(in *Intake) { in.Run(stop) }) }

// Renewals runs both sessions' long-poll renewals until stop is closed.
func (in *Intakes) Renewals(stop <-chan struct{}) {
	in.concurrently(func(in *Intake) { in.Renewals(stop) })
}
