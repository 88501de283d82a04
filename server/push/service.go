package push

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/internal/request"
	"tercet.dev/tercet/server/wire"
)

// writeAttempts is how often a change is attempted when it conflicts with a concurrent one.
const writeAttempts = 64

// Create creates or replaces the subscription of a topic, group and deployment; created reports which. When it returns, the groups exist,
// starting at w.Start, and every later publish will be pushed. With dryRun it only reports what would change.
func (d *Dispatcher) Create(ctx context.Context, w *wire.Subscription, dryRun bool) (out wire.Subscription, created, changed bool, err error) {
	s, err := fromWire(w, d.guard)
	if err != nil {
		return out, false, false, err
	}
	ctx, cancel := uncancelable(ctx)
	defer cancel()
	for range writeAttempts {
		old, err := find(ctx, d.backend, s.ID)
		if err != nil {
			return out, false, false, err
		}
		next := *s
		next.Park = s.Park.AtLevel(d.backend.Status().Level)
		next.CreatedAt = d.changeTime(old)
		next.ChangedAt = next.CreatedAt
		secret, reused, revision := "", false, uint64(0)
		if old != nil {
			next.CreatedAt, revision = old.CreatedAt, old.Revision
			if len(next.Secrets) == 0 || next.Secrets[0].Text == old.Secrets[0].Text {
				next.Secrets = old.Secrets
			} else if next.Source != "" && next.Source == old.Source { // a manifest and its application do not change at the same moment
				next.Secrets = rotated(old.Secrets, next.Secrets[0].Text, overlapDefault)
			}
			if next.same(old) {
				return old.toWire(), false, false, nil
			}
		}
		for _, setting := range settings.Subscriptions().Nonzero(s) {
			if err := d.needLevel(setting.Level, setting.Name); err != nil {
				return out, false, false, err
			}
		}
		if err := d.checkPreviews(ctx, s); err != nil {
			return out, false, false, err
		}
		if err := d.checkGroups(ctx, s); err != nil {
			return out, false, false, err
		}
		if dryRun {
			return next.toWire(), old == nil, true, nil
		}
		if len(next.Secrets) == 0 {
			c, err := d.catalog.load(ctx, d.backend)
			if err != nil {
				return out, false, false, err
			}
			next.Secrets, reused = c.secretsFor(&next)
			secret = next.Secrets[0].Text
		}
		if w.Start == "end" && old == nil {
			if err := createGroupsAtEnd(ctx, d.allCells(), s); err != nil {
				return out, false, false, err
			}
		}
		switch err := d.store(ctx, &next, revision); errs.CodeOf(err) {
		case errs.OK:
			out = next.toWire()
			out.Secret, out.SecretReused = secret, reused
			return out, old == nil, true, nil
		case errs.Conflict, errs.Precondition, errs.NotFound:
			continue
		default:
			return out, false, false, err
		}
	}
	return out, false, false, errs.New(errs.Conflict, "the subscription is being changed concurrently")
}

// needLevel returns an error unless the cluster has reached the feature level of a setting.
func (d *Dispatcher) needLevel(level uint32, what string) error {
	if max(d.backend.Status().Level, feature.Oldest) >= level { // this node may lag, but no leader serves below Oldest
		return nil
	}
	return errs.New(errs.Unsupported, "%s needs feature level %d: upgrade all nodes, then run tercet cluster finalize", what, level)
}

// createGroupsAtEnd creates a subscription's missing groups at the ends of their topics.
func createGroupsAtEnd(ctx context.Context, b Backend, s *Subscription) error {
	names, err := matches(ctx, b, s.Topic)
	if err != nil {
		return err
	}
	return concurrently(ctx, names, func(ctx context.Context, topic string) error {
		_, err := apply(ctx, b, &proto.GroupSet{Topic: topic, Group: s.Group, Create: true, Start: proto.Start{Kind: proto.StartEnd}})
		return err
	})
}

