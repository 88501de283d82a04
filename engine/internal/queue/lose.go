package queue

import (
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
)

// Lose applies proto.Lose. It skips messages that are gone or still delayed; res.Count is the number of the others.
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
		gs.Fold(groups[inc])
	}
	for _, id := range c.IDs {
		b, i, err := sh.Topics.ByID(t, id)
		if err != nil {
			return err
		}
		if b == nil || b.Expiry(i) <= sh.Store.Stamp.Cluster || t.Removed(b.Base+uint64(i)) {
			lost, err := gs.LoseDeadLetters(t, id)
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
			gs.Audit(g).BeforeRemove(b, i, proto.LostDamaged)
			if l := g.Find(off); l != nil {
				g.RemoveAsLost(off, l, proto.LostDamaged)
				gs.Store.DirtyBytes.Add(24)
			}
		}
		gs.DeletedFrom(t)
		if err := gs.RemoveEntry(t, b, i); err != nil {
			return err
		}
		res.Count++
	}
	for _, inc := range incs {
		if g := groups[inc]; res.Count > 0 {
			g.RaiseVersion()
			if g.HasWaiters() {
				gs.RecheckWaiters(g)
			}
		}
	}
	return nil
}
