package engine

import (
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

func applyGroupOverride(sh *shard.Shard, c *proto.GroupOverride, res *proto.Result) error {
	if sh.Level < feature.Level4 || c.Settings != nil && !group.ValidGroupSettings(sh.Level, c.Settings, "") {
		res.Code = errs.BadRequest
		return nil
	}
	g, created, code := sh.GroupToSet(c.Topic, c.Group, c.Settings != nil)
	if res.Code = code; code != errs.OK || c.Revision < g.Override.Revision {
		return nil
	}
	sh.Groups.Fold(g)
	old := proto.SettingsLayers{Own: g.Settings}
	if g.Override.Layers != nil {
		old = *g.Override.Layers
	} else if g.Override.Merged && c.Merged != nil {
		old = proto.Unmerge(g.Settings, c.Merged)
	}
	var override *proto.GroupSettings
	if s := c.Settings; s != nil {
		if s.NotBefore = 0; created || g.Override.Layers == nil && !g.Override.Merged {
			s.StartDelay = s.InitialDelay
		} else if s.InitialDelay == old.Override.InitialDelay {
			s.NotBefore = old.Override.NotBefore
		}
		override = proto.ResolveSettings(s, sh.Stamp.Cluster)
	}
	var err error
	if res.Code, err = sh.Groups.Configure(g, &old.Own, override); res.Code == errs.OK && err == nil {
		g.Override.Revision, g.Override.Merged = c.Revision, false
	}
	reconsider(sh.Groups, g)
	return err
}
