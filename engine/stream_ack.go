package engine

import (
	"math"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

func applyStreamAck(sh *shardState, c *proto.StreamAck, res *proto.Result) error {
	g, code := groupForUpdate(sh, c.Key, c.Group)
	if code == errs.WrongType {
		res.Code = code
		return nil
	}
	each := c.Delete || c.Each
	if each {
		res.Stream = &proto.StreamResult{Statuses: make([]int8, len(c.IDs))}
	}
	for i, id := range c.IDs {
		status := proto.StatusNotFound
		if g != nil {
			if off, l := g.findID(id, sh.Stamp.Cluster); l != nil {
				g.drop(off, l)
				sh.Groups.noteAcknowledged(g, off)
				g.acked++
				g.dirty = true
				res.Count++
				status = proto.StatusDeleted
				if c.Delete {
					deleted, err := deleteEntry(sh.Groups, g.topic, id, c.Refs)
					if err != nil {
						return err
					}
					if deleted == proto.StatusKept {
						status = proto.StatusKept
					}
				}
			}
		}
		if each {
			res.Stream.Statuses[i] = status
		}
	}
	sh.DirtyBytes.Add(24 * res.Count)
	if g != nil && g.parked {
		sh.Groups.recheckWaiters(g)
	}
	return nil
}

func applyStreamNack(sh *shardState, c *proto.StreamNack, res *proto.Result) error {
	g, code := groupForUpdate(sh, c.Key, c.Group)
	if g == nil {
		res.Code = code
		return nil
	}
	t, now, at := g.topic, sh.Stamp.Cluster, sh.CommandTime().Cluster
	for _, id := range c.IDs {
		off, l := g.findID(id, now)
		if l == nil {
			if !c.Force {
				continue
			}
			b, i, err := sh.Topics.EntryAt(t, id, now)
			if err != nil {
				return err
			}
			if b == nil || !sh.Groups.hasRoomByID(g) {
				continue
			}
			off = b.Base + uint64(i)
			if g.find(off) != nil {
				continue
			}
			l = g.put(off, b.Dep(i), id, b.Expiry(i))
			g.take(off, l, nil, at, order.Never, 0)
		} else if l.heldByHTTP(at) {
			continue
		}
		count := l.count
		switch {
		case c.RetryCount >= 0:
			count = uint32(min(c.RetryCount, math.MaxUint32))
		case c.Mode == proto.NackSilent && count > 0:
			count--
		case c.Mode == proto.NackFatal:
			count = math.MaxUint32
		}
		res.Count++
		if l.count, l.base = count, min(l.base, count); g.exhausted(l) {
			why := proto.ParkReleased
			if c.Mode == proto.NackFatal {
				why = proto.ParkRejected
			}
			g.exhaust(off, l, now, why)
			continue
		}
		releasePending(sh.Store, g, off, l, count)
	}
	sh.DirtyBytes.Add(48 * res.Count)
	if g.parked {
		sh.Groups.recheckWaiters(g)
	}
	return nil
}

// releasePending releases a pending entry: it loses its owner and is due at once. The maximum count marks
// a poison message, which is never redelivered automatically. It can be claimed at once, because
// its delivery time is set to the Unix epoch, as on Valkey.
func releasePending(st *store.Store, g *group, off uint64, l *lease, count uint32) {
	at := st.CommandTime()
	if l.running() {
		g.countInflight(-1)
	}
	g.own(off, l, nil)
	g.epoch++
	l.epoch = g.epoch
	l.count = count
	l.state, l.flags, l.deadline, l.routed = released, 0, at.Cluster, false
	if count == math.MaxUint32 && st.Level >= feature.Level2 {
		l.granted, l.deadline = at.Cluster-at.Wall, order.Never
	}
	g.touch(off)
	g.schedule(&g.pending, order.Timer{At: l.deadline, Off: off})
}
