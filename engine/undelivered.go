package engine

import (
	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
)

// undeliveredAnswer answers QueryGroupLimit and QueryNewestUndelivered.
func undeliveredAnswer(gs *groupState, t *topic.Topic, q *proto.Query, now int64) (a proto.Answer, err error) {
	g := groupsOf(t).groups[q.Group]
	switch {
	case g == nil:
		return a, errs.New(errs.GroupNotFound, "consumer group %q not found", q.Group)
	case !gs.hasRoomAt(g, now):
		a.Refusal = &proto.Result{Code: errs.UnsettledLimit}
	case q.Kind == proto.QueryNewestUndelivered && !g.paused():
		a.Story, err = newestUndelivered(gs, g, proto.Deployment(g.named(q.Deployment)), now)
	}
	return a, err
}

// newestUndelivered finds the last message that the group has never received and could receive now. The log can only be
// searched forwards, so it bisects the offsets.
func newestUndelivered(gs *groupState, g *group, dep uint64, now int64) (*proto.Story, error) {
	if byKey(&g.settings) {
		return newestKeyed(gs, g, dep, now), nil
	}
	var newest *proto.Story
	for low, high, from := uint64(0), g.topic.Next, uint64(0); low < high; from = low + (high-low)/2 {
		var b *block.Block
		var i uint32
		var err error
		if dep == 0 {
			b, i, err = firstUndelivered(gs.Topics, g, max(from, g.next), now, false)
		} else {
			b, i, err = firstUndeliveredFrom(gs, g, dep, from, high, now)
		}
		if err != nil {
			return nil, err
		}
		if b == nil || b.Base+uint64(i) >= high || g.held(b, i) > now || dep == 0 && (g.skips(b, i) > 0 || g.find(b.Base+uint64(i)) != nil) {
			high = from
			continue
		}
		newest = &proto.Story{Message: gs.deliveryAt(g.topic, g, b, i), State: proto.StateReady}
		low = b.Base + uint64(i) + 1
	}
	return newest, nil
}
