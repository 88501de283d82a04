package push

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/internal/application"
	"tercet.dev/tercet/server/internal/planner"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// recordPrefix begins the keys of applications' records in Table, and sorts after every subscription.
// They share the table so that cells copy and restore both together.
const recordPrefix = "~application/"

// A catalog is the content of Table.
type catalog struct {
	subs    []*Subscription // sorted by ID
	records []*application.Record
	// guests caches planner.Routing.Guests.
	guests map[*application.Deployment][]*planner.Subscription
}

// record returns an application's record, or nil.
func (c *catalog) record(name string) *application.Record {
	if i := slices.IndexFunc(c.records, func(r *application.Record) bool { return r.Name == name }); i >= 0 {
		return c.records[i]
	}
	return nil
}

func (c *catalog) where(wanted func(*Subscription) bool) []*Subscription {
	return slices.DeleteFunc(slices.Clone(c.subs), func(s *Subscription) bool { return !wanted(s) })
}

func (s *Subscription) route() application.Route { return application.RouteOf(s.Topic, s.Group) }

// editRecord changes an application's record, and stores it if it differs. A new one has no Revision.
// A record is deleted once its last deployment is forgotten.
func (d *Dispatcher) editRecord(ctx context.Context, name string, edit func(*catalog, *application.Record) error) error {
	for range writeAttempts {
		c, err := load(ctx, d.backend)
		if err != nil {
			return err
		}
		r := c.record(name)
		if r == nil {
			r = &application.Record{Name: name, Secret: newSecret()}
		}
		hadRetired := slices.ContainsFunc(r.Deployments, func(d *application.Deployment) bool { return d.RetiredAt > 0 })
		before, _ := r.Encode() // it is stored or empty, so it fits
		if err := edit(c, r); err != nil {
			return err
		}
		value, err := r.Encode()
		if err != nil || bytes.Equal(before, value) {
			return err
		}
		write := &proto.Document{Table: Table, Key: recordPrefix + name, Value: value, IfRevision: r.Revision, IfAbsent: r.Revision == 0}
		if hadRetired && len(r.Deployments) == 0 {
			write.Value, write.Delete = nil, true
		}
		if _, err := apply(ctx, d.backend, write); errs.CodeOf(err) != errs.Conflict && errs.CodeOf(err) != errs.NotFound {
			return err
		}
	}
	return errs.New(errs.Conflict, "the application is being changed concurrently")
}

// serveApplication records a manifest. When it returns, the groups of the cells that are up have their rosters.
func (d *Dispatcher) serveApplication(call *server.Call) (int, any, error) {
	var m wire.Application
	if err := call.Decode(&m); err != nil {
		return 0, nil, err
	}
	if err := checkApplication(&m); err != nil {
		return 0, nil, err
	}
	for _, deployment := range m.Deployments {
		for _, route := range deployment.Routes {
			if err := allowsSource(call, m.Source, route.Topic); err != nil {
				return 0, nil, err
			}
		}
	}
	ctx := call.Context()
	clock, err := d.inventoryHere(ctx, inventory.Request{})
	if err != nil {
		return 0, nil, err
	}
	err = d.editRecord(ctx, m.Source, func(c *catalog, r *application.Record) error {
		c.adoptSubscriptions(r, &m, clock.Now)
		before := allowsApplication(call, r)
		r.Apply(&m, clock.Now)
		c.adoptSecret(r)
		if _, err := r.Encode(); err != nil || call.Query().Get("dryRun") != "true" {
			return cmp.Or(before, allowsApplication(call, r), err)
		}
		return cmp.Or(before, allowsApplication(call, r), errDryRun)
	})
	if err == nil {
		if err := d.moveFollowing(ctx, m.Source); err != nil { // the retirer tries again
			d.log.Warn("cannot move the subscriptions for messages that follow", "application", m.Source, "error", err)
		}
		d.reconcileEverywhere(ctx)
	} else if errors.Is(err, errDryRun) {
		err = nil
	}
	return http.StatusNoContent, nil, err
}

// errDryRun ends an edit without storing it.
var errDryRun = errors.New("dry run")

