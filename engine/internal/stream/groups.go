package stream

import (
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func applyGroup(sh *shard.Shard, c *proto.StreamGroup, res *proto.Result) error {
	t, code := sh.Keyspace.FindStream(c.Key)
	if t == nil && (code != errs.TopicNotFound || c.Op != proto.GroupCreate || !c.Create) {
		res.Code = code
		return nil
	}
	var g *group.Group
	if t != nil {
		g = group.Of(t).ByName[c.Group]
	}
	if g == nil && (c.Op == proto.GroupSetID || c.Op == proto.GroupAddConsumer || c.Op == proto.GroupDelConsumer) {
		res.Code = errs.GroupNotFound
		return nil
	}
	if c.Consumer == proto.HTTPConsumer {
		res.Code = errs.ReservedConsumer
		return nil
	}
	if g != nil && c.Op != proto.GroupCreate {
		g.RaiseVersion()
		sh.Topics.MarkStreamed(t)
	}
	switch c.Op {
	case proto.GroupCreate:
		if g != nil {
			res.Code = errs.GroupExists
			return nil
		}
		if len(c.Group) > limits.KeyBytesMax {
			res.Code = errs.InvalidName
			return nil
		}
		if t == nil {
			if t, res.Code = sh.EnsureTopic([]byte(c.Key)); t == nil {
				return nil
			}
		}
		if len(group.Of(t).ByName) >= limits.GroupsPerTopicMax {
			res.Code = errs.TooManyGroups
			return nil
		}
		sh.Incarnations++
		g = group.New(t, c.Group, sh.Incarnations)
		g.Valkey, g.Dirty = true, true
		sh.Groups.Add(t, g)
		sh.Topics.MarkStreamed(t)
		sh.DirtyBytes.Add(int64(len(c.Group)) + 64)
		fallthrough
	case proto.GroupSetID:
		id := c.ID
		if c.Last {
			id = t.Last
		}
		g.EntriesRead = max(c.EntriesRead, -1)
		sh.Topics.MarkChanged(t)
		recheckWaiters(sh.Groups, g)
		sh.Topics.ScheduleDrop(t)
		return sh.Groups.SetPosition(g, id, c.Op == proto.GroupCreate)
	case proto.GroupDestroy:
		if g != nil {
			sh.Groups.Drop(g)
			res.Count = 1
		}
	case proto.GroupAddConsumer:
		if !admitsConsumer(sh.Groups, g, c.Consumer) {
			res.Code = errs.TooManyConsumers
			return nil
		}
		if g.Consumers[c.Consumer] != nil {
			return nil
		}
		g.ConsumerNamed(c.Consumer, sh.Stamp.Wall)
		res.Count = 1
	case proto.GroupDelConsumer:
		k := g.Consumers[c.Consumer]
		if k == nil {
			return nil
		}
		sh.Groups.Fold(g)
		n := g.RemoveAll(group.Removal{To: order.Endless, Owner: k.Num, Lost: proto.LostSkipped, Wanted: func(kind group.EntryKind, consumer uint32) bool { return kind.Pending() && consumer == k.Num }})
		sh.Topics.ScheduleDrop(g.Topic)
		res.Count = int64(n)
		g.DeleteConsumer(k)
		sh.DirtyBytes.Add(int64(24 * n))
		recheckWaiters(sh.Groups, g)
	}
	return nil
}

// recheckWaiters schedules a check of the group's long polls, if it has any, after a command has changed the group.
func recheckWaiters(gs *group.Set, g *group.Group) {
	if g.HasWaiters {
		gs.RecheckWaiters(g)
	}
}

// consumerFor returns the consumer for a read or claim, creating it if needed, or an error code.
func consumerFor(gs *group.Set, g *group.Group, name string) (*group.Consumer, errs.Code) {
	if name == proto.HTTPConsumer {
		return nil, errs.ReservedConsumer
	}
	if len(name) > limits.KeyBytesMax {
		return nil, errs.InvalidName
	}
	if !admitsConsumer(gs, g, name) {
		return nil, errs.TooManyConsumers
	}
	c, _ := g.ConsumerNamed(name, gs.Stamp.Wall)
	return c, errs.OK
}

// admitsConsumer reports whether the named consumer exists or can be created. A full group first deletes its consumers with no pending
// entries, because some applications use a new name for each request. A deleted consumer is recreated by its next read.
func admitsConsumer(gs *group.Set, g *group.Group, name string) bool {
	if g.Consumers[name] != nil || len(g.Consumers) < gs.ConsumersMax {
		return true
	}
	gs.Fold(g)
	for _, name := range order.SortedWhere(g.Consumers, func(k *group.Consumer) bool { return k.Pending == 0 }) {
		g.DeleteConsumer(g.Consumers[name])
	}
	return len(g.Consumers) < gs.ConsumersMax
}

// groupForUpdate looks up a group for a claim or acknowledgement and cleans up its expired leases. On failure it returns nil and an error
// code.
func groupForUpdate(sh *shard.Shard, key, name string) (*group.Group, errs.Code) {
	t, code := sh.Keyspace.FindStream(key)
	if t == nil {
		return nil, code
	}
	g := group.Of(t).ByName[name]
	if g == nil {
		return nil, errs.GroupNotFound
	}
	g.RaiseVersion()
	sh.Topics.MarkStreamed(t)
	sh.Groups.Fold(g)
	sh.Groups.Audit(g).CatchUp()
	return g, errs.OK
}
