package server

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// offerSuspects turns the leases of suspects into offers, for a worker that confirms those that it starts. Its polls go on
// while it runs one suspect, so it may end before it has handed another back, or even read it.
func (x *exchange) offerSuspects(messages []proto.Delivery) {
	var receipts []proto.Receipt
	for i := range messages {
		if d := &messages[i]; d.Suspect && d.ExpiredLeases > 0 && !d.Gone && d.Receipt.Epoch != 0 {
			receipts = append(receipts, d.Receipt)
		}
	}
	if len(receipts) > 0 {
		offer := proto.Settle{Topic: x.Topic, Group: x.Group, Op: proto.Offer, Receipts: receipts}
		x.cleanUp(&offer, raft.Default, "cannot offer suspects; their leases count as usual")
	}
}

// readInterrupted turns a release into an interruption if the request has wire.HeaderInterrupted. On the gateway and
// while any cell has an earlier feature level, it stays a release.
func (x *exchange) readInterrupted(s *proto.Settle) *errs.Error {
	n, e := numberHeader(x.R.Header, wire.HeaderInterrupted, 0, 1, 0)
	if e != nil || n == 0 {
		return e
	}
	if s.Op != proto.Release {
		return errs.New(errs.InvalidHeader, `%s needs "release": true, a timeout of at most an hour, and no other kind of release`, wire.HeaderInterrupted)
	}
	if x.HasLevel(feature.Level11) {
		s.Op = proto.Interrupt
	}
	return nil
}
