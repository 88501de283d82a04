package push

import (
	"context"
	"maps"
	"slices"

	"tercet.dev/tercet/server/wire"
)

// hosted counts the messages of other deployments that are pushed to the hosts' URLs, after a hand-over or the reuse of a URL.
// Call it before counting the hosts' own messages, which the handlers of these may publish.
func (d *Dispatcher) hosted(ctx context.Context, c *catalog, hosts ...member) (left []wire.HostedMessages, _ error) {
	if c.guests == nil {
		c.guests = c.routing(nil).Guests()
	}
	deployments, isGuest := map[string]bool{}, map[string]bool{}
	for _, host := range hosts {
		for _, s := range c.guests[host.Deployment] {
			deployments[s.DeploymentID], isGuest[SubscriptionID(s.Topic, s.ConsumerGroup, s.DeploymentID)] = true, true
		}
	}
	for _, id := range slices.Sorted(maps.Keys(deployments)) {
		v, err := d.surveyOf(ctx, c.where(func(s *Subscription) bool { return s.Deployment == id }))
		if err != nil {
			return nil, err
		}
		groups := slices.DeleteFunc(v.groupsOf(v.subs...), func(g wire.DrainGroup) bool { return !isGuest[g.SubscriptionID] })
		counted, err := v.count(ctx, id, groups)
		if err != nil {
			return nil, err
		}
		if !counted.Drained {
			left = append(left, wire.HostedMessages{DeploymentID: id, Groups: counted.Groups})
		}
	}
	return left, nil
}

// addHosted adds the hosted messages of the readable topics to a deployment's count.
func addHosted(out *wire.DeploymentDrain, hosted []wire.HostedMessages, readable func(topic string) bool) {
	for _, h := range hosted {
		h.Groups = slices.DeleteFunc(h.Groups, func(g wire.DrainGroup) bool { return !readable(g.Topic) })
		if len(h.Groups) > 0 {
			out.Hosted, out.Drained = append(out.Hosted, h), false
		}
	}
}

func anyTopic(string) bool { return true }
