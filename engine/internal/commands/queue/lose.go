package queue

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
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
	t, gs := sh.Topics.ByInc[c.Topic], sh.Groups
	if t == nil {
		return nil
	}
	groups := group.Of(t).ByInc
	incs := order.SortedKeys(groups)
	for _, inc := range incs {
		groups[inc].Fold()
	}
	for _, id := range c.IDs {
		b, i, err := sh.Topics.ByID(t, id)
		if err != nil {
			return err
		}
		if b == nil || b.Expiry(i) <= sh.Store.Stamp.Cluster || t.Removed(b.Base+uint64(i)) {
			lost, err := gs.LoseDeadLetters(t, id)
			if err == nil && !lost {
				lost, err = loseDelayed(sh, t, id)
			}
			if err != nil {
				return err
			}
			if lost {
				res.Count++
			}
			continue
		}
		off := b.Base + uint64(i)
		for _, inc := range incs {
			g := groups[inc]
			g.Losses.BeforeRemove(b, i, proto.LostDamaged)
			if l := g.Unacked.Find(off); l != nil {
				g.Leases.Remove(off, l, proto.LostDamaged)
				gs.Store.DirtyBytes.Add(24)
			}
		}
		group.Deleting(t, b, i)
		if err := gs.RemoveEntry(t, b, i); err != nil {
			return err
		}
		res.Count++
	}
	for _, inc := range incs {
		if g := groups[inc]; res.Count > 0 {
			g.RaiseVersion()
			g.Polls.RecheckIfAny()
		}
	}
	return nil
}

// loseDelayed cancels a message that is not due yet, and reports whether there was one.
func loseDelayed(sh *shard.Shard, t *topic.Topic, id proto.MessageID) (bool, error) {
	if sh.Store.Level < feature.Level5 {
		return false, nil
	}
	var res proto.Result
	err := sh.Delays.Change(&proto.Delayed{Topic: t.Name, ID: id, Cancel: true}, &res)
	if err != nil || res.Code != errs.OK {
		return false, err
	}
	for _, g := range group.Of(t).ByInc { // the order does not affect the state
		g.Losses.Add(proto.LostDamaged, 1)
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
