package queue

import (
	"tercet.dev/tercet/engine/internal/backlog"
	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/keyed"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
)

// undeliveredAnswer answers QueryGroupLimit and QueryNewestUndelivered.
func undeliveredAnswer(gs *group.Set, t *topic.Topic, q *proto.Query, now int64) (a proto.Answer, err error) {
	g := group.Of(t).ByName[q.Group]
	switch {
	case g == nil:
		return a, errs.New(errs.GroupNotFound, "consumer group %q not found", q.Group)
	case !gs.HasRoomAt(g, now):
		a.Refusal = &proto.Result{Code: errs.UnsettledLimit}
	case q.Kind == proto.QueryNewestUndelivered && !g.Paused():
		a.Story, err = newestUndelivered(gs, g, proto.Deployment(g.DeploymentOrDefault(q.Deployment)), now)
	}
	return a, err
}

// newestUndelivered finds the last message that the group has never received and could receive now. The log can only be
// searched forwards, so it bisects the offsets.
func newestUndelivered(gs *group.Set, g *group.Group, dep uint64, now int64) (*proto.Story, error) {
	if group.ByKey(&g.Settings) {
		return keyed.Newest(gs, g, dep, now), nil
	}
	var newest *proto.Story
	for low, high, from := uint64(0), g.Topic.Next, uint64(0); low < high; from = low + (high-low)/2 {
		var b *block.Block
		var i uint32
		var err error
		if dep == 0 {
			b, i, err = backlog.FirstUndelivered(gs.Topics, g, max(from, g.Next), now, false)
		} else {
			b, i, err = backlog.FirstUndeliveredFrom(gs, g, dep, from, high, now)
		}
		if err != nil {
			return nil, err
		}
		if b == nil || b.Base+uint64(i) >= high || g.Held(b, i) > now || dep == 0 && (g.Skips(b, i) > 0 || g.Find(b.Base+uint64(i)) != nil) {
			high = from
			continue
		}
		newest = &proto.Story{Message: gs.DeliveryAt(g.Topic, g, b, i), State: proto.StateReady}
		low = b.Base + uint64(i) + 1
	}
	return newest, nil
}
