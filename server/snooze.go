package server

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// readSnooze turns a release into a snooze if the request has wire.HeaderSnooze.
func (x *exchange) readSnooze(s *proto.Settle) *errs.Error {
	n, e := numberHeader(x.R.Header, wire.HeaderSnooze, 0, 1, 0)
	if e != nil || n == 0 {
		return e
	}
	if s.Op != proto.Release && s.Op != proto.Postpone || s.Reason != "" {
		return errs.New(errs.InvalidHeader, `%s needs "release": true, and no reason, %s or %s`, wire.HeaderSnooze, wire.HeaderReject, wire.HeaderHandoff)
	}
	s.Op = proto.Snooze
	return x.NeedLevel(feature.Level10, "a snooze")
}
