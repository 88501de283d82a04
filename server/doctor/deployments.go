package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/server/api"
	"tercet.dev/tercet/server/wire"
)

func (f *Facts) gatherDeployments(ctx context.Context, c *api.Client) {
	if f.SubscriptionsErr != nil { // checkEndpoints reports it
		return
	}
	if all, err := c.Deployments(ctx); !errors.Is(err, errs.Of(errs.NotFound)) { // the gateway has none
		f.Deployments, f.DeploymentsErr = all, err
	}
}

// checkDeployments reports what each deployment has left, and warns of what will not finish by itself.
func checkDeployments(f *Facts, report report) string {
	if f.DeploymentsErr != nil {
		report(Warning, fmt.Sprintf("deployments were not checked: %v", f.DeploymentsErr), uncheckedFix)
	}
	for _, d := range f.Deployments.Deployments {
		reportDeployment(&d, report)
		general := func(finding wire.Finding) bool { return slices.Contains(f.Deployments.Findings, finding) }
		reportFindings(slices.DeleteFunc(slices.Clone(d.Findings), general), report)
	}
	reportFindings(f.Deployments.Findings, report)
	return ""
}

// reportDeployment reports a deployment's counts.
func reportDeployment(d *wire.DeploymentDrain, report report) {
	name, left := cmp.Or(d.DeploymentID, "a deployment without a subscription"), wire.DescribeGroups(slices.Concat(d.AllGroups(), d.Unrouted)...)
	if d.State == wire.DeploymentRetired {
		name += " is retired and"
	} else if d.Retiring {
		name += " is retiring and"
	}
	switch {
	case left == "" && d.State == wire.DeploymentRetiring:
		report(OK, name+" has nothing left; it retires after 15 minutes without a publish or a push", "")
	case left == "":
		report(OK, name+" has nothing left", "")
	case d.DeploymentID != "":
		report(OK, name+" has "+left, "")
	}
}

func reportFindings(findings []wire.Finding, report report) {
	for _, f := range findings {
		if f.Severity == wire.SeverityInfo {
			report(OK, f.Message+"; "+f.Fix, "")
		} else {
			report(Warning, f.Message, f.Fix)
		}
	}
}
