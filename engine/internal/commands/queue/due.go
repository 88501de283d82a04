package queue

import (
	"slices"
	"strconv"

	"tercet.dev/tercet/engine/internal/groups/backlog"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/groups/keyed"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// dueRecent is a period in milliseconds. QueryDue reports a consumer as busy only if its lease began at most this long before the first
// query of a series.
const dueRecent = 1000

// dueRequest asks when a message next becomes deliverable to a long poll, so that the virtual clock can advance to that time. With a group,
// it asks only whether a long poll waits, or has waited, on that group.
type dueRequest struct {
	target
	since   string // the start time returned by the first of a series of QueryDue calls; empty in that first call
	stepMin int64  // the milliseconds by which the clock moves even if a timer is closer
}

type dueResult struct {
	awaited bool
	firm    bool // the clock must not move further than wait, whatever stepMin is
	groups  []proto.GroupInfo
	wait    uint64 // milliseconds until the next timer plus 1, or 0 if there is none
	since   string
}

func (d dueResult) answer() (proto.Answer, []uint64) {
	return proto.Answer{More: d.awaited || d.firm, Groups: d.groups, Next: d.wait, Last: d.since}, nil
}

// run returns the time until a message next becomes deliverable to a long poll, and the groups that have a
// deliverable message or an open lease granted since just before the first query. It ignores groups that never had a long poll on this
// node, because nothing is delivered there without a request.
func (r dueRequest) run(sh *shard.Shard, now int64) (a dueResult, err error) {
	if r.group != "" {
		if _, g, _ := r.find(sh); g != nil {
			_, a.awaited = g.Waits[g.DeploymentOrDefault(r.deployment)]
		}
		return a, nil
	}
	since := now - dueRecent
	if r.since != "" {
		if since, err = strconv.ParseInt(r.since, 10, 64); err != nil {
			return a, errs.New(errs.BadRequest, "%q is not a valid cluster time", r.since)
		}
	}
	a.since = strconv.FormatInt(since, 10)
	next := int64(order.Never)
	for _, g := range sh.Groups.All {
		if g == nil || !g.HasWaiters() || g.Paused() {
			continue
		}
		next = min(next, sh.Delays.DelayNext)
		at, info, err := nextDueOf(sh.Groups, g, since, now)
		if err != nil {
			return a, err
		}
		next = min(next, at)
		if info.Ready > 0 || info.Inflight > 0 {
			a.groups = append(a.groups, info)
		}
	}
	if limit := sh.Groups.JumpLimit(); limit < max(next, now+r.stepMin) {
		next, a.firm = limit, true
	}
	if next != order.Never {
		a.wait = uint64(max(next-now, 0)) + 1
	}
	return a, nil
}

// nextDueOf returns when a lease of the group next ends or a message next becomes deliverable to its waiting consumers. In info, Ready is 1
// if a message is deliverable now, and Inflight counts the live leases granted after the time since.
func nextDueOf(gs *group.Set, g *group.Group, since, now int64) (at int64, info proto.GroupInfo, err error) {
	at = order.Never
	info = proto.GroupInfo{Topic: g.Topic.Name, Name: g.Name, Delivered: g.Delivered(), Acknowledged: g.Acked()}
	running := 0
	visit := func(off uint64, l *group.Lease) {
		v, ok := g.View(off, l, now)
		if !ok || v.Idle() || !g.Awaited(v.Dep()) {
			return
		}
		switch {
		case v.State() == group.Leased && v.Deadline() > now:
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
	for c := range g.ChunksIn(0, order.Endless) {
		if c.MayPend(now) {
			g.EachIn(c, 0, order.Endless, visit)
		}
	}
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
	if g.Keyed() {
		info.Ready, at = 0, min(at, keyed.Next(gs, g, now))
		if slices.ContainsFunc(g.AwaitedDeployments(), func(d string) bool { return keyed.Deliverable(gs, g, proto.Deployment(d), now) }) {
			info.Ready = 1
		}
	}
	if next := g.NextToken(); next > now && info.Ready > 0 {
		info.Ready, at = 0, min(at, next)
	}
	if most := g.Settings.MaxConcurrency; most > 0 && running >= most {
		info.Ready = 0
	}
	return at, info, nil
}
