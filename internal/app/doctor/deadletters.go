package doctor

import (
	"cmp"
	"fmt"
	"slices"

	"tercet.dev/tercet/internal/input/routefile"
	"tercet.dev/tercet/internal/input/shell"
	"tercet.dev/tercet/server/wire"
)

// checkDeadLetters warns of each group's dead letters.
func checkDeadLetters(f *Facts, report report) string {
	slices.SortFunc(f.ParkedGroups, func(a, b wire.Group) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Name, b.Name))
	})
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
		message := fmt.Sprintf("group %q of topic %q has %s", name, g.Topic, count)
		report(Warning, message, fmt.Sprintf("fix the errors in %s, then run %s, or drop the messages",
			shell.Code("tercet parked list %s %s", g.Topic, name), shell.Code("tercet parked redrive %s %s --all", g.Topic, name)))
	}
	if f.GroupsErr != nil {
		return "not checked" // checkGroups reports why
	}
	return ok
}
