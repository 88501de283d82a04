package proposal

import (
	"context"
	"sync"
	"time"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
)

// Intakes are the two intakes of a process. Submitted commands and writes of Valkey keys can wait for a script for many seconds. They
// have an intake of their own, because a command without an outcome limits how many later ones its intake may send.
type Intakes struct {
	*Intake
	keys *Intake
}

// keysSuffix tells the second intake of a node from the first in the replicated state.
const keysSuffix = "/keys"

// NewIntakes returns intakes that hold their commands until they have a route and are open.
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

// concurrently is both for a function that blocks.
func (in *Intakes) concurrently(f func(*Intake)) {
	var wg sync.WaitGroup
	in.both(func(in *Intake) { wg.Go(func() { f(in) }) })
	wg.Wait()
}

// Do is Intake.Do.
func (in *Intakes) Do(ctx context.Context, c *Call) (Reply, *errs.Error) {
	if c.first.writesKeys || c.first.kind == engine.CmdExec {
		return in.keys.Do(ctx, c)
	}
	return in.Intake.Do(ctx, c)
}

// Submit is Intake.Submit.
func (in *Intakes) Submit(c *Call, notify func(*Call)) { in.keys.Submit(c, notify) }

// IsOpen reports whether both intakes are open.
func (in *Intakes) IsOpen() bool { return in.ID() != 0 && in.keys.ID() != 0 }

// Outstanding is Intake.Outstanding for both together.
func (in *Intakes) Outstanding() int { return in.Intake.Outstanding() + in.keys.Outstanding() }

// SetRoute is Intake.SetRoute.
func (in *Intakes) SetRoute(r Route) { in.both(func(in *Intake) { in.SetRoute(r) }) }

// Open is Intake.Open.
func (in *Intakes) Open(r Route) { in.both(func(in *Intake) { in.Open(r) }) }

// KeepAlive is Intake.KeepAlive.
func (in *Intakes) KeepAlive(every time.Duration) { in.both(func(in *Intake) { in.KeepAlive(every) }) }

// Refuse is Intake.Refuse.
func (in *Intakes) Refuse(err *errs.Error) { in.both(func(in *Intake) { in.Refuse(err) }) }

// Close is Intake.Close.
func (in *Intakes) Close(err *errs.Error) { in.both(func(in *Intake) { in.Close(err) }) }

// Run is Intake.Run.
func (in *Intakes) Run(stop <-chan struct{}) { in.concurrently(func(in *Intake) { in.Run(stop) }) }

// Renewals is Intake.Renewals.
func (in *Intakes) Renewals(stop <-chan struct{}) {
	in.concurrently(func(in *Intake) { in.Renewals(stop) })
}
