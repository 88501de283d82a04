package engine

import (
	"cmp"
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/settings"
)

// CmdGroupOverride is the kind of GroupOverride.
const CmdGroupOverride Kind = 41

// QueryOverriddenGroups lists the groups of all topics that have an override, from Query.From on. Only their Topic and Name are set.
const QueryOverriddenGroups QueryKind = 32

// GroupOverride replaces a group's override: the settings that its push subscriptions ask for. They are kept apart from the group's own,
// which GroupSet changes. A nonzero setting of the override takes precedence, and exclusions add up. It needs feature level 4.
type GroupOverride struct {
	Topic, Group string
	// Revision orders concurrent writers: a command with a lower revision than the group's is ignored.
	Revision uint64
	// Settings is the override; nil removes it. With Settings a missing group is created at the beginning of its topic. The start of
	// deliveries is delayed by InitialDelay for a group without an override, and by StartDelay otherwise. Paused, Visibility and Deployment are ignored.
	Settings *GroupSettings
	// Merged is the subscriptions' previous request. Below level 4 it was written into the group's own settings, so the group's first
	// GroupOverride resets the own settings that equal it.
	Merged *GroupSettings
}

// Kind implements Command.
func (c *GroupOverride) Kind() Kind { return CmdGroupOverride }

// AppendTo implements Command.
func (c *GroupOverride) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdGroupOverride), commandVersion)
	b = binary.AppendUvarint(codec.AppendBytes(codec.AppendBytes(b, c.Topic), c.Group), c.Revision)
	return appendOptionalSettings(appendOptionalSettings(b, c.Settings), c.Merged)
}

func decodeGroupOverride(r *reader) Command {
	return &GroupOverride{Topic: r.Text(), Group: r.Text(), Revision: r.Uvarint(), Settings: r.optionalSettings(), Merged: r.optionalSettings()}
}

func appendOptionalSettings(b []byte, s *GroupSettings) []byte {
	if b = codec.AppendBool(b, s != nil); s == nil {
		return b
	}
	return settings.AppendGroup(b, s)
}

func (r *reader) optionalSettings() *GroupSettings {
	if !r.Bool() {
		return nil
	}
	s := r.groupSettings()
	return &s
}

// SettingsLayers are the two sources of the effective settings of a group that has an override.
type SettingsLayers struct{ Own, Override GroupSettings }

// OwnSettings returns the settings that GroupSet changes.
func (g *GroupInfo) OwnSettings() GroupSettings {
	if g.Layers != nil {
		return g.Layers.Own
	}
	return g.Settings
}

func effectiveSettings(l *SettingsLayers) *GroupSettings {
	s, o := l.Own, &l.Override
	settings.Subscriptions().Nonzero(o).Copy(&s, o)
	s.NotBefore = max(o.NotBefore, s.NotBefore)
	s.ExcludeDeployments = slices.Concat(s.ExcludeDeployments, o.ExcludeDeployments)
	return resolveSettings(&s, 0)
}

func cloneLayers(l *SettingsLayers) *SettingsLayers {
	if l == nil {
		return nil
	}
	return &SettingsLayers{*resolveSettings(&l.Own, 0), *resolveSettings(&l.Override, 0)}
}

func appendLayers(b []byte, l *SettingsLayers) []byte {
	if b = codec.AppendBool(b, l != nil); l == nil {
		return b
	}
	return settings.AppendGroup(settings.AppendGroup(b, &l.Own), &l.Override)
}

func (r *reader) settingsLayers() *SettingsLayers {
	if !r.Bool() {
		return nil
	}
	return &SettingsLayers{r.groupSettings(), r.groupSettings()}
}

// unmerge separates a group's own settings from an override that was merged into them below level 4.
func unmerge(s GroupSettings, merged *GroupSettings) SettingsLayers {
	l := SettingsLayers{Own: s}
	settings.Groups.Selected(^s.Changes(merged)&^OnlyDeployment, "").Copy(&l.Own, new(GroupSettings))
	l.Own.ExcludeDeployments = slices.DeleteFunc(slices.Clone(s.ExcludeDeployments), func(d string) bool { return slices.Contains(merged.ExcludeDeployments, d) })
	if l.Own.InitialDelay != s.InitialDelay {
		l.Override.InitialDelay, l.Override.NotBefore, l.Own.NotBefore = s.InitialDelay, s.NotBefore, 0
	}
	return l
}

// overrideState is a group's replicated state for GroupOverride.
type overrideState struct {
	// layers is nil while the group has no override: its effective settings are then its own.
	layers   *SettingsLayers
	revision uint64
	// merged is set for a group created below level 4, until its first GroupOverride.
	merged bool
}

func (o *overrideState) append(b []byte) []byte {
	return appendLayers(binary.AppendUvarint(codec.AppendBool(b, o.merged), o.revision), o.layers)
}

func parseOverride(r *reader) overrideState {
	return overrideState{merged: r.Bool(), revision: r.Uvarint(), layers: r.settingsLayers()}
}

func (g *group) ownSettings() GroupSettings {
	if l := g.override.layers; l != nil {
		return l.Own
	}
	return g.settings
}

func applyGroupOverride(sh *shardState, c *GroupOverride, res *Result) error {
	if sh.level < feature.Level4 || c.Settings != nil && !validGroupSettings(sh.level, c.Settings, "") {
		res.Code = errs.BadRequest
		return nil
	}
	g, created, code := sh.groupToSet(c.Topic, c.Group, c.Settings != nil)
	if res.Code = code; code != errs.OK || c.Revision < g.override.revision {
		return nil
	}
	sh.Groups.fold(g)
	old := SettingsLayers{Own: g.settings}
	if g.override.layers != nil {
		old = *g.override.layers
	} else if g.override.merged && c.Merged != nil {
		old = unmerge(g.settings, c.Merged)
	}
	var override *GroupSettings
	if s := c.Settings; s != nil {
		if s.NotBefore = 0; created || g.override.layers == nil && !g.override.merged {
			s.StartDelay = s.InitialDelay
		} else if s.InitialDelay == old.Override.InitialDelay {
			s.NotBefore = old.Override.NotBefore
		}
		override = resolveSettings(s, sh.stamp.Cluster)
	}
	var err error
	if res.Code, err = sh.Groups.configure(g, &old.Own, override); res.Code == errs.OK && err == nil {
		g.override.revision, g.override.merged = c.Revision, false
	}
	reconsider(sh.Groups, g)
	return err
}

func overriddenGroups(groups []*group, from uint64, limit int) (a Answer) {
	groups = slices.DeleteFunc(slices.Clone(groups), func(g *group) bool { return g == nil || g.override.layers == nil || g.inc < from })
	slices.SortFunc(groups, func(a, b *group) int { return cmp.Compare(a.inc, b.inc) })
	if a.More = len(groups) > limit; a.More {
		groups, a.Next = groups[:limit], groups[limit].inc
	}
	for _, g := range groups {
		a.Groups = append(a.Groups, GroupInfo{Topic: g.topic.name, Name: g.name})
	}
	return a
}
