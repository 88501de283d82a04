package planner

import (
	"fmt"
	"net/url"
	"slices"
	"strings"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/preview"
)

// sourceCollision finds a manifest that seems to have another application's source, as when two projects have the
// same package name, or a preview lacks its name. It would delete or replace that application's subscriptions.
func (c *change) sourceCollision() []wire.Finding {
	if c.before.Rehearsal != nil {
		return nil // the copy of the application has its own host and secret
	}
	current := where(c.before.subs, func(s *Subscription) bool { return c.owns(s) && !s.Retiring })
	continued := func(old *Subscription) bool { return c.keepsTopic(old) || c.keepsEndpoint(old) }
	if c.Prune && len(current) > 0 && len(c.listed) > 0 && !slices.ContainsFunc(current, continued) {
		message := fmt.Sprintf("the source %q may belong to another application, which would get no more messages: the manifest has none of its topics", c.Source)
		return []wire.Finding{c.listed[0].finding(wire.FindingShared, wire.SeverityError, message,
			"if this is a different application, give its manifest a `source` of its own")}
	}
	if c.isPreview() {
		return nil
	}
	for _, s := range where(c.listed, func(s *Subscription) bool { return s.DeploymentID == "" }) {
		for _, old := range current {
			if c.replaces(s, old) && urlHost(s) != urlHost(old) {
				message := fmt.Sprintf("group %s moves from %s to %s, as it would if this were a preview, or another application with the source %q",
					label(old.ConsumerGroup), urlHost(old), urlHost(s), c.Source)
				return []wire.Finding{s.finding(wire.FindingShared, wire.SeverityError, message,
					"in a preview, set "+preview.Variable+"; give a different application a `source` of its own")}
			}
		}
	}
	return nil
}

// isPreview reports whether the source is a preview's, each of whose deployments may have a new host and secret.
func (c *change) isPreview() bool { return preview.Has(c.Source) }

// keepsEndpoint reports whether the manifest has a stored subscription's host and secret, as far as a rollout keeps those.
func (c *change) keepsEndpoint(old *Subscription) bool {
	return slices.ContainsFunc(c.listed, func(s *Subscription) bool {
		if urlHost(s) == urlHost(old) {
			// Without a secret, only the URL tells two applications on one host apart.
			return s.Secret == "" && s.URL == old.URL || s.Secret == old.Secret || c.isPreview()
		}
		return (s.DeploymentID != "" || c.isPreview()) && s.Secret == old.Secret
	})
}

// keepsTopic reports whether the manifest subscribes to any topic of a stored subscription.
func (c *change) keepsTopic(old *Subscription) bool {
	return slices.ContainsFunc(c.listed, func(s *Subscription) bool { return s.takes(old.Topic) || old.takes(s.Topic) })
}

// replaces reports whether s overwrites a stored subscription, or is created on its topic while it is deleted.
func (c *change) replaces(s, old *Subscription) bool {
	return s.Topic == old.Topic && (s.key() == old.key() || c.before.byKey[s.key()] == nil && c.after.byKey[old.key()] == nil)
}

// urlHost returns the host and port that a subscription pushes to.
func urlHost(s *Subscription) string {
	u, err := url.Parse(s.URL)
	if err != nil {
		return ""
	}
	return strings.ToLower(u.Host)
}
