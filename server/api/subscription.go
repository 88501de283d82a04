package api

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"

	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/server/wire"
)

// CreateSubscription creates or replaces the subscription of a topic, group and deployment. With dryRun it is only said
// what would be done (Change). Doing it twice does what doing it once does, so it is repeated where the outcome is not
// known; the secret of a new subscription may then be shown to nobody, and has to be rotated.
func (c *Client) CreateSubscription(ctx context.Context, s wire.Subscription, dryRun bool) (out wire.Subscription, err error) {
	path := "/v1/subscriptions"
	if dryRun {
		path += "?dryRun=true"
	}
	err = c.change(ctx, http.MethodPost, path, settings.Subscription(&s), settings.Subscription(&out))
	return out, err
}

// Subscriptions returns all subscriptions by ID.
func (c *Client) Subscriptions(ctx context.Context) ([]wire.Subscription, error) {
	return c.ListSubscriptions(ctx, false)
}

// ListSubscriptions is Subscriptions, optionally with their effective settings.
func (c *Client) ListSubscriptions(ctx context.Context, effective bool) (all []wire.Subscription, _ error) {
	after, more := "", ""
	if effective {
		more = "&effective=true"
	}
	for {
		var p struct {
			Subscriptions []json.RawMessage
			Next          string
		}
		if err := c.json(ctx, request{method: http.MethodGet, path: page("/v1/subscriptions", after, 500) + more}, &p); err != nil {
			return nil, err
		}
		for _, document := range p.Subscriptions {
			var s wire.Subscription
			if err := json.Unmarshal(document, settings.Subscription(&s)); err != nil {
				return nil, err
			}
			all = append(all, s)
		}
		after = p.Next
		if after == "" {
			return all, nil
		}
	}
}

// Subscription returns one subscription with its state.
func (c *Client) Subscription(ctx context.Context, id string) (s wire.Subscription, err error) {
	err = c.json(ctx, request{method: http.MethodGet, path: "/v1/subscriptions/" + url.PathEscape(id)}, settings.Subscription(&s))
	return s, err
}

// DeleteSubscription deletes a subscription.
func (c *Client) DeleteSubscription(ctx context.Context, id string) error {
	return c.json(ctx, request{method: http.MethodDelete, path: "/v1/subscriptions/" + url.PathEscape(id)}, nil)
}

// RotateSecret gives a subscription a new signing secret.
func (c *Client) RotateSecret(ctx context.Context, id string, r wire.RotateSecret) (s wire.Subscription, err error) {
	err = c.post(ctx, "/v1/subscriptions/"+url.PathEscape(id)+"/secret", r, settings.Subscription(&s))
	return s, err
}

// DrainDeployment says what a deployment's subscriptions have left to do.
func (c *Client) DrainDeployment(ctx context.Context, deployment string) (wire.DeploymentDrain, error) {
	return get[wire.DeploymentDrain](ctx, c, "/v1/deployments/"+url.PathEscape(deployment)+"/drain")
}

// DrainSubscription says what one subscription has left to do.
func (c *Client) DrainSubscription(ctx context.Context, id string) (wire.DeploymentDrain, error) {
	return get[wire.DeploymentDrain](ctx, c, "/v1/subscriptions/"+url.PathEscape(id)+"/drain")
}

// Deployments says what each deployment has left to do.
func (c *Client) Deployments(ctx context.Context) (wire.Deployments, error) {
	return get[wire.Deployments](ctx, c, "/v1/deployments")
}

// RetireSubscription has a subscription deleted once its deployment has no messages left.
func (c *Client) RetireSubscription(ctx context.Context, id string) error {
	return c.json(ctx, request{method: http.MethodPost, path: "/v1/subscriptions/" + url.PathEscape(id) + "/retire", repeatable: true}, nil)
}

// RecordApplication records the deployments and routes of a manifest, or with dryRun checks them.
func (c *Client) RecordApplication(ctx context.Context, a wire.Application, dryRun bool) error {
	return c.change(ctx, http.MethodPost, fmt.Sprint("/v1/applications?dryRun=", dryRun), a, nil)
}

// HandOver gives a pruned deployment's unfinished messages and dead letters to the current one. The
// application may be empty.
func (c *Client) HandOver(ctx context.Context, application, deployment string) (wire.HandOverResult, error) {
	return call[wire.HandOverResult](ctx, c, request{method: http.MethodPost, path: handOverPath(application, deployment)})
}

// PlanHandOver returns the consequences of HandOver, and changes nothing.
func (c *Client) PlanHandOver(ctx context.Context, application, deployment string) (wire.Plan, error) {
	return call[wire.Plan](ctx, c, request{method: http.MethodGet, path: handOverPath(application, deployment)})
}

func handOverPath(application, deployment string) string {
	return "/v1/deployments/" + url.PathEscape(deployment) + "/hand-over?application=" + url.QueryEscape(application)
}

// Plan returns the consequences of a manifest, and changes nothing.
func (c *Client) Plan(ctx context.Context, r wire.PlanRequest) (plan wire.Plan, err error) {
	err = c.change(ctx, http.MethodPost, "/v1/plan", r, &plan)
	return plan, err
}
