package push

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/internal/errs"
)

// The leader checks retiring subscriptions every retirePoll, but spends at most 1/retireShare of its
// time on that.
const (
	retirePoll  = time.Second
	retireShare = 50
)

// retire marks a subscription for deletion once its deployment is drained.
func (d *Dispatcher) retire(ctx context.Context, s *Subscription) error {
	if s.Retiring {
		return nil
	}
	next := *s
	next.Retiring, next.ChangedAt = true, d.changeTime(s)
	err := put(ctx, d.backend, &next, s.Revision)
	if code := errs.CodeOf(err); code == errs.Conflict || code == errs.NotFound {
		// Another apply, or a hand-over, may have got there first.
		if stored, failed := find(ctx, d.backend, s.ID); failed == nil && (stored == nil || stored.Retiring) {
			return nil
		}
	}
	return err
}

// deleteRetired deletes the retiring subscriptions that are drained, until ctx ends.
func (d *Dispatcher) deleteRetired(ctx context.Context) {
	for pause := retirePoll; waitUntil(ctx, nil, time.Now().Add(pause)) == nil; {
		begun := time.Now()
		for deployment := range d.retiringDeployments() {
			if err := d.deleteIfDrained(ctx, deployment); err != nil {
				d.log.Debug("cannot check a retiring deployment", "deployment", deployment, "error", err)
			}
		}
		if _, err := d.retirer.pass(ctx); err != nil {
			d.log.Debug("cannot check the pruned deployments", "error", err)
		}
		pause = min(max(retirePoll, retireShare*time.Since(begun)), time.Minute)
	}
}

// retiringDeployments is empty except on the first cell's leader.
func (d *Dispatcher) retiringDeployments() map[string]bool {
	if !d.cells.IsRoot() {
		return nil
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	deployments := map[string]bool{}
	for _, f := range d.runners {
		if f.sub.Retiring {
			deployments[f.sub.Deployment] = true
		}
	}
	return deployments
}

// deleteIfDrained waits for all subscriptions of a deployment, because the handlers of one may publish
// for another. Of the subscriptions without a deployment it waits only for the retiring ones. It leaves
// the pruned deployments of applications to the retirer.
func (d *Dispatcher) deleteIfDrained(ctx context.Context, deployment string) error {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	c, err := load(ctx, d.backend)
	if err != nil {
		return err
	}
	v, err := d.surveyOf(ctx, c.where(func(s *Subscription) bool {
		r := c.record(s.Source)
		return s.Deployment == deployment && (r == nil || r.Deployment(deployment) == nil || r.Deployment(deployment).PrunedAt == 0)
	}))
	if err != nil {
		return err
	}
	subs := slices.DeleteFunc(slices.Clone(v.subs), func(s *Subscription) bool { return deployment == "" && !s.Retiring })
	if !slices.ContainsFunc(subs, func(s *Subscription) bool { return s.Retiring }) {
		return nil
	}
	if left, err := v.drain(ctx, deployment, subs, v.groupsOf(subs...)); !left.Drained {
		return err
	}
	return d.deleteRetiring(ctx, subs)
}

// deleteRetiring deletes those of some subscriptions that are retiring, unless they have changed.
func (d *Dispatcher) deleteRetiring(ctx context.Context, subs []*Subscription) error {
	for _, s := range subs {
		if !s.Retiring {
			continue
		}
		if err := d.delete(ctx, s, s.Revision); err != nil {
			return err
		}
		d.log.Info("deleted a retired subscription", "subscription", s.ID, "deployment", s.Deployment)
	}
	return nil
}
