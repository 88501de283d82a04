package stream

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func applyGroup(sh *shard.Shard, c *proto.StreamGroup, res *proto.Result) error {
	if c.OneStep && sh.Store.Level < feature.Level8 {
		res.Code = errs.BadRequest // as in a release that cannot decode it
		return nil
	}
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
			t, res.Code = sh.EnsureTopic([]byte(c.Key))
			if t == nil {
				return nil
			}
		}
		if len(group.Of(t).ByName) >= limits.GroupsPerTopicMax {
			res.Code = errs.TooManyGroups
			return nil
		}
		sh.Keyspace.NotifyStream("xgroup-create", c.Key)
		return sh.Groups.CreateForStream(t, c)
	case proto.GroupSetID:
		sh.Keyspace.NotifyStream("xgroup-setid", c.Key)
		return g.Stream.SetID(c)
	case proto.GroupDestroy:
		if g != nil {
			sh.Groups.Drop(g)
			sh.Keyspace.NotifyStream("xgroup-destroy", c.Key)
			res.Count = 1
		}
	case proto.GroupAddConsumer:
		if !g.Stream.MakeRoom(c.Consumer) {
			res.Code = errs.TooManyConsumers
			return nil
		}
		if g.Consumers.Named(c.Consumer) != nil {
			return nil
		}
		g.Stream.SeeConsumer(c.Consumer)
		sh.Keyspace.NotifyStream("xgroup-createconsumer", c.Key)
		res.Count = 1
	case proto.GroupDelConsumer:
		k := g.Consumers.Named(c.Consumer)
		if k == nil {
			return nil
		}
		res.Count = int64(g.Stream.DeleteConsumer(k, c.OneStep))
		if g.Consumers.Named(c.Consumer) != nil {
			res.Next = 1
			return nil
		}
		sh.Keyspace.NotifyStream("xgroup-delconsumer", c.Key)
	}
	return nil
}
