package insync

import "time"

// State is the state of the slow zone.
//
//	           lacks no more than its backlog            says that its disk is stalled
//	┌────────┐ ─────────────────────────────► ┌───────┐ ─────────────────────────────► ┌─────────┐
//	│ Behind │                                │ Close │ ◄───────────────────────────── │ Stalled │
//	└─▲────┬─┘                                └───┬───┘  syncs (Behind, if far behind) └────┬────┘
//	  │    │ stalled, down or overdue             │ down or overdue                         │
//	  │    └──────────────────────────────────►┌──▼───┐◄────────────────────────────────────┘
//	  └────────────────────────────────────────┤ Away │
//	                  makes progress           └──────┘
type State uint8

// The numbers are part of the leader's status message.
const (
	Behind State = iota
	Close
	Stalled
	Away
)

// A stateRule says who waits for the slow zone while it is out of the in-sync set.
type stateRule struct {
	// publishes wait whenever the zone lacks more than its backlog, and otherwise go on without it.
	publishes bool
	// all is set if durability "all" waits for the zone. Otherwise it is refused.
	all bool
}

var stateRules = map[State]stateRule{
	Behind:  {publishes: true},
	Close:   {publishes: true, all: true},
	Stalled: {all: true},
	Away:    {},
}

func (s State) rule() stateRule { return stateRules[s] }

// followSlowZone updates the state of the slow zone v, and returns Policy.Excess.
func (p *Policy) followSlowZone(now time.Time, v Voter, r *voterRecord) (excess int64) {
	state, b := &p.slow.zone.State, &p.slow.backlog
	overdue := r.overdue(now, p.timeoutOf(v.ID))
	switch {
	case v.Refused || !v.Connected || r.silence >= p.Timeout || overdue || v.Stalled && !state.rule().all:
		*state, *b = Away, backlog{}
	case v.Stalled:
		*state = Stalled
		b.forgive()
	case p.inSet(v.ID):
		*state, *b = Close, backlog{}
	case v.Match > 0:
		b.note(now, v.Position)
		// Publishes have gone on during a stall, so a zone that often stalls could fall behind without end.
		if *state == Close || v.BehindBytes <= b.target() || *state == Stalled && v.BehindBytes <= 2*b.target() {
			*state = Close
		} else {
			*state = Behind
		}
	}
	// A zone that is far behind may need a snapshot, and write nothing to its log for long.
	if !state.rule().publishes || !b.begun() || *state == Behind && !b.advances() {
		return 0
	}
	return b.excess(v.BehindBytes)
}
