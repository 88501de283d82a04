package group

import (
	"math"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/feature"
)

// This file has the transitions of a lease that stream commands cause.

// ReadNew delivers message i of b, which a cursor has just passed, to a consumer. l is the
// message's lease if it is pending already. With noAck it does not become pending.
func (gs *Set) ReadNew(g *Group, k *Consumer, b *block.Block, i uint32, l *Lease, noAck bool) {
	off := b.Base + uint64(i)
	if l == nil {
		g.Received(off)
	}
	if noAck {
		return
	}
	if l == nil {
		l = g.Put(off, b.Dep(i), b.StreamOf(i), b.Expiry(i))
	}
	gs.deliverTo(g, k, b, i, l, 1)
}

// ReadRetry delivers the retry that Group.Retry has just returned, message i of b, to a consumer.
// With noAck it leaves the pending list.
func (gs *Set) ReadRetry(g *Group, k *Consumer, b *block.Block, i uint32, l *Lease, noAck bool) {
	g.Ready.Pop()
	if noAck {
		g.Remove(b.Base+uint64(i), l)
		return
	}
	gs.deliverTo(g, k, b, i, l, l.NextCount())
	g.Redelivered++
}

func (gs *Set) deliverTo(g *Group, k *Consumer, b *block.Block, i uint32, l *Lease, count uint32) {
	gs.Claim(g, k, b.Base+uint64(i), l, gs.CommandTime().Cluster, count)
	g.Ages.Note(gs.Stamp.Cluster, gs.Stamp.Wall-b.PublishedWall(i))
	g.Delivered++
}

// ReadAgain renews the lease of a pending entry that its owner reads from its history.
func (gs *Set) ReadAgain(g *Group, k *Consumer, off uint64, l *Lease) {
	at := gs.CommandTime().Cluster
	g.Take(off, l, k, at, g.PendingDeadline(at), l.NextCount())
	gs.DirtyBytes.Add(48)
}

// Claim leases a pending entry to a consumer, with the given delivery time and count.
func (gs *Set) Claim(g *Group, k *Consumer, off uint64, l *Lease, deliveredAt int64, count uint32) {
	g.Take(off, l, k, deliveredAt, g.PendingDeadline(gs.CommandTime().Cluster), count)
	k.MarkActive(g, gs.Stamp.Wall)
	gs.DirtyBytes.Add(48)
}

// ForcePending adds message i of b, which has no lease, to the pending list without a deadline. k
// may be nil.
func (gs *Set) ForcePending(g *Group, k *Consumer, b *block.Block, i, count uint32) *Lease {
	off := b.Base + uint64(i)
	l := g.Put(off, b.Dep(i), b.StreamOf(i), b.Expiry(i))
	g.Take(off, l, k, gs.CommandTime().Cluster, order.Never, count)
	return l
}

// AcknowledgePending ends a pending entry as XACK does.
func (gs *Set) AcknowledgePending(g *Group, off uint64, l *Lease) {
	g.Drop(off, l)
	gs.NoteAcknowledged(g, off)
	g.Acked++
}

// ReleasePending releases a pending entry with a new delivery count: it loses its owner and is due
// at once. If the count leaves it no delivery, it is given up for the reason why.
//
// The maximum count marks a poison message, which is never redelivered automatically. It can be
// claimed at once, because its delivery time is set to the Unix epoch, as on Valkey.
func (gs *Set) ReleasePending(g *Group, off uint64, l *Lease, count uint32, why proto.ParkReason) {
	l.Count, l.Base = count, min(l.Base, count)
	if g.Exhausted(l) {
		g.Exhaust(off, l, gs.Stamp.Cluster, why)
		return
	}
	if l.Running() {
		g.CountInflight(-1)
	}
	g.SetOwner(off, l, nil)
	g.Epoch++
	at := gs.CommandTime()
	l.Epoch, l.State, l.Flags, l.Deadline, l.Routed = g.Epoch, Released, 0, at.Cluster, false
	if count == math.MaxUint32 && gs.Level >= feature.Level2 {
		l.Granted, l.Deadline = at.Cluster-at.Wall, order.Never
	}
	g.Touch(off)
	g.Schedule(&g.Pending, order.Timer{At: l.Deadline, Off: off})
}

// AppendIdle appends the offsets of a chunk's pending entries that have been idle for at least idle
// ms, until offs has limit elements. A chunk without any remembers its oldest delivery, so that
// later calls skip it.
func (gs *Set) AppendIdle(offs []uint64, g *Group, c *Chunk, idle int64, limit uint64) []uint64 {
	now, at := gs.Stamp.Cluster, gs.CommandTime().Cluster
	if !c.MayPend(now) || c.Oldest > 0 && now-c.Oldest < idle {
		return offs
	}
	oldest := now
	g.ScanChunk(c, 0, func(off uint64, l *Lease) bool {
		if g.IsPending(l, now) && !g.Topic.Removed(off) {
			oldest = min(oldest, l.Granted)
			if l.IdleAt(at) >= idle && !l.HeldByHTTP(at) {
				offs = append(offs, off)
			}
		}
		return uint64(len(offs)) < limit
	})
	if len(offs) == 0 {
		c.Oldest = oldest
	}
	return offs
}