// uncancelable returns a context that keeps ctx's deadline but ignores its cancellation. A multi-step change must finish even if the client
// disconnects, or groups would keep settings that belong to no subscription.
func uncancelable(ctx context.Context) (context.Context, context.CancelFunc) {
	until, limited := ctx.Deadline()
	if !limited {
		until = time.Now().Add(commandTimeout)
	}
	return context.WithDeadline(context.WithoutCancel(ctx), until)
}

// store applies a subscription's settings to its consumer groups, then stores the subscription. If storing fails, it rolls the groups'
// settings back.
func (d *Dispatcher) store(ctx context.Context, next *Subscription, revision uint64) error {
	// Apply the settings to the consumer groups first, so that nothing is pushed under the old settings.
	err := d.configure(ctx, next, adding)
	if err == nil {
		err = put(ctx, d.backend, next, revision)
	}
	switch errs.CodeOf(err) {
	case errs.OK:
		d.confirmSettings(ctx, next)
		return nil
	case errs.Conflict, errs.Precondition, errs.NotFound:
		return err
	}
	// Use a new deadline, because an unavailable cluster may have used up the request's.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commandTimeout)
	defer cancel()
	now, e := find(ctx, d.backend, next.ID)
	if e == nil && now != nil && now.same(next) {
		next.Revision = now.Revision
		d.confirmSettings(ctx, next)
		return nil // the subscription was stored and only the reply was lost; an error would hide its new secret
	}
	if e == nil {
		e = d.configure(ctx, next, removed)
	}
	if e != nil {
		return errs.New(errs.OutcomeUnknown, "the subscription may not have been stored, but its settings may have been applied to its groups").With(err)
	}
	return err
}

// confirmSettings applies the group settings of a subscription again, because the leader may have reverted them before it was stored. If
// this fails, the push workers repair them.
func (d *Dispatcher) confirmSettings(ctx context.Context, stored *Subscription) {
	if err := d.configure(ctx, stored, added); err != nil {
		d.log.Warn("cannot confirm the settings of a subscription's groups", "subscription", stored.ID, "error", err)
	}
}

// A stage says how far a subscription's creation or deletion has got when its groups' settings are updated.
type stage int

const (
	adding  stage = iota // the subscription is about to be stored
	added                // the subscription has been stored
	removed              // the subscription has been deleted, or could not be stored
)

// configure updates the settings of the consumer groups of a subscription that is being added or removed.
func (d *Dispatcher) configure(ctx context.Context, sub *Subscription, at stage) error {
	err := d.configureHere(ctx, sub, at)
	if err == nil && at == adding {
		err = d.cells.CreateGroups(ctx, sub.Topic, sub.Group, false)
	}
	if err != nil {
		return err
	}
	if missed := d.configureOthers(ctx, sub, at); missed && at == adding {
		return d.cells.CreateGroups(ctx, sub.Topic, sub.Group, true)
	}
	return nil
}

// configureHere is configure for the topics of this cell.
func (d *Dispatcher) configureHere(ctx context.Context, sub *Subscription, at stage) error {
	now, err := apply(ctx, d.backend, &proto.Tick{}) // propose an empty command to learn a current log index; this node's applied index may lag
	if err != nil {
		return err
	}
	c, err := d.catalog.load(ctx, d.backend)
	if err != nil {
		return err
	}
	names, err := matches(ctx, d.backend, sub.Topic)
	if err != nil {
		return err
	}
	with := planFor(append(c.where(func(s *Subscription) bool { return s.ID != sub.ID }), sub), names)
	before, after := with, planFor(c.subs, names)
	if at == adding {
		before, after = after, before
	}
	after.withRosters(c.records)
	var changes []groupChange
	for _, topic := range with.topics[sub.ID] {
		key := groupKey{topic, sub.Group}
		changes = append(changes, groupChange{groupKey: key, before: before.settings[key], after: after.of(key), revision: now.Index,
			restartDelay: at != removed && sub.InitialDelay > 0})
	}
	return d.applyAll(ctx, changes)
}

