package push

import (
	"cmp"
	"fmt"

	"tercet.dev/tercet/engine/proto/query"
)

// snapshotOf returns a running subscription's state. An otherwise working subscription is reported as "blocked" while a limit stops
// delivery from one of its topics, and the snapshot's reason names that limit.
func (d *Dispatcher) snapshotOf(f *runner) (s snapshot, reason string) {
	s = f.ep.snapshot()
	if s.state == "active" || s.state == "failing" && s.breaker == breakerClosed.String() {
		reason = d.blockedBy(f)
		if reason != "" {
			s.state = "blocked"
		}
	}
	return s, cmp.Or(reason, f.pausedBy)
}

func (d *Dispatcher) blockedBy(f *runner) string {
	if f.overLimit.Load() {
		return fmt.Sprintf("some topics are not pushed: all subscriptions together have reached the limit of %d topics", workersMax)
	}
	first := ""
	for _, l := range d.workersOf(f) {
		if a, err := query.With(d.backend.StaleQuery, l.limitQuery()); err == nil && a.Refusal != nil && (first == "" || l.topic < first) {
			first = l.topic
		}
	}
	if first == "" {
		return ""
	}
	return fmt.Sprintf("the consumer group has reached its limit of unacknowledged or parked messages in topic %s", first)
}
