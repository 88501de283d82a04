package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/app/client"
	"tercet.dev/tercet/internal/errs"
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
		if d.Retiring {
			name += " is retiring and"
		}
		parked := slices.IndexFunc(d.Groups, func(g wire.DrainGroup) bool { return g.Parked > 0 })
		switch {
		case d.Drained:
			report(OK, name+" has nothing left", "")
		case d.DeploymentID == "":
			report(Warning, "no subscription takes "+left, "unless a consumer polls for them, subscribe their deployment, or hand them to the current one: "+
				fmt.Sprintf("`tercet subscription create %s --group %s --url URL`; if the route was removed, run `tercet group delete %[1]s %[2]s`",
					d.Groups[0].Topic, d.Groups[0].ConsumerGroup))
		case d.Retiring && parked >= 0:
			report(Warning, name+" has "+left, "redrive or drop its dead letters while it still runs; "+
				fmt.Sprintf("see `tercet parked list %s %s`", d.Groups[parked].Topic, d.Groups[parked].ConsumerGroup))
		default:
			report(OK, name+" has "+left, "")
		}
	}
	return ""
}
