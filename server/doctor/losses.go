package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/wire"
)

// lossWarning is how long a loss is reported as a problem.
const lossWarning = 24 * time.Hour

// parkedWarningPercent is the share of its room for undelivered dead letters from which a group is reported.
const parkedWarningPercent = 80

// lossFixes has the reasons that no management command asks for.
var lossFixes = map[string]string{
	"expired":             "add consumers or lengthen the retention",
	"max_deliveries":      "fix the consumer, and remove park: false to keep such messages as dead letters",
	"dead_letter_expired": "redrive dead letters sooner, or raise parkedRetentionSeconds",
	"damaged":             "publish the messages that `tercet cluster scrub --status` names again",
	"possibly_expired":    "a cell was down when the group was created, so use a retention that outlasts such outages",
	"removed":             "add consumers, or trim the stream with ACKED",
}

func checkLosses(f *Facts, report report) string {
	if f.GroupsErr != nil && len(f.LossyGroups) == 0 {
		return "not checked" // checkGroups reports why
	}
	slices.SortFunc(f.LossyGroups, func(a, b wire.Group) int { return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Name, b.Name)) })
	var earlier uint64
	for _, g := range f.LossyGroups {
		g.Name = routefile.Label(g.Name)
		if g.ParkedUndeliveredPercent >= parkedWarningPercent {
			report(Warning, fmt.Sprintf("group %q of topic %q needs %d%% of its room for messages that expire before their first delivery; beyond it they are lost",
				g.Name, g.Topic, g.ParkedUndeliveredPercent),
				"repair the consumer and run "+shell.Code("tercet parked redrive %s %s --all", g.Topic, g.Name)+", or make room: grow the disks, or raise parkedUndeliveredBytesMax if it is set")
		}
		lost := g.LostByReason["expired"] + g.LostByReason["dead_letter_expired"]
		if g.Name == inventory.UnroutedGroup && lost > 0 {
			report(Warning, fmt.Sprintf("topic %q has no consumer group, and has lost %d of its messages", g.Topic, lost),
				"correct the name in its publisher and run "+shell.Code("tercet topic delete %s", g.Topic)+", or start its consumer")
			continue
		}
		if at, err := time.Parse(time.RFC3339, g.LastLostAt); err != nil || f.date().Sub(at) >= lossWarning {
			earlier += g.Lost
			continue
		}
		var counts, fixes []string
		for _, reason := range slices.Sorted(maps.Keys(g.LostByReason)) {
			counts = append(counts, fmt.Sprintf("%d %s", g.LostByReason[reason], reason))
			if fix := lossFixes[reason]; fix != "" {
				fixes = append(fixes, fix)
			}
		}
		fixes = append(fixes, "see "+shell.Code("tercet group show %s %s", g.Topic, g.Name))
		report(Warning, fmt.Sprintf("group %q of topic %q has lost messages (%s), the last at %s", g.Name, g.Topic, strings.Join(counts, ", "), g.LastLostAt),
			strings.Join(fixes, "; "))
	}
	if earlier > 0 {
		return fmt.Sprintf("none seen in the last day; %d earlier or on request", earlier)
	}
	return "no group has lost a message"
}
