// Package planner answers three questions about push deliveries: what will run again, what will nobody get, and
// which old deployment must keep running. It compares who gets each message before and after a change, and counts
// messages only where that differs. It changes nothing.
package planner

import (
	"cmp"
	"slices"
	"strings"

	"tercet.dev/tercet/server/internal/application"
	"tercet.dev/tercet/server/wire"
)

// A Subscription is a stored or a planned one.
type Subscription struct {
	wire.PlanSubscription
	Source   string
	Retiring bool
	// MaxDeliveries is a stored subscription's own limit.
	MaxDeliveries int64
	// listed is set for a subscription of the manifest that is being planned.
	listed bool
}

// A key identifies a subscription.
type key struct {
	route      application.Route
	deployment string
}

func (s *Subscription) route() application.Route {
	return application.RouteOf(s.Topic, s.ConsumerGroup)
}
func (s *Subscription) key() key { return key{s.route(), s.DeploymentID} }

// takes reports whether the subscription matches a topic, or all topics of a pattern.
func (s *Subscription) takes(topic string) bool {
	prefix, wild := strings.CutSuffix(s.Topic, "*")
	return topic == s.Topic || wild && strings.HasPrefix(topic, prefix)
}

// covers reports whether the subscription accepts a deployment's messages.
func (s *Subscription) covers(deployment string) bool {
	return s.DeploymentID == "" || s.DeploymentID == deployment
}

func (s *Subscription) finding(kind, severity, message, fix string) wire.Finding {
	return wire.Finding{Kind: kind, Severity: severity, Message: message, Fix: fix,
		Topic: s.Topic, ConsumerGroup: s.ConsumerGroup, DeploymentID: s.DeploymentID}
}

// A Routing says which code gets each message.
type Routing struct {
	// Rehearsal is push.Options.Rehearsal.
	Rehearsal func(url string) bool

	subs      []*Subscription
	schedules []wire.PlanSchedule
	records   map[string]*application.Record

	byKey map[key]*Subscription
	// byTopic has the subscriptions to a name, and wild those to a prefix.
	byTopic map[string][]*Subscription
	wild    []*Subscription
	// hosts has the deployment that was last applied at each endpoint, whose code therefore runs there.
	hosts map[endpoint]*application.Deployment
	// vercel has the subscriptions that come from a vercel.json.
	vercel map[*Subscription]bool
}

type endpoint struct{ source, url string }

// NewRouting indexes a cluster's configuration. A record replaces an earlier one of the same name.
func NewRouting(subs []*Subscription, records []*application.Record, schedules []wire.PlanSchedule) *Routing {
	r := &Routing{subs: subs, schedules: schedules, records: map[string]*application.Record{}, byKey: map[key]*Subscription{},
		byTopic: map[string][]*Subscription{}, hosts: map[endpoint]*application.Deployment{}, vercel: map[*Subscription]bool{}}
	for _, app := range records {
		r.records[app.Name] = app
	}
	for _, s := range subs {
		known := r.record(s.Source).Known(s.route())
		r.byKey[s.key()], r.vercel[s] = s, known != nil && known.Vercel
		if strings.HasSuffix(s.Topic, "*") {
			r.wild = append(r.wild, s)
		} else {
			r.byTopic[s.Topic] = append(r.byTopic[s.Topic], s)
		}
	}
	for name, app := range r.records {
		for _, d := range app.Deployments {
			for _, url := range d.Routes {
				r.hosts[endpoint{name, url}] = d
			}
		}
	}
	return r
}

// record returns an application's record, or an empty one.
func (r *Routing) record(source string) *application.Record {
	return cmp.Or(r.records[source], new(application.Record))
}

func where(subs []*Subscription, wanted func(*Subscription) bool) (found []*Subscription) {
	for _, s := range subs {
		if wanted(s) {
			found = append(found, s)
		}
	}
	return found
}

// on returns the subscriptions that take a topic.
func (r *Routing) on(topic string) []*Subscription {
	return append(where(r.wild, func(s *Subscription) bool { return s.takes(topic) }), r.byTopic[topic]...)
}

