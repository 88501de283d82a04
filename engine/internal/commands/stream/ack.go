package stream

import (
	"math"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
)

// ackNothing gives the result of an acknowledgement that finds none of its entries.
func ackNothing(c *proto.StreamAck, res *proto.Result) {
	if c.Delete || c.Each {
		res.Stream = &proto.StreamResult{Statuses: slices.Repeat([]int8{proto.StatusNotFound}, len(c.IDs))}
	}
}

func applyAck(sh *shard.Shard, g *group.Group, c *proto.StreamAck, res *proto.Result) error {
	ackNothing(c, res)
	removed := false
	for i, id := range c.IDs {
		off, l := g.Stream.Pending(sh.Store.Stamp.Cluster).FindAcknowledgeable(id)
		if l == nil {
			continue
		}
		g.Stream.Acknowledge(off, l)
		res.Count++
		status := proto.StatusDeleted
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
		if c.Delete || c.Each {
			res.Stream.Statuses[i] = status
		}
	}
	if removed {
		sh.Keyspace.NotifyStream("xdel", c.Key)
	}
	sh.Store.DirtyBytes.Add(24 * res.Count)
	g.Polls.RecheckIfAny()
	return nil
}

func applyNack(sh *shard.Shard, g *group.Group, c *proto.StreamNack, res *proto.Result) error {
	t, now, at := g.Topic, sh.Store.Stamp.Cluster, sh.Store.CommandTime().Cluster
	for _, id := range c.IDs {
		off, l := g.Stream.Pending(now).Find(id)
		if l == nil {
			if !c.Force {
				continue
			}
			b, i, err := sh.Topics.EntryAt(t, id, now)
			if err != nil {
				return err
			}
			if b == nil || !takesBack(g) {
				continue
			}
			off = b.Base + uint64(i)
			if g.Unacked.Find(off) != nil {
				continue
			}
			l = g.Stream.ForcePending(0, b, i, 0)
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
		g.Stream.Nack(off, l, count, why)
	}
	sh.Store.DirtyBytes.Add(48 * res.Count)
	g.Polls.RecheckIfAny()
	return nil
}
