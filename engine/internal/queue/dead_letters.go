package queue

import (
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// ChangeDeadLetters applies a Parked command, which redrives or drops the dead letters that match a filter.
func ChangeDeadLetters(sh *shard.Shard, r *proto.Reader, res *proto.Result) error {
	c := r.ParkedCommand()
	if r.Err() != nil || c.Op != proto.Redrive && c.Op != proto.Drop || c.Max < 1 || len(c.Filter.IDs)+len(c.Filter.Streams) > limits.ParkedPerCommandMax {
		res.Code = errs.BadRequest
		return nil
	}
	g, code := sh.Groups.Find(c.Topic, c.Group)
	if code != errs.OK {
		res.Code = code
		return nil
	}
	g.RaiseVersion()
	now, at := sh.Stamp.Cluster, sh.CommandTime().Cluster
	g.Fold(now, group.FoldAll)
	offs, next, err := sh.Groups.SelectDeadLetters(g, &c.Filter, c.From, min(c.Max, limits.ParkedPerCommandMax), now)
	if err != nil {
		return err
	}
	res.Count, res.Next = int64(len(offs)), next
	if c.DryRun {
		return nil
	}
	for _, off := range offs {
		l := g.Find(off)
		switch c.Op {
		case proto.Redrive:
			g.CountParked(-1)
			l.State, l.Deadline, l.Base = group.Released, at, l.Count
			g.Touch(off)
			g.Schedule(&g.Pending, order.Timer{At: at, Off: off})
		case proto.Drop:
			g.Acked++
			g.Lose(proto.LostDropped, 1)
			sh.Groups.NoteAcknowledged(g, off)
			if g.Passed(off, l.Dep) {
				g.Remove(off, l)
			} else {
				g.CountParked(-1)
				g.Settled++
				l.State, l.Deadline = group.SettledAhead, order.Never
				g.Touch(off)
			}
		}
	}
	sh.DirtyBytes.Add(int64(24 * len(offs)))
	sh.Groups.RecheckWaiters(g)
	return nil
}