// matches returns the existing topics that match a prefix pattern, or the pattern itself if it is an exact name.
func matches(ctx context.Context, b Backend, pattern string) ([]string, error) {
	if prefix, wild := strings.CutSuffix(pattern, "*"); wild {
		return topics(ctx, b, prefix)
	}
	return []string{pattern}, nil
}

// planFor assigns only the named topics to subscriptions.
func planFor(subs []*Subscription, names []string) *plan {
	known := make(map[string][]string)
	var fit []*Subscription
	for _, s := range subs {
		if prefix, wild := strings.CutSuffix(s.Topic, "*"); wild {
			known[prefix] = nil
			for _, n := range names {
				if Matches(s.Topic, n) {
					known[prefix] = append(known[prefix], n)
				}
			}
			fit = append(fit, s)
			continue
		}
		if slices.Contains(names, s.Topic) {
			fit = append(fit, s)
		}
	}
	return makePlan(fit, known)
}

// List returns up to limit subscriptions with IDs above after, in order. Their states are set only on the leader.
func (d *Dispatcher) List(ctx context.Context, after string, limit int) (wire.Subscriptions, error) {
	out := wire.Subscriptions{Subscriptions: []wire.Subscription{}}
	a, err := query.Read(ctx, d.backend, query.Documents{Table: Table, After: after, Max: limit})
	if err != nil {
		return out, err
	}
	for i := range a.Documents {
		s, err := decode(&a.Documents[i])
		if err != nil {
			continue
		}
		w := s.toWire()
		w.State = d.State(s.ID, s.Revision)
		out.Subscriptions = append(out.Subscriptions, w)
	}
	if n := len(a.Documents); a.More && n > 0 && !strings.HasPrefix(a.Documents[n-1].Key, recordPrefix) {
		out.Next = a.Documents[n-1].Key
	}
	return out, nil
}

// OfTopic returns the subscriptions that match a topic, without their state.
func (d *Dispatcher) OfTopic(ctx context.Context, topic string) (matching []wire.Subscription, _ error) {
	subs, err := d.catalog.list(ctx, d.backend)
	for _, s := range subs {
		if Matches(s.Topic, topic) {
			matching = append(matching, s.toWire())
		}
	}
	return matching, err
}

// Get returns one subscription.
func (d *Dispatcher) Get(ctx context.Context, id string) (wire.Subscription, error) {
	s, err := d.find(ctx, id)
	if err != nil {
		return wire.Subscription{}, err
	}
	w := s.toWire()
	w.State = d.State(s.ID, s.Revision)
	w.Effective = d.effective(ctx, &w)
	return w, nil
}

// effective returns a subscription's settings in force, or nil if its groups differ or cannot be read in time.
func (d *Dispatcher) effective(ctx context.Context, w *wire.Subscription) *wire.GroupSettings {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	b, t := d.allCells(), target{asked: settings.RequestOf(w, *cmp.Or(w.BatchSize, new(int64)))}
	names, err := matches(ctx, b, w.Topic)
	if err != nil {
		return nil
	}
	e := t.effectiveIn(nil)
	for i, topic := range names {
		g, err := groupOf(ctx, b, groupKey{topic, w.ConsumerGroup})
		previous := e.Group
		e = t.effectiveIn(g)
		if err != nil || i > 0 && len(settings.Subscriptions().Changed(&previous, &e.Group)) > 0 {
			return nil
		}
	}
	out := new(wire.GroupSettings)
	settings.Groups.Copy(out, &e.Group)
	out.ExcludeDeployments = append([]string{}, out.ExcludeDeployments...) // never null in JSON
	return out
}

func (d *Dispatcher) find(ctx context.Context, id string) (*Subscription, error) {
	s, err := find(ctx, d.backend, id)
	if err == nil && s == nil {
		err = errs.New(errs.NotFound, "there is no subscription %q", id)
	}
	return s, err
}

