package group

import (
	"slices"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// DeploymentOrDefault returns deployment, or the group's default deployment if it is empty.
func (g *Group) DeploymentOrDefault(deployment string) string {
	if deployment == "" {
		return g.Settings.Deployment
	}
	return deployment
}

// AwaitedDeployments returns the deployments that long polls wait for, sorted.
func (g *Group) AwaitedDeployments() []string {
	if _, all := g.Waits[""]; all && len(g.Waits) == 1 {
		return onlyAll
	}
	return order.SortedKeys(g.Waits)
}

var onlyAll = []string{""}

func (gs *Set) wakeWaiters(g *Group) {
	if g.hasWaiters && gs.Store.Effects != nil {
		for _, d := range order.SortedKeys(g.Waits) {
			gs.Store.Effects.Deliverable = g.AppendRefs(gs.Store.Effects.Deliverable, d)
		}
	}
}

// AppendRefs appends the names under which long polls for this group and deployment are registered. For the group's default deployment it
// also appends the name without a deployment, which XREADGROUP and receives that name no deployment use.
func (g *Group) AppendRefs(refs []proto.GroupRef, deployment string) []proto.GroupRef {
	if deployment == "" || deployment == g.Settings.Deployment {
		refs = append(refs, proto.GroupRef{Topic: g.Topic.Name, Group: g.Name})
	}
	if deployment != "" {
		refs = append(refs, proto.GroupRef{Topic: g.Topic.Name, Group: g.Name, Deployment: deployment})
	}
	return refs
}

// RecheckWaiters schedules the group's long polls to be rechecked at the end of the current log entry.
func (gs *Set) RecheckWaiters(g *Group) {
	if gs.Store.Effects != nil && g.touched != gs.Store.Index {
		g.touched = gs.Store.Index
		gs.touched = append(gs.touched, g)
	}
}

// RecheckWaitersAt schedules the group's long polls to be rechecked when cluster time reaches at.
func (gs *Set) RecheckWaitersAt(g *Group, at int64) {
	if at < g.scheduledDue {
		g.scheduledDue = at
		gs.due.Push(order.Timer{At: at, Off: g.number})
	}
}

// LiveLeases returns the number of live leases at now. It scans them only if a lease end or expiry is due, and otherwise uses the counter.
func (g *Group) LiveLeases(now int64) int {
	if g.NextRoom() <= now {
		return g.InflightAt(now)
	}
	return g.inflight
}

// WakeAllWaiters wakes the long-poll waiters of all of a topic's groups, under the topic's current name.
func (gs *Set) WakeAllWaiters(t *topic.Topic) {
	if len(Of(t).Waiting) == 0 {
		return
	}
	for _, g := range Of(t).Waiting {
		gs.wakeWaiters(g)
		g.hasWaiters = false
	}
	Of(t).Waiting = nil
}

// AddWaiter records that long polls on this node wait for the group and a deployment.
func (gs *Set) AddWaiter(g *Group, deployment string) {
	if g.Waits == nil {
		g.Waits = make(map[string]uint64)
	}
	g.Waits[deployment] = gs.Store.Index
	if !g.hasWaiters {
		g.hasWaiters = true
		Of(g.Topic).Waiting = append(Of(g.Topic).Waiting, g)
	}
}

// WaitsKept is how many deployments a group's record of long polls (Group.Waits) may list before
// PruneWaits removes those that no long poll waits for.
const WaitsKept = 16

// PruneWaits drops the deployments that no long poll waits for any more. It keeps those added by
// the current log entry, whose waiters are not registered yet. Those whose subscription is gone go
// at once, so that the virtual clock does not wait for it.
func (gs *Set) PruneWaits(g *Group) {
	many, abandoned := len(g.Waits) > WaitsKept, g.Abandoned()
	if !many && !abandoned && len(g.roster.standings) == 0 || gs.Store.Effects.Waits == nil {
		return
	}
	for d, at := range g.Waits {
		stale := abandoned || d != "" && (many || g.Stranded(gs.Topics.DeploymentOf([]byte(d))))
		if stale && at < gs.Store.Index && !slices.ContainsFunc(g.AppendRefs(nil, d), gs.Store.Effects.Waits) {
			delete(g.Waits, d)
		}
	}
}

// GroupsToRecheck fires the timers of RecheckWaitersAt that are due, and returns the groups whose
// long polls the current log entry must recheck.
func (gs *Set) GroupsToRecheck() []*Group {
	now := gs.Store.Stamp.Cluster
	for len(gs.due) > 0 && gs.due[0].At <= now {
		if g := gs.All[gs.due[0].Off]; g != nil && g.scheduledDue == gs.due[0].At {
			g.scheduledDue = order.Never
			gs.RecheckWaiters(g)
		}
		gs.due.Pop()
	}
	return gs.touched
}

// ReportDue schedules a recheck of the group's long polls at cluster time at. If that is earlier
// than the leader expects, it adds them to Effects.Due.
func (gs *Set) ReportDue(g *Group, at int64) {
	gs.RecheckWaitersAt(g, at)
	if g.reportedDue <= gs.Store.Stamp.Cluster {
		g.reportedDue = order.Never // the last reported due time has passed
	}
	if at < g.reportedDue {
		g.reportedDue = at
		for _, d := range order.SortedKeys(g.Waits) {
			gs.Store.Effects.Due = g.AppendRefs(gs.Store.Effects.Due, d)
		}
	}
}

// ExpectWakeUp records that the leader will wake the group's long polls at cluster time at, so that
// ReportDue reports only earlier times.
func (g *Group) ExpectWakeUp(at int64) { g.reportedDue = at }
