package queue

import (
	"slices"
	"strconv"

	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/errs"
)

// dueRecent is a period in milliseconds. query.Due reports a consumer as busy only if its lease began at most this long before the first
// query of a series.
const dueRecent = 1000

func awaited(sh *shard.Shard, r query.Awaited, _ int64) (awaited bool, _ error) {
	if _, g, _ := findGroup(sh, r.Topic, r.Group); g != nil {
		_, awaited = g.Polls.Waits[g.DeploymentOrDefault(r.Deployment)]
	}
	return awaited, nil
}

// nextDue returns the time until a message next becomes deliverable to a long poll, and the groups that have a
// deliverable message or an open lease granted since just before the first query. It ignores groups that never had a long poll on this
// node, because nothing is delivered there without a request.
func nextDue(sh *shard.Shard, r query.Due, now int64) (a query.NextDue, err error) {
	since := now - dueRecent
	if r.Since != "" {
		if since, err = strconv.ParseInt(r.Since, 10, 64); err != nil {
			return a, errs.New(errs.BadRequest, "%q is not a valid cluster time", r.Since)
		}
	}
	a.Since = strconv.FormatInt(since, 10)
	next := int64(order.Never)
	for _, g := range sh.Groups.All {
		if g == nil || !g.Polls.Any() || g.Paused() {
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
	if limit := sh.Groups.Parking.JumpLimit(); limit < max(next, now+r.StepMin.Milliseconds()) {
		next, a.Firm = limit, true
	}
	if next != order.Never {
		a.Timer, a.WaitMillis = true, uint64(max(next-now, 0))
	}
	return a, nil
}

// nextDueOf returns when a lease of the group next ends or a message next becomes deliverable to its waiting consumers. In info, Ready is 1
// if a message is deliverable now, and Inflight counts the live leases granted after the time since.
func nextDueOf(gs *group.Set, g *group.Group, since, now int64) (at int64, info proto.GroupInfo, err error) {
	at = order.Never
	info = proto.GroupInfo{Topic: g.Topic.Name, Name: g.Name, Delivered: g.Leases.Delivered(), Acknowledged: g.Leases.Acked()}
	running := 0
	visit := func(off uint64, l *life.Message) {
		v, ok := g.At(now).View(off, l)
		if !ok || !v.Pending() || !g.Polls.Accept(v.Dep()) {
			return
		}
		switch {
		case v.HasLease() && v.Deadline() > now:
			at = min(at, v.Deadline())
			running++
			if v.DeliveredAt() > since {
				info.Inflight++
			}
		case v.Due() > now:
			at = min(at, v.Due())
		default:
			info.Ready = 1
		}
	}
	for c := range g.Unacked.Chunks() {
		if c.MayPend(now) {
			c.Each(visit)
		}
	}
	for _, d := range g.Polls.Deployments() {
		b, i, err := backlog.FirstUndeliveredFor(gs, g, d, now)
		if err != nil {
			return at, info, err
		}
		switch {
		case b == nil:
		case g.Held(b, i) > now:
			at = min(at, g.Held(b, i))
		case g.Leases.HasRoom():
			info.Ready = 1
		}
	}
	if g.Keyed() {
		info.Ready, at = 0, min(at, keyed.Next(gs, g, now))
		if slices.ContainsFunc(g.Polls.Deployments(), func(d string) bool { return keyed.Deliverable(gs, g, proto.Deployment(d), now) }) {
			info.Ready = 1
		}
	}
	if next := g.Rates.NextToken(); next > now && info.Ready > 0 {
		info.Ready, at = 0, min(at, next)
	}
	if most := g.Settings.MaxConcurrency; most > 0 && running >= most {
		info.Ready = 0
	}
	return at, info, nil
}
