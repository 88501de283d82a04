package group

import (
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// DeliveryAt describes message i of b, without a lease. If g is not nil, the receipt names that group.
func (gs *Set) DeliveryAt(t *topic.Topic, g *Group, b *block.Block, i uint32) (d proto.Delivery) {
	gs.describe(&d, t, b, i)
	if g != nil {
		d.Receipt.Group = g.Inc
	}
	return d
}

// describe fills in a zero Delivery, which is too large to copy for each message.
func (gs *Set) describe(d *proto.Delivery, t *topic.Topic, b *block.Block, i uint32) {
	st := gs.Store
	d.ID, d.Stream = b.ID(st.Config.Shard, i), b.StreamOf(i)
	d.PublishedAt, d.ExpiresAt = b.PublishedWall(i), b.WallExpiry(&st.State, i)
	d.Receipt.Shard, d.Receipt.Topic, d.Receipt.Offset = st.Config.Shard, t.Inc, b.Base+uint64(i)
}

// describe is Set.describe with the last delivery of m.
func (l *Leases) describe(d *proto.Delivery, b *block.Block, i uint32, m *life.Message) {
	g := l.g
	g.set.describe(d, g.Topic, b, i)
	d.Receipt.Group, d.Receipt.Epoch, d.Count, d.Handoffs = g.Inc, m.Epoch(), m.Count(), m.Handoffs()
	d.LeaseUntil = g.set.Store.Stamp.Wall + m.Deadline() - m.DeliveredAt()
	if expired := m.ExpiredLeases(); expired > 0 {
		d.Suspect = expired >= life.SuspectFrom || g.DeadLetters.Exhausted(m)
		if g.Rules().ProvesCulprits {
			d.ExpiredLeases = uint8(expired)
		}
	}
	if m.Redriven() == life.Restarted {
		d.Attempt = m.Attempts()
	}
	if m.Retained() && m.Expiry() != order.Never {
		d.ExpiresAt = g.set.Store.WallAt(m.Expiry())
	}
}

// DeliveryIn describes the last delivery of an unacknowledged message, which is message i of b.
func (l *Leases) DeliveryIn(b *block.Block, i uint32, m *life.Message) (d proto.Delivery) {
	l.describe(&d, b, i, m)
	return d
}

// appendDelivery appends the result of DeliveryIn.
func (l *Leases) appendDelivery(ds []proto.Delivery, b *block.Block, i uint32, m *life.Message) []proto.Delivery {
	ds = append(ds, proto.Delivery{})
	l.describe(&ds[len(ds)-1], b, i, m)
	return ds
}

// Delivery is DeliveryIn that reads the message's block, or its copy as a dead letter.
func (l *Leases) Delivery(off uint64, m *life.Message) (proto.Delivery, error) {
	g := l.g
	b, i, err := g.set.Topics.BlockAt(g.Topic, g.blockHint, off)
	if err != nil {
		return proto.Delivery{}, err
	}
	return l.DeliveryIn(b, i, m), nil
}

// retainedBytes stands for the size of a message that has outlived its retention. The real size is in its block, which
// some nodes may have deleted. It is large enough that a response of only the largest messages fits in a frame.
const retainedBytes = 1 << 20

// ReplySize returns what the redelivery of message i of b counts against a response's limit, alike on every node.
func ReplySize(m *life.Message, b *block.Block, i uint32) uint64 {
	if m.Retained() {
		return retainedBytes
	}
	return b.SizeOf(i)
}

// FindRouted finds a message that has outlived its retention as a redriven dead letter, if a receive by ID may take
// over its live lease. Otherwise, or if g is nil, it returns a nil block.
func FindRouted(g *Group, id proto.MessageID, now int64) (*block.Block, uint32, error) {
	if g == nil || len(g.Unacked.Retained()) == 0 {
		return nil, 0, nil
	}
	off, ok, err := g.set.Topics.OffsetOf(g.Topic, id)
	if err != nil || !ok {
		return nil, 0, err
	}
	m := g.Unacked.Find(off)
	if m == nil || !m.Retained() || !m.Routed() || m.EndsBy(now) || g.Topic.Removed(off) {
		return nil, 0, nil
	}
	return g.set.Topics.BlockAt(g.Topic, nil, off)
}
