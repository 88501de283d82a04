package server

import (
	"strconv"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/wire"
)

// readReject turns a release into a rejection if the request has wire.HeaderReject.
func (x *exchange) readReject(s *proto.Settle) *errs.Error {
	n, e := numberHeader(x.R.Header, wire.HeaderReject, 0, 1, 0)
	if e != nil || n == 0 {
		return e
	}
	if s.Op == proto.HandOff || s.Op == proto.Extend && s.Visibility > 0 {
		return errs.New(errs.InvalidHeader, `%s needs "release": true, and no %s`, wire.HeaderReject, wire.HeaderHandoff)
	}
	s.Op = proto.Reject
	return nil
}

// reportRejected tells the client how many messages a rejection has made dead letters.
func (x *exchange) reportRejected(s *proto.Settle, count int64) {
	if s.Op == proto.Reject {
		x.W.Header()[wire.HeaderRejected] = []string{strconv.FormatInt(count, 10)}
	}
}
