package server

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

var moreAhead = []string{"1"}

// receivesAhead reports whether the backend can tell a worker to receive ahead, and take back what it has not started.
func (x *exchange) receivesAhead() bool { return x.HasLevel(feature.Level11) }

// readUnstarted turns a release into a return if the request has wire.HeaderUnstarted.
func (x *exchange) readUnstarted(s *proto.Settle) *errs.Error {
	n, e := numberHeader(x.R.Header, wire.HeaderUnstarted, 0, 1, 0)
	if e != nil || n == 0 {
		return e
	}
	if s.Op != proto.Release || s.Visibility != 0 || s.Reason != "" {
		return errs.New(errs.InvalidHeader, `%s needs "release": true, a timeout of 0, no reason and no other kind of release`, wire.HeaderUnstarted)
	}
	s.Op = proto.Return
	return x.NeedLevel(feature.Level11, wire.HeaderUnstarted)
}
