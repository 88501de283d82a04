package queue

import (
	"slices"
	"strconv"

	"tercet.dev/tercet/engine/internal/backlog"
	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/keyed"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
)

// dueRecent is how long before the first QueryDue, in ms, a lease may have started and still count as work in progress.
const dueRecent = 1000

// dueAnswer answers QueryDue. It returns the time until a message next becomes deliverable to a long poll, and the groups that have a
// deliverable message or an open lease granted since just before the first query. It ignores groups that never had a long poll on this
// node, because nothing is delivered there without a request.
func dueAnswer(sh *shard.Shard, q *proto.Query, now int64) (a proto.Answer, err error) {
	if q.Group != "" {
		if t := sh.Topics.ByName[q.Topic]; t != nil && group.Of(t).ByName[q.Group] != nil {
			g := group.Of(t).ByName[q.Group]
			_, a.More = g.Waits[g.DeploymentOrDefault(q.Deployment)]
		}
		return a, nil
	}
	since := now - dueRecent
	if q.After != "" {
		if since, err = strconv.ParseInt(q.After, 10, 64); err != nil {
			return a, errs.New(errs.BadRequest, "%q is not a valid cluster time", q.After)
		}
	}
	a.Last = strconv.FormatInt(since, 10)
	next := int64(order.Never)
	for _, g := range sh.Groups.All {
		if g == nil || !g.HasWaiters || g.Paused() {
			continue
		}
		next = min(next, sh.Delays.DelayNext)
		at, info, err := nextDueOf(sh.Groups, g, since, now)
		if err != nil {
			return a, err
		}
		next = min(next, at)
		if info.Ready > 0 || info.Inflight > 0 {
			a.Groups = append(a.Groups, info)
		}
	}
	if next != order.Never {
		a.Next = uint64(max(next-now, 0)) + 1
	}
	return a, nil
}

// nextDueOf is dueAnswer for one group. Ready is 1 if something is deliverable, Inflight counts leases granted after since.
func nextDueOf(gs *group.Set, g *group.Group, since, now int64) (at int64, info proto.GroupInfo, err error) {
	at = order.Never
	info = proto.GroupInfo{Topic: g.Topic.Name, Name: g.Name, Delivered: g.Delivered, Acknowledged: g.Acked}
	running := 0
	g.Each(func(off uint64, l *group.Lease) {
		v, ok := g.View(off, l, now)
		if !ok || v.Idle() || !g.Awaited(v.Dep) {
			return
		}
		switch {
		case v.State == group.Leased && v.Deadline > now:
			at = min(at, v.Deadline)
			running++
			if v.Granted > since {
				info.Inflight++
			}
		case v.Due() > now:
			at = min(at, v.Due())
		default:
			info.Ready = 1
		}
	})
	for _, d := range g.AwaitedDeployments() {
		b, i, err := backlog.FirstUndeliveredFor(gs, g, d, now)
		if err != nil {
			return at, info, err
		}
		switch {
		case b == nil:
		case g.Held(b, i) > now:
			at = min(at, g.Held(b, i))
		case gs.HasRoom(g):
			info.Ready = 1
		}
	}
	if group.ByKey(&g.Settings) {
		info.Ready, at = 0, min(at, keyed.Next(gs, g, now))
		if slices.ContainsFunc(g.AwaitedDeployments(), func(d string) bool { return keyed.Deliverable(gs, g, proto.Deployment(d), now) }) {
			info.Ready = 1
		}
	}
	if most := g.Settings.MaxConcurrency; most > 0 && running >= most {
		info.Ready = 0
	}
	return at, info, nil
}