// handler returns the subscription that pushes a deployment's messages in a group, or nil.
func (r *Routing) handler(topic, group, deployment string) (best *Subscription) {
	for _, s := range r.on(topic) {
		switch {
		case s.ConsumerGroup != group || !s.covers(deployment):
		case best == nil, best.DeploymentID == "" && s.DeploymentID != "":
			best = s
		case best.DeploymentID == s.DeploymentID && application.Narrower(s.Topic, best.Topic):
			best = s
		}
	}
	return best
}

// reaches reports whether some code gets a deployment's messages in a group.
func (r *Routing) reaches(topic, group, deployment string) bool {
	return r.works(r.handler(topic, group, deployment))
}

// lasts reports whether a subscription works and is not about to be deleted.
func (r *Routing) lasts(s *Subscription) bool { return !s.Retiring && r.works(s) }

// serves reports whether a lasting subscription takes a deployment's future messages to a topic.
func (r *Routing) serves(topic, deployment string) bool {
	return slices.ContainsFunc(r.on(topic), func(s *Subscription) bool { return s.covers(deployment) && r.lasts(s) })
}

// host returns the deployment whose code runs at a subscription's URL, or nil if that is unknown.
func (r *Routing) host(s *Subscription) *application.Deployment {
	for url := s.URL; strings.Contains(url, "://"); url = url[:strings.LastIndexByte(url, '/')] {
		if d := r.hosts[endpoint{s.Source, url}]; d != nil {
			if s.DeploymentID == "" && d.PrunedAt > 0 {
				return nil // a pruned deployment without an ID leaves the record, and may have come later
			}
			return d
		}
		if !r.vercel[s] && !strings.HasSuffix(url, "/") {
			break
		}
	}
	return nil
}

// Guests returns, for each deployment, the subscriptions of other deployments whose pushes its code gets.
func (r *Routing) Guests() map[*application.Deployment][]*Subscription {
	guests := map[*application.Deployment][]*Subscription{}
	for _, s := range r.subs {
		if host := r.host(s); host != nil && host.ID != s.DeploymentID && r.works(s) {
			guests[host] = append(guests[host], s)
		}
	}
	return guests
}

// omitted reports whether the last manifest of a subscription's deployment lacked it.
func (r *Routing) omitted(s *Subscription) bool {
	d := r.record(s.Source).Deployment(s.DeploymentID)
	return d != nil && (d.Routes[s.route()] == "" || slices.Contains(d.Omitted, s.route()))
}

// confirmed reports whether a subscription works, and its deployment's last manifest had it.
func (r *Routing) confirmed(s *Subscription) bool { return r.works(s) && !r.omitted(s) }

// works reports whether a subscription exists, and the code at its URL has its route. Only a vercel.json can show that
// it has not.
func (r *Routing) works(s *Subscription) bool {
	if s == nil || s.listed || !r.vercel[s] {
		return s != nil
	}
	host := r.host(s)
	if host == nil || host.ID == s.DeploymentID && !r.omitted(s) {
		return true
	}
	here, elsewhere := false, false
	for route, url := range host.Routes {
		if slices.Contains(host.Omitted, route) {
			continue
		}
		if !strings.HasPrefix(s.URL, url+"/") {
			elsewhere = true
			continue
		}
		same := route == s.route()
		if own := r.byKey[key{route, host.ID}]; own != nil && strings.HasPrefix(own.URL, url+"/") {
			same = sameURL(own, s)
		}
		if same {
			return true
		}
		here = true
	}
	return elsewhere && !here // the deployment has moved, and its former code may still run here
}

func sameURL(a, b *Subscription) bool {
	return strings.TrimRight(a.URL, "/") == strings.TrimRight(b.URL, "/")
}

// oldCode returns the pruned deployment that a subscription pushes to. ok is false if it pushes to current code.
func (r *Routing) oldCode(s *Subscription) (deployment string, ok bool) {
	if !s.Retiring || !r.works(s) {
		return "", false
	}
	if host := r.host(s); host != nil {
		return host.ID, host.PrunedAt > 0
	}
	return s.DeploymentID, !slices.ContainsFunc(r.subs, func(o *Subscription) bool {
		return !o.Retiring && o.Source == s.Source && (sameURL(o, s) || o.DeploymentID == s.DeploymentID && !r.vercel[s])
	})
}
