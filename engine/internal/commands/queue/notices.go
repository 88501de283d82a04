package queue

import (
	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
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
	sh.Groups.Enter(g, c.Kind())
	for _, r := range c.Receipts {
		g.MarkAnnounced(r)
		sh.Groups.Pager.Trim()
	}
	sh.Store.DirtyBytes.Add(int64(24 * len(c.Receipts)))
}

// announcingRequest lists the groups that may have unannounced dead letters.
type announcingRequest struct {
	from  uint64
	limit int
}

func (r announcingRequest) run(sh *shard.Shard, now int64) (p groupPage, _ error) {
	for _, g := range sh.Groups.Announcing() {
		if g.Inc < r.from || g.Unannounced() == 0 && !g.NeedsFold(now) {
			continue
		}
		if len(p.groups) == r.limit {
			p.more, p.next = true, g.Inc
			break
		}
		p.groups = append(p.groups, announcingInfo(g))
	}
	return p, nil
}

func announcingInfo(g *group.Group) proto.GroupInfo {
	return proto.GroupInfo{Topic: g.Topic.Name, Name: g.Name, Incarnation: g.Inc, Parked: g.Unannounced(),
		Settings: proto.GroupSettings{Extra: g.Settings.Extra}}
}

// unannouncedRequest lists a group's unannounced dead letters. It ignores the caller's time: a lease that seems to
// have ended may yet be extended by an entry with an earlier timestamp.
type unannouncedRequest struct {
	target
	from  uint64
	limit int
}

type unannouncedPage proto.Answer

func (p unannouncedPage) answer() (proto.Answer, []uint64) { return proto.Answer(p), nil }

func (r unannouncedRequest) run(sh *shard.Shard, _ int64) (p unannouncedPage, _ error) {
	t, g, err := r.find(sh)
	if err != nil {
		return p, err
	}
	p.Groups = []proto.GroupInfo{announcingInfo(g)}
	var total uint64
	g.EachUnannounced(r.from, func(off uint64, l *group.Lease) bool {
		if len(p.Parked) == r.limit || total >= proto.AnswerBytes {
			p.More, p.Next = true, off
			return false
		}
		d, size := proto.Delivery{Gone: true}, uint64(0)
		if off >= t.First() && !t.Removed(off) && l.Expiry() > sh.Store.Stamp.Cluster {
			d, size, err = unackedDelivery(sh.Groups, g, off, l)
		}
		total += proto.RecordSize(size)
		d.Count, d.Receipt.Group, d.Receipt.Offset, d.Receipt.Epoch = l.Count(), g.Inc, off, l.Epoch()
		p.Parked = append(p.Parked, proto.ParkedMessage{
			Delivery: d, ParkedAt: sh.Store.WallWhen(l.Deadline()), Reason: l.Reason(), Error: g.LastError(off, l)})
		return err == nil
	})
	return p, err
}
