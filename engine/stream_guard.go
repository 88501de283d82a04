package engine

import (
	"slices"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/feature"
)

// guardHolds evaluates the guard as of the engine's stamp.
func guardHolds(sh *shardState, g *proto.StreamGuard) bool {
	changed := func(v proto.GroupVersion) bool {
		t := sh.Topics.ByInc[v.Topic]
		return t == nil || groupsOf(t).byInc[v.Group] == nil || groupsOf(t).byInc[v.Group].version != v.Version || sh.Groups.crowd.full != g.Crowded
	}
	ended := func(id uint64) bool { return sh.Uploads.uploads[id] == nil }
	return (g.Until == 0 || sh.Stamp.Cluster < g.Until) && !slices.ContainsFunc(g.Groups, changed) && !slices.ContainsFunc(g.Uploads, ended)
}

// raiseVersion must be called before every command that may change a group.
func (g *group) raiseVersion() {
	if *g.level >= feature.Level4 && g.fork == nil {
		g.version++
		g.dirty = true
	}
}