func checkApplication(m *wire.Application) error {
	if m.Source == "" || len(m.Source) > sourceBytesMax || strings.ContainsRune(m.Source, 0) {
		return errs.New(errs.InvalidBody, "source must have 1 to %d bytes, and no NUL", sourceBytesMax)
	}
	seen := map[string]bool{}
	for _, d := range m.Deployments {
		if d.ID != "" && !request.ValidName(d.ID) || seen[d.ID] {
			return errs.New(errs.InvalidBody, "deploymentId %.300q must be unique, with up to %d characters from A-Z a-z 0-9 _ -", d.ID, limits.NameBytesMax)
		}
		if d.ID == wire.FollowDeployment {
			return errs.New(errs.InvalidBody, "deploymentId %s is reserved for the messages that follow the current deployment", d.ID)
		}
		seen[d.ID] = true
		for _, r := range d.Routes {
			if !validPattern(r.Topic) || !request.ValidName(r.ConsumerGroup) || r.Endpoint == "" || len(r.Endpoint) > urlBytesMax {
				return errs.New(errs.InvalidBody, "a route of deployment %q needs the topic, consumerGroup and endpoint of a valid subscription", d.ID)
			}
		}
	}
	return nil
}

// allowsApplication returns an error unless the client could create the subscriptions of every deployment.
func allowsApplication(call *server.Call, r *application.Record) error {
	for _, d := range r.Deployments {
		for route := range d.Routes {
			if call.Allows(server.Admin, route.Pattern()) != nil || call.Allows(server.Receive, route.Pattern()) != nil {
				return errs.New(errs.Forbidden, "the token needs the scopes admin and receive for every topic of application %q", r.Name)
			}
		}
	}
	return nil
}

// adoptSubscriptions adds the subscriptions that were applied without a record, as by release 0.5.0.
func (c *catalog) adoptSubscriptions(r *application.Record, m *wire.Application, now int64) {
	for _, s := range c.where(func(s *Subscription) bool { return s.Source == r.Name }) {
		d := r.Deployment(s.Deployment)
		if d != nil && (d.Routes[s.route()] != "" || s.Retiring && d.PrunedAt == 0 && r.Revision > 0) {
			continue
		}
		r.Add(s.Deployment, s.route(), endpointOf(s, m))
		if added := r.Deployment(s.Deployment); !s.Retiring {
			added.PrunedAt, added.RetiredAt = 0, 0
		} else if d == nil {
			added.PrunedAt = max(now, 1)
		}
		if r.Revision == 0 {
			// Vercel derives a group's name from a file's path. The manifest corrects this for its own routes.
			r.Known(s.route()).Vercel = strings.Contains(s.Group, "_S") && strings.Contains(s.Group, "_D")
			r.PartialUntil = now + limits.VercelRetentionMax.Milliseconds()
		}
	}
}

// endpointOf returns the manifest's app under which a subscription's URL lies, or else that URL.
func endpointOf(s *Subscription, m *wire.Application) string {
	for _, d := range m.Deployments {
		for _, r := range d.Routes {
			if app := strings.TrimRight(r.Endpoint, "/"); r.Vercel && strings.HasPrefix(s.URL, app+"/api/") {
				return app
			}
		}
	}
	return strings.TrimRight(s.URL, "/")
}

// reconcileSubject names the request that has a cell's leader act on the current catalog.
const reconcileSubject = "push reconcile"

func (d *Dispatcher) answerReconcile([]byte) ([]byte, error) {
	ctx, cancel := context.WithTimeout(d.life, commandTimeout)
	defer cancel()
	if term, ok := d.backend.Leading(); ok {
		return nil, d.reconcile(ctx, term)
	}
	return nil, nil
}

// reconcileEverywhere waits briefly for the leaders, which would also reconcile without being asked.
func (d *Dispatcher) reconcileEverywhere(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	_, _ = d.backend.AskLeader(ctx, reconcileSubject, nil)
	_, _ = d.cells.AskOtherLeaders(ctx, reconcileSubject, nil)
}
