package engine

import (
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
)

func (gs *groupState) add(t *topic.Topic, g *group) {
	if t.Attached == nil {
		t.Attached = &topicGroups{groups: make(map[string]*group), byInc: make(map[uint64]*group)}
	}
	groupsOf(t).groups[g.name] = g
	groupsOf(t).byInc[g.inc] = g
	g.pool, g.crowd, g.past, g.level = &gs.slots, &gs.crowd, &gs.past, &gs.Level
	g.pager, g.shift, g.fork = &gs.pager, gs.chunkShift(), gs.Fork
	gs.crowd.held += g.unsettled()
	g.rekey(&proto.GroupSettings{})
	if n := len(gs.freeGroups); n > 0 {
		g.number = gs.freeGroups[n-1]
		gs.freeGroups = gs.freeGroups[:n-1]
		gs.groups[g.number] = g
		return
	}
	g.number = uint64(len(gs.groups))
	gs.groups = append(gs.groups, g)
}
