package doctor

import (
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/wire"
)

// quotaWarning is the share of the quota for deferred messages at which the check fails.
const quotaWarning = 0.8

// isOutbox reports whether checkRegions covers a topic.
func (f *Facts) isOutbox(topic string) bool {
	return slices.ContainsFunc(f.Regions.Neighbours, func(n wire.Neighbour) bool { return n.Outbox == topic })
}

func checkRegions(f *Facts, report report) string {
	if f.RegionsErr != nil {
		report(Warning, fmt.Sprintf("regions were not checked: %v", f.RegionsErr), uncheckedFix)
	}
	for _, n := range f.Regions.Neighbours {
		backlog := fmt.Sprintf("%d messages are deferred for it", n.Deferred)
		if at, err := time.Parse(time.RFC3339, n.OldestAt); err == nil {
			backlog += fmt.Sprintf(", the oldest for %v", max(f.date().Sub(at), 0).Round(time.Second))
		}
		switch {
		case n.State == wire.NeighbourRejecting:
			report(Failure, fmt.Sprintf("region %s rejects this cluster (%s); %s", n.Region, n.Error, backlog), "correct --neighbour, or put a token of that region with the scope region into --neighbour-token-file")
		case n.Residency == "":
			report(Failure, fmt.Sprintf("the policy of region %s has not been fetched, so its publishes cannot be deferred: %s", n.Region, n.Error), "start that region, or correct --neighbour and --neighbour-ca")
		case n.State != wire.NeighbourUp:
			report(Warning, fmt.Sprintf("region %s is down (%s); %s", n.Region, n.Error, backlog), "restore that region or the network; relocation starts by itself")
		case n.Deferred > 0 && n.RelocationError != "":
			report(Warning, fmt.Sprintf("relocation to region %s is delayed (%s); %s", n.Region, n.RelocationError, backlog), "remove the cause in that region; relocation resumes by itself")
		case n.Deferred > 0:
			report(Warning, fmt.Sprintf("region %s is up, and %s", n.Region, backlog), "wait for the relocation; follow it with `tercet region status`")
		}
		if float64(n.DeferredBytes) > quotaWarning*float64(n.QuotaBytes) {
			report(Failure, fmt.Sprintf("the messages deferred for region %s use %d%% of their quota", n.Region, n.DeferredBytes*100/max(n.QuotaBytes, 1)), "raise --deferred-quota, or drop its dead letters")
		}
		if n.Parked > 0 {
			report(Warning, fmt.Sprintf("region %s has refused %d deferred messages", n.Region, n.Parked), "see why with "+shell.Code("tercet parked list %s relocation", n.Outbox)+", then redrive or drop them")
		}
	}
	if len(f.Regions.Neighbours) == 0 {
		return "no neighbouring regions"
	}
	return "all neighbours are up, and nothing is deferred"
}
