package stream

import (
	"math"

	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

func applyAck(sh *shard.Shard, c *proto.StreamAck, res *proto.Result) error {
	g, code := groupForUpdate(sh, c.Key, c.Group)
	if code == errs.WrongType || code == errs.Moved {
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
			if off, l := g.FindID(id, sh.Stamp.Cluster); l != nil {
				g.Drop(off, l)
				sh.Groups.NoteAcknowledged(g, off)
				g.Acked++
				g.Dirty = true
				res.Count++
				status = proto.StatusDeleted
				if c.Delete {
					deleted, err := deleteEntry(sh.Groups, g.Topic, id, c.Refs)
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
	if g != nil && g.HasWaiters {
		sh.Groups.RecheckWaiters(g)
	}
	return nil
}

func applyNack(sh *shard.Shard, c *proto.StreamNack, res *proto.Result) error {
	g, code := groupForUpdate(sh, c.Key, c.Group)
	if g == nil {
		res.Code = code
		return nil
	}
	t, now, at := g.Topic, sh.Stamp.Cluster, sh.CommandTime().Cluster
	for _, id := range c.IDs {
		off, l := g.FindID(id, now)
		if l == nil {
			if !c.Force {
				continue
			}
			b, i, err := sh.Topics.EntryAt(t, id, now)
			if err != nil {
				return err
			}
			if b == nil || !sh.Groups.HasRoomByID(g) {
				continue
			}
			off = b.Base + uint64(i)
			if g.Find(off) != nil {
				continue
			}
			l = g.Put(off, b.Dep(i), id, b.Expiry(i))
			g.Take(off, l, nil, at, order.Never, 0)
		} else if l.HeldByHTTP(at) {
			continue
		}
		count := l.Count
		switch {
		case c.RetryCount >= 0:
			count = uint32(min(c.RetryCount, math.MaxUint32))
		case c.Mode == proto.NackSilent && count > 0:
			count--
		case c.Mode == proto.NackFatal:
			count = math.MaxUint32
		}
		res.Count++
		if l.Count, l.Base = count, min(l.Base, count); g.Exhausted(l) {
			why := proto.ParkReleased
			if c.Mode == proto.NackFatal {
				why = proto.ParkRejected
			}
			g.Exhaust(off, l, now, why)
			continue
		}
		releasePending(sh.Store, g, off, l, count)
	}
	sh.DirtyBytes.Add(48 * res.Count)
	recheckWaiters(sh.Groups, g)
	return nil
}

// releasePending releases a pending entry: it loses its owner and is due at once. The maximum count marks a poison message, which is never
// redelivered automatically. It can be claimed at once, because its delivery time is set to the Unix epoch, as on Valkey.
func releasePending(st *store.Store, g *group.Group, off uint64, l *group.Lease, count uint32) {
	at := st.CommandTime()
	if l.Running() {
		g.CountInflight(-1)
	}
	g.SetOwner(off, l, nil)
	g.Epoch++
	l.Epoch = g.Epoch
	l.Count = count
	l.State, l.Flags, l.Deadline, l.Routed = group.Released, 0, at.Cluster, false
	if count == math.MaxUint32 && st.Level >= feature.Level2 {
		l.Granted, l.Deadline = at.Cluster-at.Wall, order.Never
	}
	g.Touch(off)
	g.Schedule(&g.Pending, order.Timer{At: l.Deadline, Off: off})
}
