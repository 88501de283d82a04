package push

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// A survey counts the remaining messages of some subscriptions, in all cells.
type survey struct {
	d    *Dispatcher
	subs []*Subscription
	plan *plan
}

func (d *Dispatcher) survey(ctx context.Context, wanted func(*Subscription) bool) (*survey, error) {
	c, err := load(ctx, d.backend)
	if err != nil {
		return nil, err
	}
	return d.surveyOf(ctx, c.where(wanted))
}

func (d *Dispatcher) surveyOf(ctx context.Context, subs []*Subscription) (*survey, error) {
	known, err := matchingTopics(ctx, d.allCells(), subs)
	return &survey{d, subs, makePlan(subs, known)}, err
}

// groupsOf returns the groups that the subscriptions push, without counts.
func (v *survey) groupsOf(subs ...*Subscription) (groups []wire.DrainGroup) {
	for _, s := range subs {
		for _, topic := range v.plan.topics[s.ID] {
			groups = append(groups, wire.DrainGroup{SubscriptionID: s.ID, Topic: topic, ConsumerGroup: s.Group})
		}
	}
	return groups
}

// count counts a deployment's remaining messages in some groups. Without a deployment, it counts those
// that no pinned subscription takes.
func (v *survey) count(ctx context.Context, deployment string, groups []wire.DrainGroup) (wire.DeploymentDrain, error) {
	out := wire.DeploymentDrain{DeploymentID: deployment, Groups: []wire.DrainGroup{}}
	var mu sync.Mutex
	err := concurrently(ctx, groups, func(ctx context.Context, g wire.DrainGroup) error {
		if err := countGroup(ctx, v.d.allCells(), cmp.Or(deployment, settings.Unpinned), &g); err != nil && !missing(err) {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		if g.Delayed+g.Ready+g.Unsettled+g.Parked > 0 {
			out.Groups = append(out.Groups, g)
		}
		return nil
	})
	slices.SortFunc(out.Groups, func(a, b wire.DrainGroup) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.ConsumerGroup, b.ConsumerGroup))
	})
	out.Drained = err == nil && !slices.ContainsFunc(out.Groups, wire.DrainGroup.HasWork)
	out.Retiring = deployment != "" && slices.ContainsFunc(v.subs, func(s *Subscription) bool { return s.Retiring && s.Deployment == deployment })
	return out, err
}

// countGroup counts delayed messages first, so that one that becomes visible meanwhile is counted
// twice instead of missed.
func countGroup(ctx context.Context, b Backend, deployment string, g *wire.DrainGroup) error {
	q := query.DelayedCount{Topic: g.Topic, Group: g.ConsumerGroup, Deployment: deployment}
	for more := true; more; more = q.From != 0 {
		page, err := query.Read(ctx, b, q)
		if err != nil {
			return err
		}
		g.Delayed, q.From = g.Delayed+page.Count, page.Next
	}
	info, err := query.Read(ctx, b, query.Group{Topic: g.Topic, Group: g.ConsumerGroup, Deployment: deployment})
	if err == nil {
		g.Ready, g.Unsettled, g.Parked = info.Ready, uint64(info.Unsettled), uint64(info.Parked)
		g.ParkedUndelivered = uint64(info.ParkedUndelivered)
	}
	return err
}

// drain is count for subscriptions of one deployment, with a Drained that can be relied on. Groups are
// counted at different moments, so a handler can publish to one that was counted and acknowledge in
// one that was not. Two empty counts, between which no push began, rule that out.
func (v *survey) drain(ctx context.Context, deployment string, subs []*Subscription, groups []wire.DrainGroup) (out wire.DeploymentDrain, err error) {
	for range drainAttempts {
		before := v.d.pushesBegun(ctx, subs)
		for range 2 {
			out, err = v.count(ctx, deployment, groups)
			if !out.Drained {
				return out, err
			}
		}
		if v.d.pushesBegun(ctx, subs) == before {
			return out, nil
		}
	}
	out.Drained = false
	return out, nil
}

// drainAttempts is how often pushes may interrupt an empty count before the deployment counts as busy.
const drainAttempts = 3

// pushesBegun counts the requests that the current leaders have begun for some subscriptions.
func (d *Dispatcher) pushesBegun(ctx context.Context, subs []*Subscription) (n uint64) {
	documents := make([]*wire.Subscription, len(subs))
	for i, s := range subs {
		documents[i] = new(s.toWire())
		documents[i].State = d.State(s.ID, s.Revision)
	}
	d.fillStates(ctx, documents)
	for _, w := range documents {
		if s := w.State; s != nil {
			n += s.Requests + uint64(s.Inflight+s.Stalled)
		}
	}
	return n
}

