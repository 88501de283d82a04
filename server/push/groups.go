package push

import (
	"context"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/settings"
)

// A groupChange updates the settings that subscriptions request for one group. The engine stores them as an override, separate from the
// group's own settings. merged.go has the fallback below feature level 4.
type groupChange struct {
	groupKey
	// before and after are nil for a group without subscriptions.
	before, after *groupSettings
	// revision is a log index that was already applied when the subscriptions behind this change were read. The engine ignores a change
	// with a lower revision than the group's last change, so writers need no coordination.
	revision uint64
	// restartDelay is set to hold back the group's deliveries for the subscription's initial delay again, unless other subscriptions share
	// the group.
	restartDelay bool
}

func hasOverrides(b Backend) bool { return b.Status().Level >= feature.Level4 }

// apply makes the change, unless the topic is in other cells. An override would create the topic here.
func (c groupChange) apply(ctx context.Context, b Backend) error {
	if !cellsOf(b).Holds(c.topic) {
		return nil
	}
	if !hasOverrides(b) {
		return c.merge(ctx, b)
	}
	override := &engine.GroupOverride{Topic: c.topic, Group: c.group, Revision: c.revision, Settings: c.wanted(b), Merged: c.before.override()}
	if c.after != nil && c.restartDelay && !c.after.shared() {
		override.Settings.StartDelay = override.Settings.InitialDelay
	}
	if _, err := apply(ctx, b, override); !missing(err) {
		return err
	}
	return nil
}

// wanted returns the group's new override, in the form of the cluster's feature level.
func (c groupChange) wanted(b Backend) *engine.GroupSettings {
	s := c.after.override()
	if level := b.Status().Level; s != nil && level >= feature.Level5 {
		s.Extra = c.after.listed
		*s = settings.WithRetiring(*s, c.after.retiring && level >= feature.Level6)
	}
	return s
}

// missing reports whether err says that a topic or a group does not exist.
func missing(err error) bool {
	code := errs.CodeOf(err)
	return code == errs.TopicNotFound || code == errs.GroupNotFound
}

// override converts the settings that a group's subscriptions request to the engine's type. It returns nil if g is nil.
func (g *groupSettings) override() *engine.GroupSettings {
	if g == nil {
		return nil
	}
	s := g.asked
	s.ExcludeDeployments = g.excluded()
	return &s
}

// ensure stores the subscriptions' override of the group's settings, but skips the log entry if the group already has that override.
func (c groupChange) ensure(ctx context.Context, b Backend) error {
	g, err := groupOf(ctx, b, c.groupKey)
	if err != nil {
		return err
	}
	if g != nil && g.Layers != nil {
		want, have := c.wanted(b), &g.Layers.Override
		if want.Extra == have.Extra && len(settings.Groups.Changed(want, have)) == 0 {
			return nil
		}
	}
	return c.apply(ctx, b)
}

// groupOf returns a group, nil if there is none.
func groupOf(ctx context.Context, b Backend, key groupKey) (*engine.GroupInfo, error) {
	a, err := b.Query(ctx, engine.Query{Kind: engine.QueryGroup, Topic: key.topic, Group: key.group, Max: 1})
	if len(a.Groups) > 0 {
		return &a.Groups[0], nil
	}
	if missing(err) {
		err = nil
	}
	return nil, err
}

// removeOrphans removes the subscription-requested settings from groups that have no subscription in the plan p, which must cover all
// subscriptions. An interrupted subscription change can leave such settings behind.
func removeOrphans(ctx context.Context, b Backend, p *plan) error {
	keys, err := listOverridden(ctx, b, "")
	if err != nil {
		return err
	}
	var orphans []groupChange
	for _, key := range keys {
		if p.settings[key] == nil {
			orphans = append(orphans, groupChange{groupKey: key, revision: p.revision})
		}
	}
	return applyAll(ctx, b, orphans)
}

// listOverridden returns this cell's groups that have an override. With settings.Unpinned it returns
// those that have had no consumer since theirs was removed.
func listOverridden(ctx context.Context, b Backend, deployment string) (keys []groupKey, _ error) {
	for q, more := (engine.Query{Kind: engine.QueryOverriddenGroups, Deployment: deployment, Max: pageMax}), hasOverrides(b); more; {
		a, err := b.Query(ctx, q)
		if err != nil {
			return nil, err
		}
		for i := range a.Groups {
			keys = append(keys, groupKey{a.Groups[i].Topic, a.Groups[i].Name})
		}
		q.From, more = a.Next, a.More
	}
	return keys, nil
}

func applyAll(ctx context.Context, b Backend, changes []groupChange) error {
	return concurrently(ctx, changes, func(ctx context.Context, c groupChange) error { return c.apply(ctx, b) })
}

// concurrently runs a function on many items in parallel, because a subscription's pattern may match thousands of topics.
func concurrently[T any](ctx context.Context, items []T, do func(context.Context, T) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(128)
	for _, item := range items {
		g.Go(func() error { return do(ctx, item) })
	}
	return g.Wait()
}
