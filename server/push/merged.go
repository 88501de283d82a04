package push

import (
	"cmp"
	"context"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// Below feature level 4 a group has one set of settings, and the subscriptions' values are merged into it. A setting is assumed to come
// from a subscription if it has the requested value, so removing a subscription cannot restore the group's own value.

func (c groupChange) merge(ctx context.Context, b Backend) error {
	g, err := groupOf(ctx, b, c.groupKey)
	if err != nil {
		return err
	}
	return c.mergeInto(ctx, b, g)
}

// mergeInto writes the subscriptions' settings into the group's own, below feature level 4. g is nil if the group does not exist.
func (c groupChange) mergeInto(ctx context.Context, b Backend, g *proto.GroupInfo) error {
	var have proto.GroupSettings
	if g != nil {
		have = g.Settings
	} else if c.after == nil {
		return nil
	}
	want, none := have, new(proto.GroupSettings)
	before, after := cmp.Or(c.before.override(), none), cmp.Or(c.after.override(), none)
	for _, s := range settings.Subscriptions() {
		if v := s.Get(after); !v.IsZero() || s.Get(&want).Equal(s.Get(before)) {
			s.Set(&want, v)
		}
	}
	if want.InitialDelay != have.InitialDelay {
		want.NotBefore = 0
	}
	if g == nil || c.restartDelay && c.after != nil && !c.after.shared() {
		want.StartDelay = want.InitialDelay
	}
	if c.after != nil && c.after.rest {
		want.ExcludeDeployments = after.ExcludeDeployments
	} else {
		want.ExcludeDeployments = slices.DeleteFunc(slices.Clone(have.ExcludeDeployments), func(d string) bool { return slices.Contains(before.ExcludeDeployments, d) })
	}
	only := want.Changes(&have)
	switch {
	case g == nil || want.StartDelay > 0 || want.NotBefore != have.NotBefore:
		only = 0 // an empty field mask writes all settings; the mask has no bit for NotBefore
	case only == 0:
		return nil
	}
	_, err := apply(ctx, b, &proto.GroupSet{Topic: c.topic, Group: c.group, Create: c.after != nil, Settings: &want, Only: only})
	return err
}

// ensureMerged merges the subscriptions' settings into the group's own, for a push worker whose copy of them may be outdated. If that copy
// and the group disagree on the excluded deployments, it rereads the stored subscriptions and writes their settings instead, until the
// subscriptions are unchanged across a write.
func (c groupChange) ensureMerged(ctx context.Context, b Backend) error {
	g, err := groupOf(ctx, b, c.groupKey)
	if err != nil {
		return err
	}
	if g == nil || !c.after.rest || slices.Equal(g.Settings.ExcludeDeployments, c.after.excluded()) {
		return c.mergeInto(ctx, b, g)
	}
	for written := false; ; written = true {
		subs, err := new(catalogCache).list(ctx, b)
		if err != nil {
			return err
		}
		stored := planFor(subs, []string{c.topic}).settings[c.groupKey]
		if written && (stored == nil) == (c.after == nil) && (stored == nil || stored.equal(c.after)) {
			return nil
		}
		c.before, c.after = c.after, stored
		if err := c.merge(ctx, b); err != nil {
			return err
		}
	}
}
