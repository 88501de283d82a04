package group

import (
	"bytes"
	"slices"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
)

// Polls is the part of a group that knows of this node's long polls. Nothing in it is replicated.
type Polls struct {
	g *Group
	// Waits maps each deployment that a long poll has waited for to the applied index at which the latest one began.
	Waits map[string]uint64
	// reportedDue is the due time that the leader expects, and scheduledDue that of the earliest timer in Set.due.
	reportedDue, scheduledDue int64
	// rechecked is the index at which the group was last added to Set.rechecked.
	rechecked uint64
	waited    bool
	// polled is set if the last receive since the override changed was not a subscription's.
	polled bool
}

func newPolls(g *Group) Polls {
	return Polls{g: g, reportedDue: order.Never, scheduledDue: order.Never}
}

// Any reports whether a long poll has waited for the group. It stays true after the poll ends.
func (p *Polls) Any() bool { return p.waited }

// Add records that long polls wait for a deployment.
func (p *Polls) Add(deployment string) {
	if p.Waits == nil {
		p.Waits = make(map[string]uint64)
	}
	p.Waits[deployment] = p.g.set.Store.Index
	if list := Of(p.g.Topic); !p.waited {
		p.waited, list.Waiting = true, append(list.Waiting, p.g)
	}
}

// NoteReceive records who receives from the group. A subscription gives its ID.
func (p *Polls) NoteReceive(by []byte) { p.polled = !bytes.HasPrefix(by, []byte("sub_")) }

// Abandoned reports whether the group's last subscription was deleted, and this node has seen no other consumer since.
func (p *Polls) Abandoned() bool {
	g := p.g
	return !g.Subscribed() && g.Override.Revision > 0 && !p.polled && g.Consumers.Len() == 0
}

// Deployments returns the deployments that long polls wait for, sorted.
func (p *Polls) Deployments() []string {
	if _, all := p.Waits[""]; all && len(p.Waits) == 1 {
		return onlyAll
	}
	return order.SortedKeys(p.Waits)
}

var onlyAll = []string{""}

// Accept reports whether a current or past long poll takes the messages of a deployment.
func (p *Polls) Accept(dep uint64) bool {
	for d := range p.Waits {
		if d == "" && !p.g.Cursors.Excluded(dep) || d != "" && proto.Deployment(d) == dep {
			return true
		}
	}
	return false
}

// AppendRefs appends the names under which the long polls for a deployment are registered. For the default deployment
// that includes the name without one, which XREADGROUP and receives that name no deployment use.
func (p *Polls) AppendRefs(refs []proto.GroupRef, deployment string) []proto.GroupRef {
	g := p.g
	if deployment == "" || deployment == g.Settings.Deployment {
		refs = append(refs, proto.GroupRef{Topic: g.Topic.Name, Group: g.Name})
	}
	if deployment != "" {
		refs = append(refs, proto.GroupRef{Topic: g.Topic.Name, Group: g.Name, Deployment: deployment})
	}
	return refs
}

func (p *Polls) appendAllRefs(refs []proto.GroupRef) []proto.GroupRef {
	for _, d := range p.Deployments() {
		refs = p.AppendRefs(refs, d)
	}
	return refs
}

func (p *Polls) wake() {
	if fx := p.g.set.Store.Effects; p.waited && fx != nil {
		fx.Deliverable = p.appendAllRefs(fx.Deliverable)
	}
}

// WakeAll wakes the long polls of all of a topic's groups, under the topic's current name.
func WakeAll(t *topic.Topic) {
	if len(Of(t).Waiting) == 0 {
		return
	}
	for _, g := range Of(t).Waiting {
		g.Polls.wake()
		g.Polls.waited = false
	}
	Of(t).Waiting = nil
}

// Recheck has the long polls rechecked at the end of the current log entry.
func (p *Polls) Recheck() {
	if gs := p.g.set; gs.Store.Effects != nil && p.rechecked != gs.Store.Index {
		p.rechecked = gs.Store.Index
		gs.rechecked = append(gs.rechecked, p.g)
	}
}

// RecheckIfAny is Recheck for a change that matters only to long polls.
func (p *Polls) RecheckIfAny() {
	if p.waited {
		p.Recheck()
	}
}

// RecheckAt has the long polls rechecked when the cluster time reaches at.
func (p *Polls) RecheckAt(at int64) {
	if at < p.scheduledDue {
		p.scheduledDue = at
		p.g.set.due.Push(order.Timer{At: at, Off: p.g.number})
	}
}

// GroupsToRecheck fires the timers of Polls.RecheckAt that are due, and returns the groups whose long polls the current
// log entry must recheck.
func (gs *Set) GroupsToRecheck() []*Group {
	for ; gs.due.Due(gs.Store.Stamp.Cluster); gs.due.Pop() {
		if g := gs.All[gs.due[0].Off]; g != nil && g.Polls.scheduledDue == gs.due[0].At {
			g.Polls.scheduledDue = order.Never
			g.Polls.Recheck()
		}
	}
	return gs.rechecked
}

// ReportDue is RecheckAt that also adds the long polls to Effects.Due, if at is earlier than the leader expects.
func (p *Polls) ReportDue(at int64) {
	p.RecheckAt(at)
	if p.reportedDue <= p.g.now() {
		p.reportedDue = order.Never
	}
	if fx := p.g.set.Store.Effects; at < p.reportedDue {
		p.reportedDue, fx.Due = at, p.appendAllRefs(fx.Due)
	}
}

// ExpectWakeUp records that the leader will wake the long polls at a time, so that ReportDue reports only earlier ones.
func (p *Polls) ExpectWakeUp(at int64) { p.reportedDue = at }

// WaitsKept is how many deployments Polls.Waits may list before Prune removes those that no long poll waits for.
const WaitsKept = 16

// Prune drops the deployments that no long poll waits for any more. It keeps those that the current log entry has
// added, whose polls are not registered yet. Those whose subscription is gone go at once, so that the virtual clock does
// not wait for it.
func (p *Polls) Prune() {
	g, st := p.g, p.g.set.Store
	many, abandoned := len(p.Waits) > WaitsKept, p.Abandoned()
	if !many && !abandoned && len(g.Deployments.roster.statuses) == 0 || st.Effects.Waits == nil {
		return
	}
	for d, at := range p.Waits {
		stale := abandoned || d != "" && (many || g.Deployments.Stranded(g.set.Topics.DeploymentOf([]byte(d))))
		if stale && at < st.Index && !slices.ContainsFunc(p.AppendRefs(nil, d), st.Effects.Waits) {
			delete(p.Waits, d)
		}
	}
}
