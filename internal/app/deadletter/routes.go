package deadletter

import (
	"context"

	"tercet.dev/tercet/server/push"
	"tercet.dev/tercet/server/wire"
)

// Subscriptions lists the push subscriptions. *push.Dispatcher implements it.
type Subscriptions interface {
	List(ctx context.Context, after string, limit int) (wire.Subscriptions, error)
}

// routes says which deployments' messages a topic pushes. A pinned subscription gets only its own deployment's, so
// it would miss the notice of a message that an older deployment or another application has sent.
type routes struct {
	topic string
	// pinned has the deployments with a subscription to the topic.
	pinned map[string]bool
	// current is the deployment that gets all other notices, if there is one.
	current string
}

func readRoutes(ctx context.Context, from Subscriptions, topic string) (routes, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	var subs []wire.Subscription
	for after, more := "", true; more; more = after != "" {
		page, err := from.List(ctx, after, pageMax)
		if err != nil {
			return routes{}, err
		}
		for _, s := range page.Subscriptions {
			if push.Matches(s.Topic, topic) {
				subs = append(subs, s)
			}
		}
		after = page.Next
	}
	return newRoutes(topic, subs), nil
}

// newRoutes makes the last deployment to subscribe the current one. It passes over a deployment that shares a group
// with an unpinned subscription, as a branch may with production, because it would take that subscription's notices.
func newRoutes(topic string, subs []wire.Subscription) routes {
	r, unpinned, shares := routes{topic: topic, pinned: map[string]bool{}}, map[string]bool{}, map[string]bool{}
	for _, s := range subs {
		if s.DeploymentID == "" {
			unpinned[s.ConsumerGroup] = true
		} else {
			r.pinned[s.DeploymentID] = true
		}
	}
	for _, s := range subs {
		if unpinned[s.ConsumerGroup] {
			shares[s.DeploymentID] = true
		}
	}
	newest := "" // the times are in UTC and of equal length
	for _, s := range subs {
		if !s.Retiring && !shares[s.DeploymentID] && s.CreatedAt > newest {
			r.current, newest = s.DeploymentID, s.CreatedAt
		}
	}
	return r
}

// deploymentFor returns a notice's deployment, given that of the failed message. Idempotency keys are per
// deployment, so the result depends on nothing but the subscriptions.
func (r routes) deploymentFor(failed string) string {
	if r.pinned[failed] || r.current == "" {
		return failed
	}
	return r.current
}
