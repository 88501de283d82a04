package group

import (
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/internal/limits"
)

// A worker may receive ahead: lease messages for which it has no slot yet. It starts each within limits.BufferedMax,
// or returns it.

// AllowsAhead reports whether it cannot matter that a first delivery waits in a worker, or is lost with one.
func (l *Leases) AllowsAhead() bool {
	g := l.g
	fewest := g.Policies.FewestDeliveries()
	return g.Rules().ReceivesAhead && !g.Keyed() && !g.Rates.limit.Enabled() && g.Settings.MaxConcurrency == 0 &&
		(fewest == 0 || fewest >= limits.BufferedDeliveriesMin)
}

// Return undoes a delivery that no handler has seen. A first delivery keeps its place before the new messages.
func (l *Leases) Return(off uint64, m *life.Message) {
	if m.Count() > 1 {
		l.TakeBack(off, m, l.g.now())
	} else {
		l.g.Unacked.Apply(off, m, m.Return())
	}
}

// BufferedFor returns for how many more ms a worker may start a message that it has received ahead.
func (l *Leases) BufferedFor(m *life.Message) int64 {
	now := l.g.now()
	if !l.g.Rules().ReceivesAhead || m.Count() != 1 || !m.HeldByHTTP(now) {
		return 0
	}
	return max(limits.BufferedMax.Milliseconds()-m.IdleAt(now), 0)
}
