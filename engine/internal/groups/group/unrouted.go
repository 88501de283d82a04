package group

import (
	"cmp"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/internal/errs"
)

// Unrouted returns a topic's inventory.UnroutedGroup, or nil. A group of that name is an ordinary one once it
// has had a consumer or a subscription.
func (gs *Set) Unrouted(t *topic.Topic) *Group {
	g := Of(t).ByName[inventory.UnroutedGroup]
	if g == nil || gs.Store.Level < feature.Level7 || len(Of(t).ByName) > 1 || g.Delivered() > 0 || g.valkey || g.Override != (OverrideState{}) {
		return nil
	}
	return g
}

// replaceUnrouted makes way for a topic's first real group, which then counts the waiting messages.
func (gs *Set) replaceUnrouted(t *topic.Topic) {
	if g := gs.Unrouted(t); g != nil {
		gs.Drop(g)
	}
}

// CreateUnrouted gives inventory.UnroutedGroup to a topic, unless that has a group by now.
func (gs *Set) CreateUnrouted(name string) errs.Code {
	t := gs.Topics.ByName[name]
	switch {
	case t == nil:
		return errs.TopicNotFound
	case len(Of(t).ByName) > 0 && Of(t).ByName[inventory.UnroutedGroup] == nil:
		return errs.GroupNotFound
	}
	_, code := gs.Ensure(t, []byte(inventory.UnroutedGroup), false)
	return code
}

// From feature level 10, a topic without a group gets inventory.UnroutedGroup just before the first of its messages expires, so
// that their loss is counted. A Valkey stream needs no group.

func (gs *Set) awaitsGroup(t *topic.Topic) bool {
	return len(Of(t).ByInc) == 0 && gs.Store.Level >= feature.Level10 && !t.Usage().Streamed && !gs.Store.Hidden(t.Name)
}

// noteUnclaimed follows the append of messages from an offset on.
func (gs *Set) noteUnclaimed(t *topic.Topic, from uint64) {
	if !gs.awaitsGroup(t) || gs.Store.Fork != nil {
		return
	}
	for from < t.Next() {
		b, i, err := gs.Topics.BlockAt(t, nil, from)
		for store.MustRead(err); i < b.Count; i, from = i+1, from+1 {
			gs.expectGroupBy(t, b.Expiry(i))
		}
	}
}

func (gs *Set) expectGroupBy(t *topic.Topic, expiry int64) {
	if expiry >= cmp.Or(t.UnclaimedAt(), order.Never) {
		return
	}
	t.SetUnclaimedAt(expiry)
	gs.unclaimed.Push(order.Timer{At: expiry, Off: t.Inc})
	if len(gs.unclaimed) > 2*len(gs.Topics.ByInc)+64 {
		timers := gs.unclaimed
		gs.unclaimed = nil
		for _, timer := range timers {
			if gs.unclaimedAt(timer) != nil {
				gs.unclaimed.Push(timer)
			}
		}
	}
}

// unclaimedAt returns the topic of a timer, or nil if that is stale.
func (gs *Set) unclaimedAt(timer order.Timer) *topic.Topic {
	if t := gs.Topics.ByInc[timer.Off]; t != nil && t.UnclaimedAt() == timer.At {
		return t
	}
	return nil
}

func (gs *Set) nextUnclaimed() int64 {
	if len(gs.unclaimed) == 0 {
		return order.Never
	}
	return gs.unclaimed[0].At
}

// countUnclaimed creates the groups that count what expires up to a time. Call it before the cluster time moves there.
func (gs *Set) countUnclaimed(upTo int64) {
	for gs.unclaimed.Due(upTo) {
		t := gs.unclaimedAt(gs.unclaimed[0])
		gs.unclaimed.Pop()
		if t == nil {
			continue
		}
		t.SetUnclaimedAt(0)
		b, _, err := gs.Topics.FirstLive(t, nil, 0, gs.Store.Stamp.Cluster, false)
		store.MustRead(err)
		if b != nil && gs.awaitsGroup(t) {
			gs.Ensure(t, []byte(inventory.UnroutedGroup), false)
		}
	}
}
