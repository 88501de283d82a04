package group

import (
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// DeliverNew leases a message for the first time and appends it to ds. If another lease holds its concurrency key, the message is coalesced
// instead.
func (gs *Set) DeliverNew(ds []proto.Delivery, g *Group, b *block.Block, i uint32, visibility int64) []proto.Delivery {
	off := b.Base + uint64(i)
	g.entriesRead = -1 // XINFO then estimates it: maintaining it would slow every receive
	l := g.StartFirstLease(b, i, gs.Store.Stamp.Cluster, visibility)
	if key := b.Key(i); key.Coalesces() && gs.ClaimKey(g, off, l, key.ID()) != errs.OK {
		return ds
	}
	return append(ds, gs.delivery(b, i, g, l))
}

// DeliverAgain leases a message for a retry and appends it to ds. It reports false, and does nothing, if the response cannot take the
// message.
//
// Some consumers process a response in order and abandon the rest at the first failure, so one poison message could use up the deliveries
// of those behind it. A message on its last allowed delivery therefore goes first in a small response, which holds only one such message
// (oneLast). Push subscriptions do not need this, because they send each message on its own.
func (gs *Set) DeliverAgain(ds []proto.Delivery, g *Group, v *proto.ReceiveView, b *block.Block, off uint64, l *Lease, bytes *proto.ReplyBudget, oneLast *bool) ([]proto.Delivery, bool) {
	i := uint32(off - b.Base)
	last := gs.Store.Level >= feature.Level2 && !v.Existing && v.Max <= limits.ReceiveMessagesMax && g.lastDelivery(l)
	if last && *oneLast || !bytes.Charge(l.SizeIn(b, i), !bytes.NonEmpty) {
		return ds, false
	}
	g.StartLease(off, l, gs.Store.Stamp.Cluster, v.Visibility)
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

// FinishReceive counts the deliveries of one receive against the group's rate, and records their
// consumer and ages.
func (gs *Set) FinishReceive(g *Group, ds []proto.Delivery, consumer []byte) {
	now := gs.Store.Stamp
	g.TakeTokens(len(ds), now.Cluster)
	gs.Weigh(g)
	gs.Past.RecordConsumer(ds, consumer)
	for i := range ds {
		g.Ages.note(now.Cluster, now.Wall-ds[i].PublishedAt)
	}
}

// ExpiredRouted finds the message with this ID if its retention has ended but it still exists as a redriven dead letter, and a receive by
// ID may take over its live lease (Lease.Routed). Otherwise it returns a nil block.
func (gs *Set) ExpiredRouted(g *Group, id proto.MessageID, now int64) (*block.Block, uint32, error) {
	if g == nil || len(g.Retained) == 0 {
		return nil, 0, nil
	}
	off, ok, err := gs.Topics.OffsetOf(g.Topic, id)
	if err != nil || !ok {
		return nil, 0, err
	}
	if l := g.Find(off); l == nil || !l.retained || !l.routed || l.state != Leased || l.deadline <= now || l.expiry <= now || g.Topic.Removed(off) {
		return nil, 0, nil
	}
	return gs.Topics.BlockAt(g.Topic, nil, off)
}

// DeliveryAt returns the metadata of the i-th message of b as a Delivery. If g is not nil, the receipt names that group.
func (gs *Set) DeliveryAt(t *topic.Topic, g *Group, b *block.Block, i uint32) proto.Delivery {
	d := proto.Delivery{
		ID:     b.ID(gs.Store.Config.Shard, i),
		Stream: b.StreamOf(i), PublishedAt: b.PublishedWall(i), ExpiresAt: b.WallExpiry(&gs.Store.State, i),
		Receipt: proto.Receipt{Shard: gs.Store.Config.Shard, Topic: t.Inc, Offset: b.Base + uint64(i)},
	}
	if g != nil {
		d.Receipt.Group = g.Inc
	}
	return d
}

func (gs *Set) delivery(b *block.Block, i uint32, g *Group, l *Lease) proto.Delivery {
	off := b.Base + uint64(i)
	return proto.Delivery{
		ID:      b.ID(gs.Store.Config.Shard, i),
		Receipt: proto.Receipt{Shard: gs.Store.Config.Shard, Topic: g.Topic.Inc, Group: g.Inc, Offset: off, Epoch: l.epoch},
		Stream:  b.StreamOf(i), Count: l.count,
		PublishedAt: b.PublishedWall(i), ExpiresAt: b.WallExpiry(&gs.Store.State, i), LeaseUntil: gs.Store.Stamp.Wall + l.deadline - l.deliveredAt,
	}
}

// Redelivery builds the Delivery for an unacknowledged message from its lease and its block or dead-letter copy.
func (gs *Set) Redelivery(g *Group, off uint64, l *Lease) (proto.Delivery, error) {
	b, i, err := gs.Topics.BlockAt(g.Topic, g.blockHint, off)
	if err != nil {
		return proto.Delivery{}, err
	}
	return gs.RedeliveryIn(b, i, g, l), nil
}

// RedeliveryIn builds the Delivery for an unacknowledged message from its lease. The message is the i-th of block b.
func (gs *Set) RedeliveryIn(b *block.Block, i uint32, g *Group, l *Lease) proto.Delivery {
	d := gs.DeliveryAt(g.Topic, g, b, i)
	d.Receipt.Epoch = l.epoch
	d.Count, d.Handoffs = l.count, l.Handoffs()
	d.Alone = l.expiredLeases() == expiredMax || l.expiredLeases() > 0 && g.Exhausted(l)
	if l.reason == wasRestarted {
		d.Attempt = l.Attempts()
	}
	if l.retained && l.expiry != order.Never {
		d.ExpiresAt = gs.Store.WallAt(l.expiry)
	}
	d.LeaseUntil = gs.Store.Stamp.Wall + l.deadline - l.deliveredAt
	return d
}

// keptBytes is the size that counts against a response's limit for a dead letter that has outlived its message's retention. The real size
// is in its block, which some nodes may have deleted. The value is large enough that a response of only maximum-size messages fits in a
// frame.
const keptBytes = 1 << 20
