package stream

import (
	"math"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
)

func applyAck(sh *shard.Shard, c *proto.StreamAck, res *proto.Result) error {
	g, code := groupForUpdate(sh, c.Key, c.Group)
	if code == errs.WrongType || code == errs.Moved {
		res.Code = code
		return nil
	}
	each, removed := c.Delete || c.Each, false
	if each {
		res.Stream = &proto.StreamResult{Statuses: make([]int8, len(c.IDs))}
	}
	for i, id := range c.IDs {
		status := proto.StatusNotFound
		if g != nil {
			if off, l := g.FindAcknowledgeable(id, sh.Store.Stamp.Cluster); l != nil {
				sh.Groups.AcknowledgePending(g, off, l)
				res.Count++
				status = proto.StatusDeleted
				if c.Delete {
					deleted, err := deleteEntry(sh.Groups, g.Topic, id, c.Refs)
					if err != nil {
						return err
					}
					removed = removed || deleted == proto.StatusDeleted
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
	if removed {
		sh.Keyspace.NotifyStream("xdel", c.Key)
	}
	sh.Store.DirtyBytes.Add(24 * res.Count)
	if g != nil && g.HasWaiters() {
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
	sh.Groups.FinishCleanup(g)
	t, now, at := g.Topic, sh.Store.Stamp.Cluster, sh.Store.CommandTime().Cluster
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
			if b == nil || !takesBack(sh.Groups, g) {
				continue
			}
			off = b.Base + uint64(i)
			if g.Find(off) != nil {
				continue
			}
			l = sh.Groups.ForcePending(g, nil, b, i, 0)
		} else if l.HeldByHTTP(at) {
			continue
		}
		count := l.Count()
		switch {
		case c.RetryCount >= 0:
			count = uint32(min(c.RetryCount, math.MaxUint32))
		case c.Mode == proto.NackSilent && count > 0:
			count--
		case c.Mode == proto.NackFatal:
			count = math.MaxUint32
		}
		res.Count++
		why := proto.ParkReleased
		if c.Mode == proto.NackFatal {
			why = proto.ParkRejected
		}
		sh.Groups.ReleasePending(g, off, l, count, why)
	}
	sh.Store.DirtyBytes.Add(48 * res.Count)
	recheckWaiters(sh.Groups, g)
	return nil
}
