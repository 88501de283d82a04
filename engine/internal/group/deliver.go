package group

import (
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// DeliverNew leases a message for the first time and appends it to ds. If another lease holds its concurrency key, the message is coalesced
// instead.
func (gs *Set) DeliverNew(ds []proto.Delivery, g *Group, b *block.Block, i uint32, visibility int64) []proto.Delivery {
	off := b.Base + uint64(i)
	l := g.GrantFirst(off, b.Dep(i), b.StreamOf(i), b.Expiry(i), gs.Stamp.Cluster, visibility)
	if key := b.Key(i); key.Coalesces() && gs.ClaimKey(g, off, l, key.ID()) != errs.OK {
		return ds
	}
	return append(ds, gs.delivery(b, i, g, l))
}

// DeliverAgain is DeliverNew for a retry. It reports false, and does nothing, if the response cannot take the message.
//
// Consumers that handle a response one by one abandon the rest when one message fails, always at the same one. So a message on its last
// delivery comes first in a small response, which holds only one such message (oneLast). Push sends each message on its own.
func (gs *Set) DeliverAgain(ds []proto.Delivery, g *Group, v *proto.ReceiveView, b *block.Block, off uint64, l *Lease, bytes *proto.ReplyBudget, oneLast *bool) ([]proto.Delivery, bool) {
	i := uint32(off - b.Base)
	last := gs.Level >= feature.Level2 && !v.Existing && v.Max <= limits.ReceiveMessagesMax && g.lastDelivery(l)
	if last && *oneLast || !bytes.Charge(l.SizeIn(b, i), !bytes.NonEmpty) {
		return ds, false
	}
	g.Grant(off, l, gs.Stamp.Cluster, v.Visibility)
	if key := b.Key(i); key.Coalesces() && gs.ClaimKey(g, off, l, key.ID()) != errs.OK {
		return ds, true
	}
	d := gs.RedeliveryIn(b, i, g, l)
	if last {
		*oneLast = true
		return slices.Insert(ds, 0, d), true
	}
	return append(ds, d), true
}

// ExpiredRouted looks up by ID a message that has a routed lease but is past its own expiry, which happens when a dead letter is
// redriven. It returns a nil block if there is none.
func (gs *Set) ExpiredRouted(g *Group, id proto.MessageID, now int64) (*block.Block, uint32, error) {
	if g == nil || len(g.Kept) == 0 {
		return nil, 0, nil
	}
	off, ok, err := gs.Topics.OffsetOf(g.Topic, id)
	if err != nil || !ok {
		return nil, 0, err
	}
	if l := g.Find(off); l == nil || !l.Kept || !l.Routed || l.State != Leased || l.Deadline <= now || l.Expiry <= now || g.Topic.Removed(off) {
		return nil, 0, nil
	}
	return gs.Topics.BlockAt(g.Topic, nil, off)
}
