package push

import (
	"context"
	"slices"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server"
	"tercet.dev/tercet/server/internal/application"
	"tercet.dev/tercet/server/wire"
)

// routeSecrets returns the secrets that a route of an application last used, or nil.
func (c *catalog) routeSecrets(r *application.Record, known *application.KnownRoute) []Secret {
	var last *Subscription
	for _, s := range c.subs {
		if s.Source != r.Name || s.route() != known.Route {
			continue
		}
		if last == nil || last.Retiring && !s.Retiring || last.Retiring == s.Retiring && last.ChangedAt < s.ChangedAt {
			last = s
		}
	}
	switch {
	case last != nil:
		return last.Secrets
	case known.Secret != "":
		return []Secret{{Text: known.Secret}}
	}
	return nil
}

// secretsFor returns the secrets of a new subscription that names none: its route's, else its
// application's, else a random one. reused is set if they have signed pushes before.
func (c *catalog) secretsFor(s *Subscription) (secrets []Secret, reused bool) {
	if r := c.record(s.Source); r != nil && r.Known(s.route()) != nil {
		known := r.Known(s.route())
		secrets = c.routeSecrets(r, known)
		if secrets != nil {
			return secrets, true
		}
		if known.Vercel {
			return []Secret{{Text: r.Secret}}, c.signsWith(r, r.Secret)
		}
	}
	return []Secret{{Text: newSecret()}}, false
}

func (c *catalog) signsWith(r *application.Record, secret string) bool {
	return slices.ContainsFunc(c.subs, func(s *Subscription) bool { return s.Source == r.Name && s.Secrets[0].Text == secret }) ||
		slices.ContainsFunc(r.Routes, func(k *application.KnownRoute) bool { return k.Secret == secret })
}

// adoptSecret makes the secret on which the current vercel routes agree the application's, so that a
// new route does not get one that was rotated away.
func (c *catalog) adoptSecret(r *application.Record) {
	var secrets []string
	for _, s := range c.where(func(s *Subscription) bool { return s.Source == r.Name && !s.Retiring }) {
		if known := r.Known(s.route()); known != nil && known.Vercel {
			secrets = append(secrets, s.Secrets[0].Text)
		}
	}
	if len(slices.Compact(secrets)) == 1 {
		r.Secret = secrets[0]
	}
}

// keepSecret records the secret of a route's last subscription before that is deleted.
func (d *Dispatcher) keepSecret(ctx context.Context, gone *Subscription) error {
	if gone.Source == "" {
		return nil
	}
	err := d.editRecord(ctx, gone.Source, func(c *catalog, r *application.Record) error {
		others := func(s *Subscription) bool { return s.Source == r.Name && s.route() == gone.route() && s.ID != gone.ID }
		if known := r.Known(gone.route()); known != nil && !slices.ContainsFunc(c.subs, others) {
			known.Secret = gone.Secrets[0].Text
		}
		return nil
	})
	if errs.CodeOf(err) == errs.MessageTooLarge {
		return nil // a full record must not prevent the deletion
	}
	return err
}

// hideSharedSecret keeps an application's secret from a client that has rights to only some of its topics.
func (d *Dispatcher) hideSharedSecret(call *server.Call, created *wire.Subscription) {
	if created.Secret == "" || created.Source == "" || call.Allows(server.Admin, "*") == nil {
		return
	}
	c, err := d.catalog.load(call.Context(), d.backend)
	if err != nil {
		created.Secret = ""
		return
	}
	if r := c.record(created.Source); r != nil && (created.SecretReused || created.Secret == r.Secret) && allowsApplication(call, r) != nil {
		created.Secret = ""
	}
}

// rotated returns a new secret, followed by the old ones for at most overlap seconds.
func rotated(old []Secret, secret string, overlap int64) []Secret {
	now, secrets := time.Now().UnixMilli(), []Secret{{Text: secret}}
	for _, s := range old {
		until := now + overlap*1000
		if s.Until != 0 {
			until = min(until, s.Until)
		}
		if s.Text != secret && until > now && len(secrets) < secretsMax {
			secrets = append(secrets, Secret{Text: s.Text, Until: until})
		}
	}
	return secrets
}
