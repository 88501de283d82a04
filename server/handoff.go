package server

import (
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// readCoverage parses the header that says how many coalesced messages (merged by concurrency key) an acknowledgement also covers.
func (x *exchange) readCoverage(s *engine.Settle) *errs.Error {
	n, e := numberHeader(x.R.Header, wire.HeaderIfCoalesced, 0, concurrencyMax, 0)
	if e != nil || n == 0 {
		return e
	}
	s.Op, s.Coalesced = engine.AcknowledgeCoalesced, uint32(n)
	return x.NeedKeys(wire.HeaderIfCoalesced)
}

// readHandoff turns a visibility change into a handoff (a release that counts no failed delivery) if the request has the handoff header and
// the new timeout is 0. asked reports whether the response must carry the handoff's outcome.
func (x *exchange) readHandoff(s *engine.Settle) (asked bool, e *errs.Error) {
	n, e := numberHeader(x.R.Header, wire.HeaderHandoff, 0, 1, 0)
	if e != nil || n == 0 {
		return false, e
	}
	if asked, e = x.s.optionalKeys(wire.HeaderHandoff); asked && s.Visibility == 0 {
		s.Op, s.Reason = engine.HandOff, ""
	}
	return asked, e
}

// handoffOutcome is the value of wire.HeaderHandoff in a response. accepted is the engine's count of handoffs.
func handoffOutcome(s *engine.Settle, accepted int64) string {
	switch {
	case s.Op != engine.HandOff:
		return "not_immediate"
	case accepted == 0:
		return "limit_reached"
	}
	return "accepted"
}
