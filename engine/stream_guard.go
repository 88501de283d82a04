package engine

import (
	"slices"

	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
)

// guardHolds evaluates the guard as of the engine's stamp.
func guardHolds(sh *shard.Shard, g *proto.StreamGuard) bool {
	changed := func(v proto.GroupVersion) bool {
		t := sh.Topics.ByInc[v.Topic]
		return t == nil || group.Of(t).ByInc[v.Group] == nil || group.Of(t).ByInc[v.Group].Version != v.Version || sh.Groups.Limit.Full != g.Crowded
	}
	ended := func(id uint64) bool { return sh.Uploads.ByID[id] == nil }
	return (g.Until == 0 || sh.Stamp.Cluster < g.Until) && !slices.ContainsFunc(g.Groups, changed) && !slices.ContainsFunc(g.Uploads, ended)
}
