package push

import (
	"context"
	"slices"
	"strings"
	"sync"

	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/raft"
	"tercet.dev/tercet/server/wire"
)

// holdCheck rejects a publish that asks to lease its own message in a group other than the one that a subscription pushes, because the
// publisher and the subscription would both process the message. It runs on every node, and caches the subscriptions.
type holdCheck struct {
	backend Backend
	cells   Cells
	catalog catalogCache
	changed <-chan struct{}

	mu     sync.Mutex
	subs   []*Subscription
	loaded bool
}

func newHoldCheck(life context.Context, b Backend, cells Cells) *holdCheck {
	changed, cancel := b.Watch(raft.WatchDocuments, Table)
	context.AfterFunc(life, cancel)
	return &holdCheck{backend: b, cells: cells, changed: changed}
}

// subscriptions returns the cached list, which may be stale. With fresh set, it reads the leader's current list.
func (h *holdCheck) subscriptions(ctx context.Context, fresh bool) ([]*Subscription, error) {
	if fresh {
		return h.catalog.list(ctx, h.backend)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	select {
	case <-h.changed:
		h.loaded = false
	default:
	}
	var err error
	if !h.loaded {
		h.subs, err = h.catalog.list(ctx, h.backend)
		h.loaded = err == nil
	}
	return h.subs, err
}

func (h *holdCheck) check(ctx context.Context, topic, group, deployment string) error {
	var groups []string
	for _, fresh := range []bool{false, true} { // check the cached subscriptions first, and the leader's current ones before rejecting
		subs, err := h.subscriptions(ctx, fresh)
		if err != nil {
			return err
		}
		var subscribed bool
		groups, subscribed = pushedGroups(subs, topic, group, deployment)
		if len(groups) == 0 || slices.Contains(groups, group) {
			return nil
		}
		// A publisher may lease its message in an existing group that has no push subscription, because such a group's consumers poll.
		if !subscribed {
			_, err := query.Read(ctx, allCells{cells: h.cells}, query.Group{Topic: topic, Group: group})
			if !missing(err) {
				return err
			}
		}
	}
	slices.Sort(groups)
	return errs.New(errs.InvalidHeader, "%s names the group %s, but the message would be pushed to: %.500s",
		wire.HeaderHoldGroup, group, strings.Join(slices.Compact(groups), ", "))
}

// prioritizes reports whether a subscription to a topic delivers by priority. With a pattern, it has no group before the
// topic's first message.
func (h *holdCheck) prioritizes(ctx context.Context, topic string) (bool, error) {
	subs, err := h.subscriptions(ctx, true)
	return slices.ContainsFunc(subs, func(s *Subscription) bool {
		asked, _ := s.keySettings()
		return Matches(s.Topic, topic) && settings.Prioritized(&asked)
	}), err
}

// pushedGroups returns the groups that are subscribed to a topic for a deployment, or for any if it is empty. subscribed reports
// whether the named group has a subscription to the topic, for whichever deployment.
func pushedGroups(subs []*Subscription, topic, group, deployment string) (groups []string, subscribed bool) {
	for _, s := range subs {
		if Matches(s.Topic, topic) {
			subscribed = subscribed || s.Group == group
			// An application's route gets its subscription for messages that follow only after the first of them.
			follows := deployment == wire.FollowDeployment && s.Source != "" && !s.Retiring
			if deployment == "" || s.Deployment == "" || s.Deployment == deployment || follows {
				groups = append(groups, s.Group)
			}
		}
	}
	return groups, subscribed
}
