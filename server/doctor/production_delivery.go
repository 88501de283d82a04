package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/proto/census"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/shell"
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

// losesFailures reports whether a polling group drops a failed message, or may keep it only for minutes.
func losesFailures(g *wire.Group) bool {
	s := &g.Settings
	return g.SubscriptionSettings == nil && g.Name != census.UnroutedGroup && (!s.Park || s.MaxDeliveries > 0 && s.ParkedRetentionSeconds == 0)
}

func checkParking(f *Facts, report report) string {
	const ok = "failed messages are kept as dead letters"
	drops := func(s wire.Subscription) bool { return !s.Park && (s.Effective == nil || !s.Effective.Park) }
	f.requireOfSubscriptions(report, drops, "loses the messages that keep failing", "set park: true in its manifest, and apply that", ok)
	if f.GroupsErr != nil {
		report(Unchecked, fmt.Sprintf("groups were not checked: %v", f.GroupsErr), uncheckedFix)
	}
	slices.SortFunc(f.UnparkedGroups, func(a, b wire.Group) int { return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Name, b.Name)) })
	streams, http := len(f.valkeyNodes()) > 0, f.usesHTTP()
	for _, g := range f.UnparkedGroups {
		name := routefile.Label(g.Name)
		subject := fmt.Sprintf("group %q of topic %q", name, g.Topic)
		fix := "run " + shell.Code("tercet group set %s %s --park --parked-retention 168h", g.Topic, name)
		switch {
		case f.isOutbox(g.Topic):
		case g.Settings.Park:
			report(failureIn(g.Topic), subject+" keeps a dead letter only until its message expires", fix)
		case g.Settings.MaxDeliveries > 0 || !streams:
			report(failureIn(g.Topic), subject+" loses the messages that keep failing", fix)
		case http: // entries of XADD do not expire, and the group does not say which kind it gets
			report(Unchecked, subject+" has no park, which it needs if its messages have a retention", fix)
		}
	}
	if !http {
		return ""
	}
	return ok
}
