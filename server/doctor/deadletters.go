package doctor

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/wire"
)

// checkDeadLetters warns of each group's dead letters, first of those that expire soonest.
func checkDeadLetters(f *Facts, report report) string {
	const never = "~" // sorts after every date
	slices.SortFunc(f.ParkedGroups, func(a, b wire.Group) int {
		return cmp.Or(cmp.Compare(cmp.Or(a.ParkedExpiresAt, never), cmp.Or(b.ParkedExpiresAt, never)),
			cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Name, b.Name))
	})
	for _, topic := range f.RaisedMaxima {
		report(Warning, fmt.Sprintf("topic %q has a retentionMaxSeconds above a week, at which its messages and dead letters are deleted", topic),
			"if you set it only to allow long times, remove it from the manifest or run "+shell.Code("tercet topic set %s --retention-max 0", topic))
	}
	ok := "none"
	for _, g := range f.ParkedGroups {
		if f.isOutbox(g.Topic) { // checkRegions reports these
			ok = "none in this region's own topics"
			continue
		}
		name, count := routefile.Label(g.Name), fmt.Sprintf("%d dead letters", g.Parked)
		if g.Parked == 1 {
			count = "1 dead letter"
		}
		if at, err := time.Parse(time.RFC3339, g.ParkedExpiresAt); err == nil {
			count += fmt.Sprintf("; the first is deleted in %s, at %s", roughly(at.Sub(f.date())), at.Format(time.RFC3339))
		}
		if g.Name == inventory.UnroutedGroup {
			report(Warning, fmt.Sprintf("topic %q has no consumer group, and %s", g.Topic, count),
				"start its consumer and redrive them, or correct the name in its publisher and run "+shell.Code("tercet topic delete %s", g.Topic))
			continue
		}
		report(Warning, fmt.Sprintf("group %q of topic %q has %s", name, g.Topic, count), fmt.Sprintf("fix the errors in %s, then run %s, or drop the messages",
			shell.Code("tercet parked list %s %s", g.Topic, name), shell.Code("tercet parked redrive %s %s --all", g.Topic, name)))
	}
	if f.GroupsErr != nil {
		return "not checked" // checkGroups reports why
	}
	return ok
}

// roughly rounds a duration down to one unit.
func roughly(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d >= 2*day:
		return fmt.Sprintf("%d days", d/day)
	case d >= 2*time.Hour:
		return fmt.Sprintf("%d hours", d/time.Hour)
	case d >= 2*time.Minute:
		return fmt.Sprintf("%d minutes", d/time.Minute)
	}
	return "under 2 minutes"
}
