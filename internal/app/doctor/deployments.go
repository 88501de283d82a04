package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/wire"
)

func (f *Facts) gatherDeployments(ctx context.Context, c *client.Client) {
	if f.SubscriptionsErr != nil { // checkEndpoints reports it
		return
	}
	if all, err := c.Deployments(ctx); !errors.Is(err, errs.Of(errs.NotFound)) {
		f.Deployments, f.DeploymentsErr = all.Deployments, err
	}
}

// checkDeployments reports what each deployment has left, and warns of what will not finish by itself.
func checkDeployments(f *Facts, report report) string {
	if f.DeploymentsErr != nil {
		report(Warning, fmt.Sprintf("deployments were not checked: %v", f.DeploymentsErr), uncheckedFix)
	}
	for _, d := range f.Deployments {
		name, left := d.DeploymentID, client.DescribeDrain(&d)
		for _, g := range d.Unrouted {
			report(Warning, fmt.Sprintf("no group is owed the %d messages of %s in topic %q, so they will expire", g.Ready, name, g.Topic),
				"add the topic's trigger to that deployment and apply its manifest again, or start a consumer for the topic")
		}
		polled := slices.IndexFunc(d.Groups, func(g wire.DrainGroup) bool { return g.SubscriptionID == "" })
		if d.State == wire.DeploymentRetired {
			name += " is retired and"
		} else if d.Retiring {
			name += " is retiring and"
		}
		parked := slices.IndexFunc(d.Groups, func(g wire.DrainGroup) bool { return g.Parked > 0 })
		switch {
		case d.Drained && d.State == wire.DeploymentRetiring:
			report(OK, name+" has nothing left; it retires after 15 minutes without a publish or a push", "")
		case d.Drained:
			report(OK, name+" has nothing left", "")
		case d.DeploymentID == "":
			report(Warning, "no subscription takes "+left, "unless a consumer polls for them, subscribe their deployment, or hand them to the current one: "+
				shell.Code("tercet subscription create %s --group %s --url URL", d.Groups[0].Topic, d.Groups[0].ConsumerGroup)+
				"; if the route was removed, run "+shell.Code("tercet group delete %s %s", d.Groups[0].Topic, d.Groups[0].ConsumerGroup))
		case d.State == wire.DeploymentRetired && polled >= 0, d.Retiring && d.State != wire.DeploymentActive && d.State != "" && parked >= 0 && polled != parked:
			report(Warning, name+" has "+left, "give them to the current deployment with "+
				shell.Code("tercet subscription hand-over %s", d.DeploymentID)+", or drop its dead letters with `tercet parked drop`")
		case d.Retiring && parked >= 0:
			report(Warning, name+" has "+left, "redrive or drop its dead letters while it still runs; "+
				"see "+shell.Code("tercet parked list %s %s", d.Groups[parked].Topic, d.Groups[parked].ConsumerGroup))
		case d.Retiring && polled >= 0:
			report(OK, fmt.Sprintf("%s has %s; it waits for the consumers that poll group %q", name, left, d.Groups[polled].ConsumerGroup), "")
		default:
			report(OK, name+" has "+left, "")
		}
	}
	return ""
}
