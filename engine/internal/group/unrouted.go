package group

import (
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/contract/census"
	"tercet.dev/tercet/internal/feature"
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
	if g := gs.Unrouted(t); g != nil && gs.Store.Fork == nil {
		gs.Drop(g)
	}
}

// RefusesUnrouted reports whether it is too late to create census.UnroutedGroup, because the topic is gone or
// has another group.
func (gs *Set) RefusesUnrouted(topic string) bool {
	t := gs.Topics.ByName[topic]
	return gs.Store.Level >= feature.Level7 && (t == nil || len(Of(t).ByName) > 0 && Of(t).ByName[census.UnroutedGroup] == nil)
}
