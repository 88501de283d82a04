package planner

import (
	"cmp"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/server/wire"
)

// Findings name no URL, because a monitor token may read them.

const lacksRoute = "the code that now runs at their URL lacks the route"

func name(deployment string) string { return cmp.Or(deployment, "the unpinned deployment") }

func label(group string) string { return routefile.Label(group) }

func of(s *Subscription) string { return ofDeployment(s.DeploymentID) }

func ofDeployment(id string) string {
	if id == "" {
		return ""
	}
	return " of " + id
}

func plural(n uint64, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

func total(g wire.DrainGroup) uint64 { return g.Delayed + g.Ready + g.Unsettled + g.Parked }

// appendNew appends a finding, unless another route has given the same message.
func appendNew(findings []wire.Finding, f wire.Finding) []wire.Finding {
	if slices.ContainsFunc(findings, func(o wire.Finding) bool { return o.Message == f.Message }) {
		return findings
	}
	return append(findings, f)
}
