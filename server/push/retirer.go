package push

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"tercet.dev/tercet/server/internal/application"
	"tercet.dev/tercet/server/wire"
)

// These periods are in milliseconds of cluster time.
const (
	// quietPeriod is how long a pruned deployment must neither publish nor have work before it retires.
	quietPeriod = 15 * 60_000
	// rememberedFor is how long a retired deployment is known at least, for late publishes and drains.
	rememberedFor = 24 * 3600_000
	// searchEvery is how often the topics are searched for a retired deployment that publishes nothing.
	searchEvery = 3600_000
	// stopMin and stopMax bound the virtual clock's steps while a pruned deployment has work.
	stopMin, stopMax = 60_000, 6 * 3600_000
)

// A retirer retires, hands over and forgets the pruned deployments of applications. It runs on the first
// cell's leader. A new leader starts the quiet periods again.
type retirer struct {
	d *Dispatcher
	// needed is set while some record has work for it.
	needed atomic.Bool

	mu      sync.Mutex
	term    uint64
	watches map[pruning]*watch
	// followed is the last search for followed messages that an application has yet to take.
	followed followSearch
}

// A pruning tells a deployment from the same one before a rollback.
type pruning struct {
	application, deployment string
	at                      int64
}

// A watch is what the last search found of a pruned deployment.
type watch struct {
	searchedAt int64
	// successors identifies the subscriptions that took over its routes.
	successors uint64
	left       wire.DeploymentDrain
	pushes     uint64
	// changedAt is when left or pushes were first seen as they are.
	changedAt int64
}

// news identifies a deployment's successors, and reports whether they have changed or it has published since the last search.
func (w *watch) news(subs []*Subscription, publishedAt int64) (successors uint64, _ bool) {
	for _, s := range subs {
		successors += s.Revision
	}
	return successors, successors > 0 && (successors != w.successors || publishedAt >= w.searchedAt-askTimeout.Milliseconds())
}

func needsRetirer(r *application.Record) bool {
	return r.PartialUntil > 0 || slices.ContainsFunc(r.Deployments, func(d *application.Deployment) bool { return d.ID != "" })
}

// pass examines the pruned deployments. It returns how soon the virtual clock should stop for them, or 0.
func (r *retirer) pass(ctx context.Context) (next time.Duration, _ error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	term, leads := r.d.backend.Leading()
	if !leads || !r.d.cells.IsRoot() || !r.needed.Load() {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	c, err := load(ctx, r.d.backend)
	if err != nil {
		return 0, err
	}
	c, followErr := r.adoptFollowed(ctx, c, term)
	pruned := slices.DeleteFunc(c.members(), func(m member) bool { return m.state() == wire.DeploymentActive })
	page, missed := r.d.inventory(ctx, false, idsOf(pruned)...)
	if page == nil {
		return 0, missed
	}
	watches := map[pruning]*watch{}
	for i, m := range pruned {
		key := pruning{m.app.Name, m.ID, m.PrunedAt}
		watches[key] = r.watches[key]
		if watches[key] == nil || term != r.term {
			watches[key] = &watch{searchedAt: -searchEvery, changedAt: page.Now}
		}
		if m.Follows() && len(c.successors(m)) > 0 {
			err = cmp.Or(err, r.keepFollowing(ctx, c, m, watches[key], page.Now, page.Usages[i].Idle))
			continue
		}
		if missed != nil { // nothing retires on a partial inventory
			continue
		}
		wait, failed := r.examine(ctx, c, m, watches[key], page.Now, page.Usages[i].Idle)
		err = cmp.Or(err, failed)
		if wait > 0 && (next == 0 || wait < next.Milliseconds()) {
			next = time.Duration(wait) * time.Millisecond
		}
	}
	r.term, r.watches = term, watches
	for _, app := range c.records {
		if app.PartialUntil > 0 && app.PartialUntil <= page.Now {
			err = cmp.Or(err, r.d.editRecord(ctx, app.Name, func(_ *catalog, stored *application.Record) error {
				stored.PartialUntil = 0
				return nil
			}))
		}
	}
	return next, cmp.Or(err, missed, followErr)
}

// examine takes the next step for one pruned deployment, which has published nothing for idle milliseconds.
func (r *retirer) examine(ctx context.Context, c *catalog, m member, w *watch, now, idle int64) (wait int64, _ error) {
	if gone := m.withoutRoute(); len(gone) > 0 {
		return stopMin, r.d.deleteRetiring(ctx, gone)
	}
	successors, news := w.news(c.successors(m), now-idle)
	if len(m.subs) == 0 && m.RetiredAt > 0 && !news && now-w.searchedAt < searchEvery {
		return 0, nil
	}
	left, usage, err := r.d.workOf(ctx, c, m)
	if err == nil {
		// A group without work would get a subscription again after each retirement.
		working := slices.DeleteFunc(slices.Clone(left.Groups), func(g wire.DrainGroup) bool { return !g.HasWork() })
		err = r.d.follow(ctx, c, m, working)
	}
	if err != nil {
		return 0, err
	}
	pushes := r.d.pushesBegun(ctx, m.subs)
	if pushes != w.pushes || left.Drained != w.left.Drained || !slices.Equal(left.AllGroups(), w.left.AllGroups()) {
		w.changedAt = now
	}
	w.searchedAt, w.successors, w.left, w.pushes = now, successors, left, pushes
	quiet := now - w.changedAt
	if !m.shared {
		quiet = min(quiet, usage.Idle)
	}
	switch {
	case len(m.subs) == 0 && m.RetiredAt > 0 && news && !left.Drained: // follow may have subscribed it again
		return stopMin, nil
	case len(m.subs) == 0 && m.RetiredAt > 0:
		if left.Drained && len(left.Groups) == 0 && !usage.Stored && now-m.RetiredAt >= rememberedFor && usage.Idle >= quietPeriod {
			err = r.d.editMember(ctx, m, func(app *application.Record, _ *application.Deployment) { app.Forget(m.ID) })
		}
		return 0, err
	case len(m.subs) == 0: // they were deleted by hand
	case !left.Drained:
		return min(max(quiet, stopMin), stopMax), nil
	case quiet < quietPeriod:
		return quietPeriod - quiet, nil
	}
	if err := r.d.deleteRetiring(ctx, m.subs); err != nil {
		return 0, err
	}
	return 0, r.d.editMember(ctx, m, func(_ *application.Record, stored *application.Deployment) { stored.RetiredAt = max(now, 1) })
}

// editMember changes a pruned deployment, unless a rollback has applied it since.
func (d *Dispatcher) editMember(ctx context.Context, m member, edit func(*application.Record, *application.Deployment)) error {
	return d.editRecord(ctx, m.app.Name, func(_ *catalog, r *application.Record) error {
		if stored := r.Deployment(m.ID); stored != nil && stored.PrunedAt == m.PrunedAt {
			edit(r, stored)
		}
		return nil
	})
}

// retireSubject names the request with which the virtual clock has the leader make its passes.
const retireSubject = "push retire"

func (r *retirer) answer([]byte) ([]byte, error) {
	_ = r.d.unrouted.pass(r.d.life) // the periodic passes log errors
	next, _ := r.pass(r.d.life)
	return json.Marshal(next)
}

// due implements server.Extension.Due.
func (r *retirer) due(ctx context.Context) (next time.Duration, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	answer, err := r.d.backend.AskLeader(ctx, retireSubject, nil)
	ok = err == nil && json.Unmarshal(answer, &next) == nil && next > 0
	return next, ok
}
