package engine

import (
	"math"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

func applyStreamGroup(sh *shardState, c *proto.StreamGroup, res *proto.Result) error {
	t, code := sh.Keyspace.findStream(c.Key)
	if t == nil && (code == errs.WrongType || c.Op != proto.GroupCreate || !c.Create) {
		res.Code = code
		return nil
	}
	var g *group
	if t != nil {
		g = groupsOf(t).groups[c.Group]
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
		g.raiseVersion()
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
			if t, res.Code = sh.ensureTopic([]byte(c.Key)); t == nil {
				return nil
			}
		}
		if len(groupsOf(t).groups) >= limits.GroupsPerTopicMax {
			res.Code = errs.TooManyGroups
			return nil
		}
		sh.Incarnations++
		g = newGroup(t, c.Group, sh.Incarnations)
		g.valkey, g.dirty = true, true
		sh.Groups.add(t, g)
		sh.DirtyBytes.Add(int64(len(c.Group)) + 64)
		fallthrough
	case proto.GroupSetID:
		id := c.ID
		if c.Last {
			id = t.Last
		}
		g.entriesRead = max(c.EntriesRead, -1)
		sh.Topics.MarkChanged(t)
		if g.parked {
			sh.Groups.recheckWaiters(g)
		}
		sh.Topics.ScheduleDrop(t)
		return sh.Groups.setPosition(g, id, c.Op == proto.GroupCreate)
	case proto.GroupDestroy:
		if g != nil {
			sh.Groups.drop(g)
			res.Count = 1
		}
	case proto.GroupAddConsumer:
		if !admitsConsumer(sh.Groups, g, c.Consumer) {
			res.Code = errs.TooManyConsumers
			return nil
		}
		if g.consumers[c.Consumer] != nil {
			return nil
		}
		g.consumerNamed(c.Consumer, sh.Stamp.Wall)
		res.Count = 1
	case proto.GroupDelConsumer:
		k := g.consumers[c.Consumer]
		if k == nil {
			return nil
		}
		sh.Groups.fold(g)
		n := g.removeAll(removal{to: order.Endless, owner: k.num, lost: proto.LostSkipped, wanted: func(kind entryKind, consumer uint32) bool { return kind.pending() && consumer == k.num }})
		sh.Topics.ScheduleDrop(g.topic)
		res.Count = int64(n)
		g.forget(k)
		sh.DirtyBytes.Add(int64(24 * n))
		if g.parked {
			sh.Groups.recheckWaiters(g)
		}
	}
	return nil
}

func (gs *groupState) fold(g *group) { g.fold(gs.Stamp.Cluster, math.MaxInt) }

// consumerFor returns the consumer for a read or claim, creating it if needed, or an error code.
func consumerFor(gs *groupState, g *group, name string) (*consumer, errs.Code) {
	if name == proto.HTTPConsumer {
		return nil, errs.ReservedConsumer
	}
	if len(name) > limits.KeyBytesMax {
		return nil, errs.InvalidName
	}
	if !admitsConsumer(gs, g, name) {
		return nil, errs.TooManyConsumers
	}
	c, _ := g.consumerNamed(name, gs.Stamp.Wall)
	return c, errs.OK
}

// admitsConsumer reports whether the named consumer exists or can be created. A full group first
// deletes its consumers with no pending entries, because some applications use a new name for each
// request. A deleted consumer is recreated by its next read.
func admitsConsumer(gs *groupState, g *group, name string) bool {
	if g.consumers[name] != nil || len(g.consumers) < gs.consumersMax {
		return true
	}
	gs.fold(g)
	for _, name := range order.SortedWhere(g.consumers, func(k *consumer) bool { return k.pending == 0 }) {
		g.forget(g.consumers[name])
	}
	return len(g.consumers) < gs.consumersMax
}

// forget removes a consumer that has nothing pending.
func (g *group) forget(k *consumer) {
	delete(g.consumers, k.name)
	delete(g.byNum, k.num)
	if k.stored {
		g.goneConsumers = append(g.goneConsumers, k.num)
	}
	g.dirty = true
}

// gotSome records that the consumer received an entry at time wall.
func (c *consumer) gotSome(g *group, wall int64) {
	if c.active != wall {
		c.active, c.dirty, g.dirty = wall, true, true
	}
}

// groupForUpdate looks up a group for a claim or acknowledgement and cleans up its expired leases. On
// failure it returns nil and an error code.
func groupForUpdate(sh *shardState, key, name string) (*group, errs.Code) {
	t, code := sh.Keyspace.findStream(key)
	if t == nil {
		return nil, code
	}
	g := groupsOf(t).groups[name]
	if g == nil {
		return nil, errs.GroupNotFound
	}
	g.raiseVersion()
	sh.Groups.fold(g)
	sh.Groups.audit(g).catchUp()
	return g, errs.OK
}
