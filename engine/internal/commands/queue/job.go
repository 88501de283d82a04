package queue

import (
	"slices"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// ChangeJobs applies proto.Job.
func ChangeJobs(sh *shard.Shard, c *proto.Job, res *proto.Result) error {
	switch rules := sh.Store.Rules(); {
	case sh.Store.Level < feature.Level10, len(c.IDs) > limits.ParkedPerCommandMax, c.Op == proto.RestoreJob && !rules.CancelsAtAnyTime,
		c.Op == proto.EraseJob && (!rules.ManagesKeys || c.DryRun):
		res.Code = errs.BadRequest
		return nil
	case c.Op == proto.EraseJob:
		return erase(sh, c, res)
	}
	g, code := sh.Groups.Find(c.Topic, c.Group)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g.RaiseVersion()
	g.Enter(c.Kind())
	res.Codes = slices.Grow(res.Codes, len(c.IDs))
	for _, id := range c.IDs {
		code, err := changeJob(sh, g, c, id, res)
		if err != nil {
			return err
		}
		res.Codes = append(res.Codes, code)
		sh.Groups.Pager.TrimInApply()
	}
	res.Count = int64(g.Leases.Restores())
	sh.Store.DirtyBytes.Add(int64(24 * len(c.IDs)))
	g.Polls.Recheck()
	return nil
}

// noteBuffered raises the result's RetryAfter to the time for which a worker may still start a message.
func noteBuffered(res *proto.Result, g *group.Group, m *life.Message) {
	res.RetryAfter = max(res.RetryAfter, time.Duration(g.Leases.BufferedFor(m))*time.Millisecond)
}

func changeJob(sh *shard.Shard, g *group.Group, c *proto.Job, id proto.MessageID, res *proto.Result) (errs.Code, error) {
	off, stored, err := sh.Topics.OffsetOf(g.Topic, id)
	if err != nil {
		return errs.OK, err
	}
	var l *life.Message
	if stored && !g.Topic.Removed(off) {
		l = g.Unacked.Find(off)
	}
	switch {
	case l != nil && l.State() == life.Finished && c.Op == proto.RestoreJob && !g.Deployments.MayRestore(off, l.Dep()):
		if g.Leases.RestoredSince(c.Restores, off) {
			return errs.AlreadyAcknowledged, nil
		}
		if !c.DryRun {
			g.Leases.Restore(off, l, nil, 0)
		}
	case l == nil || l.State() == life.Finished:
		return changeUndelivered(sh, g, c, id)
	case l.Cancelled() && c.Op != proto.RestoreJob:
		noteBuffered(res, g, l) // for a cancel that is repeated
		return errs.AlreadyAcknowledged, nil
	case c.Op != proto.CancelJob && (l.Running() || l.Cancelled()):
		return errs.LeasedElsewhere, nil
	case c.DryRun:
	case c.Op == proto.CancelJob:
		noteBuffered(res, g, l)
		g.Leases.Cancel(off, l)
	default:
		g.Leases.RetryNow(off, l)
	}
	return errs.OK, nil
}

// changeUndelivered is changeJob for a message that is neither pending nor a dead letter. Replicas reclaim an expired message at
// different times, so the code does not tell it from one that is gone.
func changeUndelivered(sh *shard.Shard, g *group.Group, c *proto.Job, id proto.MessageID) (errs.Code, error) {
	now := sh.Store.Stamp.Cluster
	b, i, err := sh.Topics.ByID(g.Topic, id)
	switch {
	case err != nil:
		return errs.OK, err
	case b == nil:
		run, _, delayed, err := sh.Delays.FindDelayed(g.Topic, id)
		if delayed && run.Expiry() > now {
			return changeDelayed(g, c, id, &run), err
		}
		return errs.MessageNotFound, err
	case b.Expiry(i) <= now:
		return errs.MessageNotFound, nil
	case g.Deployments.MayRestore(b.Base+uint64(i), b.Dep(i)):
		return errs.Conflict, nil
	case c.Op == proto.RestoreJob && !g.Undelivered(b, i, now):
		if g.Leases.RestoredSince(c.Restores, b.Base+uint64(i)) {
			return errs.AlreadyAcknowledged, nil
		}
		if !c.DryRun {
			g.Leases.Restore(b.Base+uint64(i), nil, b, i)
		}
	case !g.Undelivered(b, i, now) || !g.Cursors.Reaches(b, i):
		return errs.AlreadyAcknowledged, nil
	case c.Op == proto.CancelJob && !c.DryRun:
		g.Leases.CancelUndelivered(b, i)
	}
	return errs.OK, nil
}

// changeDelayed is changeJob for a message that is not due yet.
func changeDelayed(g *group.Group, c *proto.Job, id proto.MessageID, run *block.RefRun) errs.Code {
	switch cancels, cancelled := c.Op == proto.CancelJob, g.Delayed.Cancelled(id); {
	case !g.Rules().CancelsAtAnyTime, !cancels && !cancelled:
		return errs.NotYetVisible
	case cancels && cancelled:
		return errs.AlreadyAcknowledged
	case cancels && g.Deployments.SetsAsideDelayed(run):
		return errs.Conflict
	case !c.DryRun:
		g.Delayed.SetCancelled(id, cancels)
	}
	return errs.OK
}
