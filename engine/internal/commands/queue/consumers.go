package queue

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/proto"
)

// Consumers lists the HTTP and stream consumers of each group of a topic, by group name. HTTP consumers are known only from this node's
// latest deliveries. A failed read stops the engine, and the result is nil.
func Consumers(gs *group.Set, topic string, now int64) map[string][]proto.ConsumerStats {
	defer gs.Store.RecoverPageFault(nil)
	t := gs.Topics.ByName[topic]
	if t == nil {
		return nil
	}
	now = max(now, gs.Store.Stamp.Cluster)
	out := make(map[string][]proto.ConsumerStats, len(group.Of(t).ByName))
	for key, c := range httpConsumers(gs, t, now) {
		out[key.group] = append(out[key.group], *c)
	}
	for name, g := range group.Of(t).ByName {
		if g.Consumers.Len() > 0 {
			for _, c := range g.Stream.Pending(now).Consumers() {
				if c.Name != proto.HTTPConsumer {
					out[name] = append(out[name], proto.ConsumerStats{Name: c.Name, Inflight: c.Pending, LastAt: c.SeenAt})
				}
			}
		}
		slices.SortFunc(out[name], func(a, b proto.ConsumerStats) int { return cmp.Compare(a.Name, b.Name) })
	}
	return out
}

type consumerKey struct{ group, name string }

func httpConsumers(gs *group.Set, t *topic.Topic, now int64) map[consumerKey]*proto.ConsumerStats {
	found := make(map[consumerKey]*proto.ConsumerStats)
	var g *group.Group
	var c *proto.ConsumerStats
	var previous *group.PastLease
	for i := range gs.Past.Last {
		p := &gs.Past.Last[i]
		if p.By == nil {
			continue
		}
		if previous == nil || p.Group != previous.Group || p.By != previous.By { // consecutive leases usually come from one receive, so reuse the lookup
			previous = p
			g = group.Of(t).ByInc[p.Group]
			if g != nil {
				key := consumerKey{g.Name, *p.By}
				c = found[key]
				if c == nil {
					c = &proto.ConsumerStats{Name: *p.By, HTTP: true}
					found[key] = c
				}
			}
		}
		if g == nil {
			continue
		}
		granted := p.Granted
		if p.Until == 0 {
			l := g.Unacked.Find(p.Off)
			if l == nil || l.Epoch() != p.Epoch {
				continue
			}
			granted = l.DeliveredAt()
			if l.HasLease() && l.Deadline() > now {
				c.Inflight++
			}
		}
		c.LastAt = max(c.LastAt, gs.Store.WallAt(granted))
	}
	return found
}
