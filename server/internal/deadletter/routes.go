package deadletter

import (
	"cmp"
	"context"

	"tercet.dev/tercet/server/wire"
)

// Subscriptions lists the push subscriptions. *push.Dispatcher implements it.
type Subscriptions interface {
	OfTopic(ctx context.Context, topic string) ([]wire.Subscription, error)
}

// routes says which deployments' messages a topic pushes. A pinned subscription gets only its own deployment's, so
// it would miss the notice of a message that an older deployment or another application has sent.
type routes struct {
	topic string
	subs  []wire.Subscription
}

func readRoutes(ctx context.Context, from Subscriptions, topic string) (routes, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	subs, err := from.OfTopic(ctx, topic)
	return routes{topic, subs}, err
}

// deploymentFor returns a notice's deployment, given the failed message's and the time of its failure. Idempotency keys
// are per deployment, so a retry must get the same result even after a rollout. The subscriptions at the time of the
// failure therefore decide, and later ones only if none of those takes the notice.
func (r routes) deploymentFor(failed, failedAt string) string {
	var then []wire.Subscription
	for _, s := range r.subs {
		if s.CreatedAt <= failedAt { // the times are in UTC and of equal length
			s.Retiring = s.Retiring && s.ChangedAt <= failedAt
			then = append(then, s)
		}
	}
	return cmp.Or(subscriber(then, failed), subscriber(r.subs, failed), failed)
}

// subscriber returns the preferred deployment if it subscribes, or else the last one to subscribe, or "". It passes over
// a deployment that shares a group with an unpinned subscription, as a branch may with production, because it would take
// that subscription's notices.
func subscriber(subs []wire.Subscription, preferred string) string {
	unpinned, shares := map[string]bool{}, map[string]bool{}
	for _, s := range subs {
		switch s.DeploymentID {
		case "":
			unpinned[s.ConsumerGroup] = true
		case preferred:
			return preferred
		}
	}
	for _, s := range subs {
		if unpinned[s.ConsumerGroup] {
			shares[s.DeploymentID] = true
		}
	}
	var newest wire.Subscription
	for _, s := range subs {
		if !s.Retiring && !shares[s.DeploymentID] && s.CreatedAt > newest.CreatedAt {
			newest = s
		}
	}
	return newest.DeploymentID
}
