package group

import (
	"math"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// This file has the transitions of a lease that stream commands cause.

// ReadNew delivers message i of b, which a cursor has just passed, to a consumer. l is the
// message's lease if it is pending already. With noAck it does not become pending.
func (gs *Set) ReadNew(g *Group, k *Consumer, b *block.Block, i uint32, l *Lease, noAck bool) {
	g.assertClean()
	off := b.Base + uint64(i)
	if l == nil {
		g.received(off)
	}
	if noAck {
		return
	}
	if l == nil {
		l = g.put(b, i)
	}
	gs.deliverTo(g, k, b, i, l, 1)
}

// ReadRetry delivers the retry that Group.Retry has just returned, message i of b, to a consumer.
// With noAck it leaves the pending list.
func (gs *Set) ReadRetry(g *Group, k *Consumer, b *block.Block, i uint32, l *Lease, noAck bool) {
	g.ready.Pop()
	switch off := b.Base + uint64(i); {
	case !noAck:
		gs.deliverTo(g, k, b, i, l, l.NextCount())
		g.redelivered++
	case gs.Store.Level < feature.Level6:
		g.remove(off, l)
	default:
		g.drop(off, l)
	}
}

func (gs *Set) deliverTo(g *Group, k *Consumer, b *block.Block, i uint32, l *Lease, count uint32) {
	gs.Claim(g, k, b.Base+uint64(i), l, gs.Store.CommandTime().Cluster, count)
	g.Ages.note(gs.Store.Stamp.Cluster, gs.Store.Stamp.Wall-b.PublishedWall(i))
	g.delivered++
}

// ReadAgain renews the lease of a pending entry that its owner reads from its history.
func (gs *Set) ReadAgain(g *Group, k *Consumer, off uint64, l *Lease) {
	at := gs.Store.CommandTime().Cluster
	g.leaseTo(off, l, k, at, g.pendingDeadline(at), l.NextCount())
	gs.Store.DirtyBytes.Add(48)
}

// Claim leases a pending entry to a consumer, with the given delivery time and count.
func (gs *Set) Claim(g *Group, k *Consumer, off uint64, l *Lease, deliveredAt int64, count uint32) {
	g.assertClean()
	g.leaseTo(off, l, k, deliveredAt, g.pendingDeadline(gs.Store.CommandTime().Cluster), count)
	k.markActive(g, gs.Store.Stamp.Wall)
	gs.Store.DirtyBytes.Add(48)
}

// ForcePending adds message i of b, which has no lease, to the pending list without a deadline. k
// may be nil.
func (gs *Set) ForcePending(g *Group, k *Consumer, b *block.Block, i, count uint32) *Lease {
	g.assertClean()
	off := b.Base + uint64(i)
	l := g.put(b, i)
	g.leaseTo(off, l, k, gs.Store.CommandTime().Cluster, order.Never, count)
	return l
}

// AcknowledgePending ends a pending entry as XACK does.
func (gs *Set) AcknowledgePending(g *Group, off uint64, l *Lease) {
	if !l.Cancelled() {
		g.acked++
	}
	g.drop(off, l)
	gs.NoteAcknowledged(g, off)
}

// ReleasePending releases a pending entry with a new delivery count: it loses its owner and is due
// at once. If the count leaves it no delivery, it is given up for the reason why.
//
// The maximum count marks a poison message, which is never redelivered automatically. It can be
// claimed at once, because its delivery time is set to the Unix epoch, as on Valkey.
func (gs *Set) ReleasePending(g *Group, off uint64, l *Lease, count uint32, why proto.ParkReason) {
	g.assertClean()
	l.count, l.exempt = count, min(l.exempt, count)
	if g.Exhausted(l) {
		g.Exhaust(off, l, gs.Store.Stamp.Cluster, why)
		if kept := g.Find(off); kept != nil && kept.reason == proto.ParkRejected {
			g.setLastError(off, nil) // XNACK has no text, so this one is from an earlier delivery
		}
		return
	}
	if l.Running() {
		g.countInflight(-1)
	}
	g.setOwner(off, l, nil)
	g.epoch++
	at := gs.Store.CommandTime()
	l.epoch, l.state, l.flags, l.deadline, l.routed = g.epoch, Released, 0, at.Cluster, false
	if count == math.MaxUint32 && gs.Store.Level >= feature.Level2 {
		l.deliveredAt, l.deadline = at.Cluster-at.Wall, order.Never
	}
	g.touch(off)
	g.schedule(&g.retries, order.Timer{At: l.deadline, Off: off})
}

// AppendIdle appends the offsets of a chunk's pending entries that have been idle for at least idle
// ms, until offs has limit elements. A chunk without any remembers its oldest delivery, so that
// later calls skip it.
func (gs *Set) AppendIdle(offs []uint64, g *Group, c *Chunk, idle int64, limit uint64) []uint64 {
	now, at := gs.Store.Stamp.Cluster, gs.Store.CommandTime().Cluster
	if !c.MayPend(now) || c.oldest > 0 && now-c.oldest < idle {
		return offs
	}
	oldest := now
	g.scanChunk(c, 0, func(off uint64, l *Lease) bool {
		if g.isPending(off, l, now) && !g.Topic.Removed(off) {
			oldest = min(oldest, l.deliveredAt)
			if l.IdleAt(at) >= idle && !l.HeldByHTTP(at) {
				offs = append(offs, off)
			}
		}
		return uint64(len(offs)) < limit
	})
	if len(offs) == 0 {
		c.oldest = oldest
	}
	return offs
}
