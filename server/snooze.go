package server

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// readSnooze turns a release into a snooze if the request has wire.HeaderSnooze. With wire.HeaderHandoff too, no
// handler has run, so it is a handoff with a delay.
func (x *exchange) readSnooze(s *proto.Settle) *errs.Error {
	n, e := numberHeader(x.R.Header, wire.HeaderSnooze, 0, 1, 0)
	if e != nil || n == 0 {
		return e
	}
	if s.Op != proto.Release && s.Op != proto.Postpone || s.Reason != "" {
		return errs.New(errs.InvalidHeader, `%s needs "release": true, no reason, no %s, and with %s a timeout above 0`,
			wire.HeaderSnooze, wire.HeaderReject, wire.HeaderHandoff)
	}
	handoff, e := numberHeader(x.R.Header, wire.HeaderHandoff, 0, 1, 0)
	if e != nil {
		return e
	}
	s.Op = proto.Snooze
	if handoff == 1 {
		s.Op = proto.HandOff
	}
	return x.NeedLevel(feature.Level10, "a snooze")
}
