package queue

import (
	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

func groupLimit(sh *shard.Shard, r query.GroupLimit, now int64) (l query.Limit, _ error) {
	_, g, err := findGroup(sh, r.Topic, r.Group)
	if err != nil {
		return l, err
	}
	l.Group = &proto.GroupInfo{Topic: r.Topic, Name: g.Name, Settings: *proto.ResolveSettings(&g.Settings, 0), Layers: proto.CloneLayers(g.Override.Layers)}
	if !g.Leases.HasRoomAt(now) {
		l.Refusal = &proto.Result{Code: errs.UnsettledLimit}
	}
	return l, nil
}

func findUndelivered(sh *shard.Shard, r query.NewestUndelivered, now int64) (query.Undelivered, error) {
	return undelivered(sh, r, now, func(g *group.Group) (*proto.Delivery, error) {
		return newestUndelivered(sh.Groups, g, proto.Deployment(g.DeploymentOrDefault(r.Deployment)), now)
	})
}

// undelivered calls newest if the group could receive a new message.
func undelivered(sh *shard.Shard, r query.NewestUndelivered, now int64, newest func(*group.Group) (*proto.Delivery, error),
) (u query.Undelivered, err error) {
	u.Limit, err = groupLimit(sh, query.GroupLimit(r), now)
	if _, g, _ := findGroup(sh, r.Topic, r.Group); err == nil && u.Refusal == nil && !g.Paused() {
		u.Newest, err = newest(g)
	}
	return u, err
}

// newestUndelivered finds the last message that the group has never received and could receive now. The log can only be
// searched forwards, so it bisects the offsets.
func newestUndelivered(gs *group.Set, g *group.Group, dep uint64, now int64) (*proto.Delivery, error) {
	var newest *proto.Delivery
	for low, high, from := uint64(0), g.Topic.Next(), uint64(0); low < high; from = low + (high-low)/2 {
		search := backlog.NewSearch(gs, g, peekSkipsMax/8, now)
		b, i, err := search.Next(dep, from, high)
		if err != nil {
			return nil, err
		}
		if b == nil || g.Held(b, i) > now {
			high = from
			continue
		}
		newest = new(gs.DeliveryAt(g.Topic, g, b, i))
		low = b.Base + uint64(i) + 1
	}
	return newest, nil
}
