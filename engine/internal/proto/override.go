package proto

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/settings"
)

// CmdGroupOverride is the command kind of GroupOverride, which sets the group settings that push subscriptions impose.
const CmdGroupOverride Kind = 41

// QueryOverriddenGroups lists the groups of all topics that have settings imposed by push subscriptions, from Query.From on. Only their
// Topic and Name are set.
const QueryOverriddenGroups QueryKind = 32

// GroupOverride replaces a group's override: the settings that its push subscriptions ask for. They are kept apart from the group's own,
// which GroupSet changes. A nonzero setting of the override takes precedence, and exclusions add up. It needs feature level 4.
type GroupOverride struct {
	Topic, Group string
	// Revision orders concurrent updates of the override: a command with a lower revision than the group's is ignored.
	Revision uint64
	// Settings is the override; nil removes it. With Settings a missing group is created at the beginning of its topic. The start of
	// deliveries is delayed by InitialDelay for a group without an override, and by StartDelay otherwise. Paused, Visibility and Deployment are ignored.
	Settings *GroupSettings
	// Merged holds the settings that push subscriptions imposed before this command. Below feature level 4 those were written into the
	// group's own settings, so the group's first GroupOverride resets each own setting that has the same value as in Merged.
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

func decodeGroupOverride(r *Reader) Command {
	return &GroupOverride{Topic: r.Text(), Group: r.Text(), Revision: r.Uvarint(), Settings: r.optionalSettings(), Merged: r.optionalSettings()}
}

func appendOptionalSettings(b []byte, s *GroupSettings) []byte {
	if b = codec.AppendBool(b, s != nil); s == nil {
		return b
	}
	return settings.AppendGroup(b, s)
}

func (r *Reader) optionalSettings() *GroupSettings {
	if !r.Bool() {
		return nil
	}
	s := r.GroupSettings()
	return &s
}

// SettingsLayers holds the two sources of a group's effective settings: its own, and the override from its push subscriptions.
type SettingsLayers struct{ Own, Override GroupSettings }

// OwnSettings returns the settings configured on the group itself, without the override from its push subscriptions.
func (g *GroupInfo) OwnSettings() GroupSettings {
	if g.Layers != nil {
		return g.Layers.Own
	}
	return g.Settings
}

// EffectiveSettings returns the group's own settings with the nonzero values of its push subscriptions' override applied. Excluded
// deployments add up, and the later NotBefore wins.
func EffectiveSettings(l *SettingsLayers) *GroupSettings {
	s, o := l.Own, &l.Override
	settings.Subscriptions().Nonzero(o).Copy(&s, o)
	s.NotBefore = max(o.NotBefore, s.NotBefore)
	s.ExcludeDeployments = slices.Concat(s.ExcludeDeployments, o.ExcludeDeployments)
	return ResolveSettings(&s, 0)
}

// CloneLayers returns a deep copy of l, which may be nil.
func CloneLayers(l *SettingsLayers) *SettingsLayers {
	if l == nil {
		return nil
	}
	return &SettingsLayers{*ResolveSettings(&l.Own, 0), *ResolveSettings(&l.Override, 0)}
}

// AppendLayers appends the encoding of a group's own settings and their override. l may be nil.
func AppendLayers(b []byte, l *SettingsLayers) []byte {
	if b = codec.AppendBool(b, l != nil); l == nil {
		return b
	}
	return settings.AppendGroup(settings.AppendGroup(b, &l.Own), &l.Override)
}

// SettingsLayers decodes a group's own settings and their override, as written by AppendLayers.
func (r *Reader) SettingsLayers() *SettingsLayers {
	if !r.Bool() {
		return nil
	}
	return &SettingsLayers{r.GroupSettings(), r.GroupSettings()}
}

// Unmerge splits a group's settings s into its own and those that push subscriptions imposed (merged). Below feature level 4 both were
// stored as one.
func Unmerge(s GroupSettings, merged *GroupSettings) SettingsLayers {
	l := SettingsLayers{Own: s}
	settings.Groups.Selected(^s.Changes(merged)&^OnlyDeployment, "").Copy(&l.Own, new(GroupSettings))
	l.Own.ExcludeDeployments = slices.DeleteFunc(slices.Clone(s.ExcludeDeployments), func(d string) bool { return slices.Contains(merged.ExcludeDeployments, d) })
	if l.Own.InitialDelay != s.InitialDelay {
		l.Override.InitialDelay, l.Override.NotBefore, l.Own.NotBefore = s.InitialDelay, s.NotBefore, 0
	}
	return l
}
