package engine

import (
	"math"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
)

// expiredRouted looks up by ID a message that has a routed lease but is past its own expiry, which happens when a dead letter is
// redriven. It returns a nil block if there is none.
func (gs *groupState) expiredRouted(g *group, id proto.MessageID, now int64) (*block.Block, uint32, error) {
	if g == nil || len(g.kept) == 0 {
		return nil, 0, nil
	}
	off, ok, err := gs.Topics.OffsetOf(g.topic, id)
	if err != nil || !ok {
		return nil, 0, err
	}
	if l := g.find(off); l == nil || !l.kept || !l.routed || l.state != leased || l.deadline <= now || l.expiry <= now || g.topic.Removed(off) {
		return nil, 0, nil
	}
	return gs.Topics.BlockAt(g.topic, nil, off)
}

// keepsDeadLetter reports whether any group retains the message at off past its expiry.
func keepsDeadLetter(t *topic.Topic, off uint64) bool {
	if t.Removed(off) {
		return false
	}
	for _, g := range groupsOf(t).groups {
		if g.kept.Has(off) {
			return true
		}
	}
	return false
}

// redelivery builds the Delivery for an unacknowledged message from its lease and its block or dead-letter copy.
func (gs *groupState) redelivery(g *group, off uint64, l *lease) (proto.Delivery, error) {
	b, i, err := gs.Topics.BlockAt(g.topic, g.cur, off)
	if err != nil {
		return proto.Delivery{}, err
	}
	return gs.redeliveryIn(b, i, g, l), nil
}

// redeliveryIn is again for a message whose block is known.
func (gs *groupState) redeliveryIn(b *block.Block, i uint32, g *group, l *lease) proto.Delivery {
	d := gs.deliveryAt(g.topic, g, b, i)
	d.Receipt.Epoch = l.epoch
	d.Count, d.Handoffs = l.count, l.handoffs
	if l.kept && l.expiry != order.Never {
		d.ExpiresAt = gs.WallAt(l.expiry)
	}
	d.LeaseUntil = gs.Stamp.Wall + l.deadline - l.granted
	return d
}

// keptBytes is the size assumed for a message retained past its expiry when a response's size is limited. The real size is in its
// block, which some nodes may have deleted. The value is large enough that a response of only maximum-size messages fits in a frame.
const keptBytes = 1 << 20

// sizeIn is an estimate of the size of an entry's message, the same on every node.
func (l *lease) sizeIn(b *block.Block, i uint32) uint64 {
	if l.kept {
		return keptBytes
	}
	return b.SizeOf(i)
}

// keptAgain returns the expiry index tick, one hour after upto, at which the parts of a large dead letter are checked again.
func keptAgain(upto int64) uint64 { return uint64(min(upto+3600*1000/store.ExpiryUnit, math.MaxInt64)) }

// firstKept returns a lower bound on the offsets that groups retain past their expiry. The topic's first offset must not move beyond
// it, or those messages would count as removed.
func (gs *groupState) firstKept(t *topic.Topic) uint64 {
	first := t.Next
	for _, g := range groupsOf(t).byInc {
		if len(g.kept) > 0 || g.settings.Park && g.settings.ParkedRetention > 0 {
			gs.fold(g)
		}
		if len(g.kept) > 0 {
			first = min(first, g.firstOffset())
		}
	}
	return first
}
