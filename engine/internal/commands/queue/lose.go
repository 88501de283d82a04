package queue

import (
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// Lose applies proto.Lose. It skips messages that are gone, and below feature level 5 those that are
// still delayed. res.Count is the number of the others.
func Lose(sh *shard.Shard, c *proto.Lose, res *proto.Result) error {
	if sh.Store.Level < feature.Level4 {
		res.Code = errs.BadRequest
		return nil
	}
	t := sh.Topics.ByInc[c.Topic]
	if t == nil {
		return nil
	}
	codes, err := removeMessages(sh, t, c.IDs, proto.LostDamaged, res)
	for _, code := range codes {
		if code == errs.OK {
			res.Count++
		}
	}
	return err
}

// erase applies a Job with proto.EraseJob.
func erase(sh *shard.Shard, c *proto.Job, res *proto.Result) (err error) {
	t := sh.Topics.ByName[c.Topic]
	if t == nil {
		res.Code = errs.TopicNotFound
		return nil
	}
	res.Codes, err = removeMessages(sh, t, c.IDs, proto.Cancelled, res)
	return err
}

// removeMessages removes messages from a topic and all its groups, which count the unfinished ones under a reason. It
// returns errs.OK or errs.MessageNotFound for each.
func removeMessages(sh *shard.Shard, t *topic.Topic, ids []proto.MessageID, why proto.LossReason, res *proto.Result) (codes []errs.Code, _ error) {
	groups := group.Of(t).Sorted()
	for _, g := range groups {
		g.Fold()
	}
	for _, id := range ids {
		removed, err := removeMessage(sh, t, groups, id, why, res)
		if err != nil {
			return nil, err
		}
		code := errs.MessageNotFound
		if removed {
			code = errs.OK
		}
		codes = append(codes, code)
		sh.Groups.Pager.TrimInApply()
	}
	if slices.Contains(codes, errs.OK) {
		for _, g := range groups {
			g.RaiseVersion()
			g.Polls.RecheckIfAny()
		}
	}
	return codes, nil
}

func removeMessage(sh *shard.Shard, t *topic.Topic, groups []*group.Group, id proto.MessageID, why proto.LossReason, res *proto.Result) (bool, error) {
	b, i, err := sh.Topics.ByID(t, id)
	if err != nil {
		return false, err
	}
	if b == nil || b.Expiry(i) <= sh.Store.Stamp.Cluster || t.Removed(b.Base+uint64(i)) {
		if removed, err := sh.Groups.LoseDeadLetters(t, id, why); removed || err != nil {
			return removed, err
		}
		return removeDelayed(sh, t, id, why)
	}
	off := b.Base + uint64(i)
	for _, g := range groups {
		g.Losses.BeforeRemove(b, i, why)
		if l := g.Unacked.Find(off); l != nil {
			noteBuffered(res, g, l)
			g.Leases.Remove(off, l, why)
			sh.Store.DirtyBytes.Add(24)
		}
	}
	group.Deleting(t, b, i)
	return true, sh.Groups.RemoveEntry(t, b, i)
}

// removeDelayed cancels a message that is not due yet, and reports whether there was one. If it has expired it could yet
// become a dead letter, so an erasure removes it too.
func removeDelayed(sh *shard.Shard, t *topic.Topic, id proto.MessageID, why proto.LossReason) (bool, error) {
	if sh.Store.Level < feature.Level5 {
		return false, nil
	}
	run, _, delayed, err := sh.Delays.FindDelayed(t, id)
	if err != nil || !delayed || run.Expiry() <= sh.Store.Stamp.Cluster && why != proto.Cancelled {
		return false, err
	}
	sh.Delays.Cancel(t, &run)
	for _, g := range group.Of(t).ByInc { // the order does not affect the state
		g.Losses.Add(why, 1)
	}
	return true, nil
}

// Shed applies proto.Shed.
func Shed(sh *shard.Shard, c *proto.Shed, res *proto.Result) {
	if sh.Store.Level < feature.Level10 {
		res.Code = errs.BadRequest
		return
	}
	res.Count = int64(sh.Groups.Shed(c.Room))
}
