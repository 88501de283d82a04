package group

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/proto/census"
	"tercet.dev/tercet/internal/errs"
)

// Unrouted returns a topic's census.UnroutedGroup, or nil. A group of that name is an ordinary one once it
// has had a consumer or a subscription.
func (gs *Set) Unrouted(t *topic.Topic) *Group {
	g := Of(t).ByName[census.UnroutedGroup]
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

// CreateUnrouted gives census.UnroutedGroup to a topic, unless that has a group by now.
func (gs *Set) CreateUnrouted(name string) errs.Code {
	t := gs.Topics.ByName[name]
	switch {
	case t == nil:
		return errs.TopicNotFound
	case len(Of(t).ByName) > 0 && Of(t).ByName[census.UnroutedGroup] == nil:
		return errs.GroupNotFound
	}
	_, code := gs.Ensure(t, []byte(census.UnroutedGroup), false)
	return code
}