// Delete deletes a subscription. Its groups keep their positions, and messages in flight are settled as usual. Its limits are lifted, and
// its deployment's messages become visible to the group's other consumers.
func (d *Dispatcher) Delete(ctx context.Context, id string) error {
	ctx, cancel := uncancelable(ctx)
	defer cancel()
	gone, err := d.find(ctx, id)
	if err != nil {
		return err
	}
	return d.delete(ctx, gone, 0)
}

// delete deletes a subscription if it has the given revision (0: any).
func (d *Dispatcher) delete(ctx context.Context, gone *Subscription, revision uint64) error {
	if err := d.keepSecret(ctx, gone); err != nil {
		return err
	}
	if _, err := apply(ctx, d.backend, &proto.Document{Table: Table, Key: gone.ID, Delete: true, IfRevision: revision}); err != nil {
		return err
	}
	if err := d.configure(ctx, gone, removed); err != nil {
		return errs.New(errs.OutcomeUnknown, "the subscription was deleted, but its settings may remain on its groups").With(err)
	}
	return nil
}

// Rotate gives a subscription a new signing secret. Pushes are also signed with the old secrets until the overlap period ends.
func (d *Dispatcher) Rotate(ctx context.Context, id string, r wire.RotateSecret) (wire.Subscription, error) {
	var out wire.Subscription
	overlap := *cmp.Or(r.OverlapSeconds, new(overlapDefault))
	if overlap < 0 || overlap > overlapMax {
		return out, errs.New(errs.InvalidBody, "overlapSeconds must be from 0 to %d", overlapMax)
	}
	secret := r.Secret
	if secret == "" {
		secret = newSecret()
	} else if _, err := secretKey(secret); err != nil {
		return out, errs.New(errs.InvalidBody, "secret: %v", err)
	}
	for range writeAttempts {
		old, err := d.find(ctx, id)
		if err != nil {
			return out, err
		}
		next := *old
		next.ChangedAt = d.changeTime(old)
		next.Secrets = rotated(old.Secrets, secret, overlap)
		switch err := put(ctx, d.backend, &next, old.Revision); errs.CodeOf(err) {
		case errs.OK:
			out = next.toWire()
			out.Secret = secret
			return out, nil
		case errs.Conflict, errs.Precondition, errs.NotFound:
			continue
		default:
			return out, err
		}
	}
	return out, errs.New(errs.Conflict, "the subscription is being changed concurrently")
}

// State returns the state of a subscription's revision, or nil if this node is not pushing it.
func (d *Dispatcher) State(id string, revision uint64) *wire.SubscriptionState {
	if f := d.runnerOf(id); f != nil && f.sub.Revision == revision {
		return d.stateOf(f)
	}
	return nil
}

func (d *Dispatcher) runnerOf(id string) *runner {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.runners[id]
}

func (d *Dispatcher) stateOf(f *runner) *wire.SubscriptionState {
	d.resolveLimit(f)
	// A spread topic is counted by one of its cells.
	homes := slices.DeleteFunc(d.workersOf(f), func(l *topicWorker) bool { return !d.cells.IsHome(l.topic) })
	s, reason := d.snapshotOf(f)
	var last recentError
	if len(s.recent) > 0 {
		last = s.recent[0]
	}
	return &wire.SubscriptionState{
		State: s.state, BlockedReason: reason, Breaker: s.breaker, OpenSince: text(s.openSince), NextProbe: text(s.nextProbe), Inflight: s.inflight, Limit: s.limit, Stalled: s.stalled,
		Topics: len(homes), Requests: s.requests, Succeeded: s.succeeded, Failed: s.failed, LastError: last.reason, LastErrorAt: text(last.at),
		RecentRequests: s.health.count, RecentFailed: s.health.failed(),
		RecentErrors: s.recent.document(), LastPushAt: text(s.lastPushAt), OldestPushAt: text(f.http.oldest()),
	}
}

func text(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return request.FormatTime(t.UnixMilli())
}
