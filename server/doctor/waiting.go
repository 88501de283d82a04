package doctor

import (
	"context"
	"fmt"
	"slices"

	"tercet.dev/tercet/server/api"
)

// A WaitingHandler is a worker's handler whose new group is refused, because it would run again what FinishedBy has acknowledged.
type WaitingHandler struct{ Topic, Group, FinishedBy string }

// gatherWaiting reads the nodes' recent refusals, and leaves out the groups that have been created since.
func (f *Facts) gatherWaiting(ctx context.Context, c *api.Client) {
	for _, n := range f.Nodes {
		for _, s := range n.Metrics.series("tercet_waiting_handler") {
			h := WaitingHandler{labelOf(s, "topic"), labelOf(s, "group"), labelOf(s, "finished_by")}
			if slices.Contains(f.Waiting, h) {
				continue
			}
			if _, err := c.Group(ctx, h.Topic, h.Group); err != nil {
				f.Waiting = append(f.Waiting, h)
			}
		}
	}
}

func diagnoseWaiting(f *Facts) (findings []Finding) {
	for _, h := range f.Waiting {
		findings = append(findings, Finding{
			Check: "handlers", Status: failureIn(h.Topic), Topic: h.Topic,
			Message: fmt.Sprintf("handler %q of topic %q waits and runs no job, because its new group would repeat what group %q has finished",
				h.Group, h.Topic, h.FinishedBy),
			Fix: fmt.Sprintf("if it was renamed, give its entry in the manifest `keepGroup: %s` and apply that; if it is new, give it a start. "+
				"See docs/manifests.md", h.FinishedBy),
		})
	}
	return findings
}
