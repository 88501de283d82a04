package doctor

import (
	"fmt"
	"strings"

	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/server/wire"
)

// requireOfSubscriptions fails each bad subscription that is not retiring. It returns ok if there are subscriptions.
func (f *Facts) requireOfSubscriptions(report report, bad func(wire.Subscription) bool, problem, fix, ok string) string {
	if f.SubscriptionsErr != nil {
		report(Unchecked, fmt.Sprintf("subscriptions were not checked: %v", f.SubscriptionsErr), uncheckedFix)
	}
	if len(f.Subscriptions) == 0 {
		return ""
	}
	for _, s := range f.Subscriptions {
		if !s.Retiring && bad(s) {
			report(failureIn(s.Topic), fmt.Sprintf("subscription %s (topic %q, group %q) %s", s.ID, s.Topic, routefile.Label(s.ConsumerGroup), problem), fix)
		}
	}
	return ok
}

func checkPushAllow(f *Facts, report report) string {
	refused := func(s wire.Subscription) bool {
		return s.State != nil && strings.Contains(s.State.LastError, "--push-allow")
	}
	return f.requireOfSubscriptions(report, refused, "has an endpoint that the nodes may not push to",
		"list its network in --push-allow on every node", "no push was refused for its address")
}

func checkManifests(f *Facts, report report) string {
	return f.requireOfSubscriptions(report, func(s wire.Subscription) bool { return s.Source == "" }, "has no source",
		"declare it in a manifest with a source, and run `tercet apply --prune -f FILE` in each rollout", "every subscription has a source")
}