// Drained reports how many of a deployment's messages its subscriptions have not finished, by group.
// If it has none, it reports what the deployment has left that no subscription takes. A deployment of an
// application also has those of polling groups, and those of other deployments that are pushed to its URL.
func (d *Dispatcher) Drained(ctx context.Context, deployment string) (out wire.DeploymentDrain, _ error) {
	if !request.ValidName(deployment) {
		return out, errs.New(errs.InvalidName, "a deployment ID must have 1 to %d characters from A-Z a-z 0-9 _ -", limits.NameBytesMax)
	}
	c, err := load(ctx, d.backend)
	if err != nil {
		return out, err
	}
	v, err := d.surveyOf(ctx, c.where(func(s *Subscription) bool { return s.Deployment == deployment }))
	if err != nil {
		return out, err
	}
	if members := c.membersWith(deployment); len(members) > 0 {
		hosted, err := d.hosted(ctx, c, members...)
		if err != nil {
			return out, err
		}
		page, err := d.inventory(ctx, true, deployment)
		if page == nil { // a cell that is down fails the count only if it has one of the subscriptions' topics
			return out, err
		}
		out, err = v.drain(ctx, deployment, v.subs, withOwed(v.groupsOf(v.subs...), &page.Usages[0], members...))
		members[0].describe(&out, &page.Usages[0], anyTopic)
		addHosted(&out, hosted, anyTopic)
		return out, err
	}
	if len(v.subs) > 0 {
		return v.drain(ctx, deployment, v.subs, v.groupsOf(v.subs...))
	}
	if v, err = d.surveyOf(ctx, c.subs); err != nil {
		return out, err
	}
	groups, err := v.uncovered(ctx, true)
	if err != nil {
		return out, err
	}
	out, err = v.count(ctx, deployment, groups)
	if out.Drained {
		err = errs.New(errs.NotFound, "no subscription has the deployment %q, and none of its messages waits for one: it has retired, or the ID is wrong", deployment)
	}
	return out, err
}

// abandonedSubject names the request for a cell's groups that have lost their last subscription.
const abandonedSubject = "push abandoned"

// answerAbandoned returns a word "topic/group" for each.
func (d *Dispatcher) answerAbandoned([]byte) (answer []byte, _ error) {
	ctx, cancel := context.WithTimeout(d.life, askTimeout)
	defer cancel()
	groups, err := listGroups[query.AbandonedGroups](ctx, d.backend)
	for i := range groups {
		answer = fmt.Appendf(answer, "%s/%s ", groups[i].Topic, groups[i].Name)
	}
	return answer, err
}

// uncovered returns the groups whose subscriptions are all pinned or deleted, without counts. The survey
// must have all subscriptions. With complete, every cell must respond.
func (v *survey) uncovered(ctx context.Context, complete bool) (groups []wire.DrainGroup, _ error) {
	own, err := v.d.answerAbandoned(nil)
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	answers, missed := v.d.cells.AskOtherLeaders(ctx, abandonedSubject, nil)
	if complete {
		err = cmp.Or(err, missed)
	}
	all := maps.Clone(v.plan.settings)
	for name := range strings.FieldsSeq(string(slices.Concat(append(answers, own)...))) {
		topic, group, _ := strings.Cut(name, "/")
		all[groupKey{topic, group}] = v.plan.settings[groupKey{topic, group}]
	}
	for key, g := range all {
		if g == nil || !g.rest {
			groups = append(groups, wire.DrainGroup{Topic: key.topic, ConsumerGroup: key.group})
		}
	}
	return groups, err
}

// deployments counts the remaining messages of each deployment that has a subscription, and those
// that no subscription takes in groups that have or had one. A deployment of an application is also listed
// while it leaves something.
func (d *Dispatcher) deployments(ctx context.Context, readable func(topic string) bool) (wire.Deployments, error) {
	out := wire.Deployments{Deployments: []wire.DeploymentDrain{}}
	c, err := load(ctx, d.backend)
	if err != nil {
		return out, err
	}
	v, err := d.surveyOf(ctx, c.subs)
	if err != nil {
		return out, err
	}
	groups := map[string][]wire.DrainGroup{}
	for _, s := range v.subs {
		if s.Deployment != "" && readable(s.Topic) {
			groups[s.Deployment] = append(groups[s.Deployment], v.groupsOf(s)...)
		}
	}
	uncovered, err := v.uncovered(ctx, false)
	if err != nil {
		return out, err
	}
	groups[""] = slices.DeleteFunc(uncovered, func(g wire.DrainGroup) bool { return !readable(g.Topic) })
	usages, err := d.usages(ctx, c)
	if err != nil {
		return out, err
	}
	ids := slices.AppendSeq(slices.Collect(maps.Keys(groups)), maps.Keys(usages))
	slices.Sort(ids)
	for _, deployment := range slices.Compact(ids) {
		own, subscribed := groups[deployment]
		u := cmp.Or(usages[deployment], new(inventory.Usage))
		members := c.membersWith(deployment)
		hosted, err := d.hosted(ctx, c, members...)
		if err != nil {
			return out, err
		}
		left, err := v.count(ctx, deployment, slices.DeleteFunc(withOwed(own, u, members...), func(g wire.DrainGroup) bool { return !readable(g.Topic) }))
		if err != nil {
			return out, err
		}
		if len(members) > 0 {
			members[0].describe(&left, u, readable)
			addHosted(&left, hosted, readable)
		}
		if deployment != "" && subscribed || !left.Drained || len(left.Unrouted) > 0 {
			out.Deployments = append(out.Deployments, left)
		}
	}
	return out, nil
}
