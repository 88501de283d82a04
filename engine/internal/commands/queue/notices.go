package queue

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// MarkAnnounced applies an Announced command.
func MarkAnnounced(sh *shard.Shard, c *proto.Announced, res *proto.Result) {
	if sh.Store.Level < feature.Level9 || len(c.Receipts) > limits.ParkedPerCommandMax {
		res.Code = errs.BadRequest
		return
	}
	g, code := sh.Groups.Find(c.Topic, c.Group)
	res.Code = code
	if code != errs.OK {
		return
	}
	g.RaiseVersion()
	g.Enter(c.Kind())
	for _, r := range c.Receipts {
		g.DeadLetters.MarkAnnounced(r)
		sh.Groups.Pager.Trim()
	}
	sh.Store.DirtyBytes.Add(int64(24 * len(c.Receipts)))
}

// listAnnouncing lists the groups that may have unannounced dead letters.
func listAnnouncing(sh *shard.Shard, r query.AnnouncingGroups, now int64) (p query.GroupScan, _ error) {
	for _, g := range sh.Groups.Announcing() {
		if g.Inc < r.From || g.Unacked.Unannounced() == 0 && !g.Unacked.NeedsFold(now) {
			continue
		}
		if len(p.Groups) == pageSize(r.Max) {
			p.Next = g.Inc
			break
		}
		p.Groups = append(p.Groups, announcingInfo(g))
	}
	return p, nil
}

func announcingInfo(g *group.Group) proto.GroupInfo {
	return proto.GroupInfo{Topic: g.Topic.Name, Name: g.Name, Incarnation: g.Inc, Parked: g.Unacked.Unannounced(),
		Settings: proto.GroupSettings{Extra: g.Settings.Extra}}
}

// listUnannounced lists a group's unannounced dead letters. It ignores the caller's time: a lease that seems to
// have ended may yet be extended by an entry with an earlier timestamp.
func listUnannounced(sh *shard.Shard, r query.Unannounced, _ int64) (p query.UnannouncedPage, _ error) {
	t, g, err := findGroup(sh, r.Topic, r.Group)
	if err != nil {
		return p, err
	}
	p.Group = new(announcingInfo(g))
	var total uint64
	g.Unacked.EachUnannounced(r.From, func(off uint64, l *life.Message) bool {
		if len(p.Parked) == pageSize(r.Max) || total >= proto.AnswerBytes {
			p.Next = off
			return false
		}
		d, size := proto.Delivery{Gone: true}, uint64(0)
		if off >= t.First() && !t.Removed(off) && l.Expiry() > sh.Store.Stamp.Cluster {
			d, size, err = unackedDelivery(sh.Groups, g, off, l)
		}
		total += proto.RecordSize(size)
		d.Count, d.Receipt.Group, d.Receipt.Offset, d.Receipt.Epoch = l.Count(), g.Inc, off, l.Epoch()
		p.Parked = append(p.Parked, proto.ParkedMessage{
			Delivery: d, ParkedAt: sh.Store.WallWhen(l.Deadline()), Reason: l.Reason(), Error: g.Unacked.LastError(off, l)})
		return err == nil
	})
	return p, err
}
