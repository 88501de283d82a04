package push

import (
	"cmp"
	"context"

	"golang.org/x/sync/errgroup"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
)

// A groupChange updates the settings that subscriptions request for one group. The engine stores them as an override, separate from the
// group's own settings.
type groupChange struct {
	groupKey
	// before and after are nil for a group with neither subscriptions nor a roster. Releases up to 0.2.0 wrote before into
	// the group's own settings, and the group's first override takes it out again.
	before, after *groupSettings
	// revision is a log index that was already applied when the subscriptions behind this change were read. The engine ignores a change
	// with a lower revision than the group's last change, so writers need no coordination.
	revision uint64
	// restartDelay is set to hold back the group's deliveries for the subscription's initial delay again, unless other subscriptions share
	// the group.
	restartDelay bool
}

// apply makes the change, unless the topic is in other cells. An override would create the topic here.
func (c groupChange) apply(ctx context.Context, d *Dispatcher) error {
	if !d.cells.Holds(c.topic) {
		return nil
	}
	override := &proto.GroupOverride{Topic: c.topic, Group: c.group, Revision: c.revision, Settings: c.wanted(), Merged: c.before.override()}
	if override.Settings != nil && c.restartDelay && !c.after.shared() {
		override.Settings.StartDelay = override.Settings.InitialDelay
	}
	if _, err := apply(ctx, d.backend, override); !missing(err) {
		return err
	}
	return nil
}

// wanted returns the group's new override, or nil for none.
func (c groupChange) wanted() *proto.GroupSettings {
	s := c.after.override()
	if s != nil {
		s.Extra = c.after.listed
		*s = settings.WithRoster(settings.WithRetiring(*s, c.after.retiring), c.after.roster)
	}
	return s
}

// missing reports whether err says that a topic or a group does not exist.
func missing(err error) bool {
	code := errs.CodeOf(err)
	return code == errs.TopicNotFound || code == errs.GroupNotFound
}

// override converts the settings that a group's subscriptions request to the engine's type. It returns nil if g is nil.
func (g *groupSettings) override() *proto.GroupSettings {
	if g == nil {
		return nil
	}
	s := g.asked
	s.ExcludeDeployments = g.excluded()
	return &s
}

// ensure stores the subscriptions' override of the group's settings, but skips the log entry if the group already has that override.
func (c groupChange) ensure(ctx context.Context, d *Dispatcher) error {
	g, err := groupOf(ctx, d.backend, c.groupKey)
	if err != nil {
		return err
	}
	if g != nil && g.Layers != nil {
		want, have := c.wanted(), &g.Layers.Override
		if want.Extra == have.Extra && len(settings.Groups.Changed(want, have)) == 0 {
			return nil
		}
	}
	return c.apply(ctx, d)
}

// groupOf returns a group, nil if there is none.
func groupOf(ctx context.Context, b Backend, key groupKey) (*proto.GroupInfo, error) {
	g, err := query.Read(ctx, b, query.Group{Topic: key.topic, Group: key.group})
	if err == nil {
		return &g, nil
	}
	if missing(err) {
		err = nil
	}
	return nil, err
}

// syncOverrides updates the groups' rosters, and removes the settings of subscriptions that are gone, which
// an interrupted change can leave behind. The plan must cover all subscriptions.
func (d *Dispatcher) syncOverrides(ctx context.Context, p *plan) error {
	groups, err := listGroups[query.OverriddenGroups](ctx, d.backend)
	if err != nil {
		return err
	}
	var changes []groupChange
	for i := range groups {
		key, have := groupKey{groups[i].Topic, groups[i].Name}, &cmp.Or(groups[i].Layers, new(proto.SettingsLayers)).Override
		want := p.of(key)
		if want == nil || (p.settings[key] == nil) != settings.OnlyRoster(have) || !want.roster.Equal(settings.RosterOf(have)) {
			changes = append(changes, groupChange{groupKey: key, after: want, revision: p.revision})
		}
	}
	return d.applyAll(ctx, changes)
}

// listGroups returns all pages of a query for this cell's groups that have or had an override.
func listGroups[R interface {
	query.OverriddenGroups | query.AbandonedGroups
	query.Request[query.GroupScan]
}](ctx context.Context, b Backend) (groups []proto.GroupInfo, _ error) {
	for q, more := (query.OverriddenGroups{Max: pageMax}), true; more; more = q.From != 0 {
		page, err := query.Read(ctx, b, R(q))
		if err != nil {
			return nil, err
		}
		groups, q.From = append(groups, page.Groups...), page.Next
	}
	return groups, nil
}

func (d *Dispatcher) applyAll(ctx context.Context, changes []groupChange) error {
	return concurrently(ctx, changes, func(ctx context.Context, c groupChange) error { return c.apply(ctx, d) })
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
