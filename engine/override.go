package engine

import (
	"cmp"
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

// overrideState is a group's replicated state for GroupOverride.
type overrideState struct {
	// layers is nil while the group has no override: its effective settings are then its own.
	layers   *proto.SettingsLayers
	revision uint64
	// merged is set for a group created below level 4, until its first GroupOverride.
	merged bool
}

func (o *overrideState) append(b []byte) []byte {
	return proto.AppendLayers(binary.AppendUvarint(codec.AppendBool(b, o.merged), o.revision), o.layers)
}

func parseOverride(r *proto.Reader) overrideState {
	return overrideState{merged: r.Bool(), revision: r.Uvarint(), layers: r.SettingsLayers()}
}

func (g *group) ownSettings() proto.GroupSettings {
	if l := g.override.layers; l != nil {
		return l.Own
	}
	return g.settings
}

func applyGroupOverride(sh *shardState, c *proto.GroupOverride, res *proto.Result) error {
	if sh.Level < feature.Level4 || c.Settings != nil && !validGroupSettings(sh.Level, c.Settings, "") {
		res.Code = errs.BadRequest
		return nil
	}
	g, created, code := sh.groupToSet(c.Topic, c.Group, c.Settings != nil)
	if res.Code = code; code != errs.OK || c.Revision < g.override.revision {
		return nil
	}
	sh.Groups.fold(g)
	old := proto.SettingsLayers{Own: g.settings}
	if g.override.layers != nil {
		old = *g.override.layers
	} else if g.override.merged && c.Merged != nil {
		old = proto.Unmerge(g.settings, c.Merged)
	}
	var override *proto.GroupSettings
	if s := c.Settings; s != nil {
		if s.NotBefore = 0; created || g.override.layers == nil && !g.override.merged {
			s.StartDelay = s.InitialDelay
		} else if s.InitialDelay == old.Override.InitialDelay {
			s.NotBefore = old.Override.NotBefore
		}
		override = proto.ResolveSettings(s, sh.Stamp.Cluster)
	}
	var err error
	if res.Code, err = sh.Groups.configure(g, &old.Own, override); res.Code == errs.OK && err == nil {
		g.override.revision, g.override.merged = c.Revision, false
	}
	reconsider(sh.Groups, g)
	return err
}

func overriddenGroups(groups []*group, from uint64, limit int) (a proto.Answer) {
	groups = slices.DeleteFunc(slices.Clone(groups), func(g *group) bool { return g == nil || g.override.layers == nil || g.inc < from })
	slices.SortFunc(groups, func(a, b *group) int { return cmp.Compare(a.inc, b.inc) })
	if a.More = len(groups) > limit; a.More {
		groups, a.Next = groups[:limit], groups[limit].inc
	}
	for _, g := range groups {
		a.Groups = append(a.Groups, proto.GroupInfo{Topic: g.topic.Name, Name: g.name})
	}
	return a
}
