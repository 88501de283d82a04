package group

import (
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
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
	if g.HasWaiters && gs.Effects != nil {
		for _, d := range order.SortedKeys(g.Waits) {
			gs.Effects.Deliverable = g.AppendRefs(gs.Effects.Deliverable, d)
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
	if gs.Effects != nil && g.touched != gs.Index {
		g.touched = gs.Index
		gs.Touched = append(gs.Touched, g)
	}
}

// RecheckWaitersAt schedules the group's long polls to be rechecked when cluster time reaches at.
func (gs *Set) RecheckWaitersAt(g *Group, at int64) {
	if at < g.ScheduledDue {
		g.ScheduledDue = at
		gs.Due.Push(order.Timer{At: at, Off: g.number})
	}
}

// LiveLeases returns the number of live leases at now. It scans them only if a lease end or expiry is due, and otherwise uses the counter.
func (g *Group) LiveLeases(now int64) int {
	if g.NextRoom() <= now {
		return g.InflightAt(now)
	}
	return g.Inflight
}

// WakeAllWaiters wakes the long-poll waiters of all of a topic's groups, under the topic's current name.
func (gs *Set) WakeAllWaiters(t *topic.Topic) {
	if len(Of(t).Waiting) == 0 {
		return
	}
	for _, g := range Of(t).Waiting {
		gs.wakeWaiters(g)
		g.HasWaiters = false
	}
	Of(t).Waiting = nil
}
