package push

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/server/internal/application"
	"tercet.dev/tercet/server/wire"
)

// A followSearch says when the topics were searched for messages that follow, and for which records.
type followSearch struct {
	term, revisions uint64
	at              int64
}

// adoptFollowed adds wire.FollowDeployment to the applications whose pinned routes have such messages waiting, so that the retirer hands
// them over. An application that never meets one keeps its record and its subscriptions. It returns the current catalog, or c.
func (r *retirer) adoptFollowed(ctx context.Context, c *catalog, term uint64) (*catalog, error) {
	next := followSearch{term: term}
	var lacking []*application.Record
	for _, app := range c.records {
		has := cmp.Or(app.Deployment(wire.FollowDeployment), new(application.Deployment))
		if !maps.Equal(has.Routes, app.FollowedRoutes()) {
			lacking, next.revisions = append(lacking, app), next.revisions+app.Revision
		}
	}
	if len(lacking) == 0 {
		return c, nil
	}
	page, err := r.d.inventory(ctx, false, wire.FollowDeployment)
	if page == nil {
		return c, err
	}
	next.at = page.Now
	last := r.followed
	if last.term == term && last.revisions == next.revisions && page.Now-page.Usages[0].Idle < last.at-askTimeout.Milliseconds() {
		return c, err
	}
	page, err = r.d.inventory(ctx, true, wire.FollowDeployment)
	if page == nil {
		return c, err
	}
	changed := false
	for _, app := range lacking {
		current := application.Deployment{Routes: app.FollowedRoutes()}
		if slices.ContainsFunc(page.Usages[0].Groups, func(g inventory.Group) bool { return current.Takes(g.Topic, g.Name) }) {
			changed = true
			err = cmp.Or(err, r.d.editRecord(ctx, app.Name, func(_ *catalog, stored *application.Record) error {
				stored.Follow(page.Now)
				return nil
			}))
		}
	}
	if err == nil {
		r.followed = next
	}
	if !changed {
		return c, err
	}
	fresh, loadErr := load(ctx, r.d.backend)
	if loadErr != nil {
		return c, loadErr
	}
	return fresh, err
}

// keepFollowing takes the place of examine for the messages that follow, while the application has a route for them. It retires
// nothing, so the cells that are up suffice.
func (r *retirer) keepFollowing(ctx context.Context, c *catalog, m member, w *watch, now, idle int64) error {
	w.changedAt = now
	if gone := m.withoutRoute(); len(gone) > 0 {
		return r.d.deleteRetiring(ctx, gone)
	}
	routes := c.successors(m)
	lacking := slices.ContainsFunc(routes, func(route *Subscription) bool {
		return !slices.ContainsFunc(m.subs, func(s *Subscription) bool { return s.route() == route.route() })
	})
	successors, news := w.news(routes, now-idle)
	if !lacking || !news && now-w.searchedAt < searchEvery {
		return r.d.follow(ctx, c, m, nil)
	}
	page, err := r.d.inventory(ctx, true, m.ID)
	if page == nil {
		return err
	}
	err = cmp.Or(r.d.follow(ctx, c, m, withOwed(nil, &page.Usages[0], m)), err)
	if err == nil {
		w.searchedAt, w.successors = now, successors
	}
	return err
}

// moveFollowing points an application's subscriptions for messages that follow at its current deployment.
func (d *Dispatcher) moveFollowing(ctx context.Context, name string) error {
	c, err := d.catalog.load(ctx, d.backend)
	if err != nil {
		return err
	}
	for _, m := range c.membersWith(wire.FollowDeployment) {
		if m.app.Name == name {
			return d.follow(ctx, c, m, nil)
		}
	}
	return nil
}

// withoutRoute returns the subscriptions for messages that follow whose route the current deployment lacks. They would keep the code
// that they push to from ever retiring.
func (m member) withoutRoute() []*Subscription {
	return slices.DeleteFunc(slices.Clone(m.subs), func(s *Subscription) bool { return !s.Retiring || !m.Dropped(s.route()) })
}
