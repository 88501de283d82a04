package queue

import (
	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// undeliveredRequest asks whether a limit keeps a group from receiving new messages, and for its settings. With newest set, it also asks for the newest
// undelivered message that the group could receive.
type undeliveredRequest struct {
	target
	newest bool
}

type undeliveredResult struct {
	refusal *proto.Result
	newest  *proto.Timeline
	groups  []proto.GroupInfo
}

func (u undeliveredResult) answer() (proto.Answer, []uint64) {
	return proto.Answer{Refusal: u.refusal, Timeline: u.newest, Groups: u.groups}, nil
}

func (r undeliveredRequest) run(sh *shard.Shard, now int64) (a undeliveredResult, _ error) {
	_, g, err := r.find(sh)
	if err != nil {
		return a, err
	}
	a.groups = []proto.GroupInfo{{Topic: r.topic, Name: g.Name, Settings: *proto.ResolveSettings(&g.Settings, 0), Layers: proto.CloneLayers(g.Override.Layers)}}
	switch {
	case !sh.Groups.HasRoomAt(g, now):
		a.refusal = &proto.Result{Code: errs.UnsettledLimit}
	case r.newest && !g.Paused():
		a.newest, err = newestUndelivered(sh.Groups, g, proto.Deployment(g.DeploymentOrDefault(r.deployment)), now)
	}
	return a, err
}

// newestUndelivered finds the last message that the group has never received and could receive now. The log can only be
// searched forwards, so it bisects the offsets.
func newestUndelivered(gs *group.Set, g *group.Group, dep uint64, now int64) (*proto.Timeline, error) {
	var newest *proto.Timeline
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
		newest = &proto.Timeline{Message: gs.DeliveryAt(g.Topic, g, b, i), State: proto.StateReady}
		low = b.Base + uint64(i) + 1
	}
	return newest, nil
}
