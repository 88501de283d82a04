package proto

import (
	"slices"

	"tercet.dev/tercet/engine/settings"
)

// CmdGroupOverride is the command kind of GroupOverride, which sets the group settings that push subscriptions impose.
const CmdGroupOverride Kind = 41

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
func (c *GroupOverride) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *GroupOverride) layout(f coder) coder {
	f = f.text(&c.Topic, &c.Group).uvarint(&c.Revision)
	return optional(optional(f, &c.Settings, groupSettings), &c.Merged, groupSettings)
}

// SettingsLayers holds the two sources of a group's effective settings: its own, and the override from its push subscriptions.
type SettingsLayers struct{ Own, Override GroupSettings }

func (l *SettingsLayers) layout(f coder) coder {
	return groupSettings(&l.Override, groupSettings(&l.Own, f))
}

// OwnSettings returns the settings configured on the group itself, without the override from its push subscriptions.
func (g *GroupInfo) OwnSettings() GroupSettings {
	if g.Layers != nil {
		return g.Layers.Own
	}
	return g.Settings
}

// EffectiveSettings returns the group's own settings with the nonzero values of its push subscriptions' override applied. Excluded
// deployments add up, and the later NotBefore wins. If the override lists its subscribers, each is
// resolved before they are combined.
func EffectiveSettings(l *SettingsLayers) *GroupSettings {
	s, o := l.Own, &l.Override
	settings.Subscriptions().Nonzero(o).Copy(&s, o)
	if resolved := settings.Resolve(&l.Own, o); len(resolved) > 0 {
		combined := settings.Combine(resolved)
		combined.MaxConcurrency = s.MaxConcurrency // the group's own limit is shared, not added up
		settings.Subscriptions().Copy(&s, &combined)
	}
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
	return optional(coder{b: b}, &l, (*SettingsLayers).layout).b
}

// SettingsLayers decodes a group's own settings and their override, as written by AppendLayers.
func (r *Reader) SettingsLayers() (l *SettingsLayers) {
	*r = optional(decoder(*r), &l, (*SettingsLayers).layout).reader()
	return l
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
