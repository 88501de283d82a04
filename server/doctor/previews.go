package doctor

import (
	"slices"

	"tercet.dev/tercet/server/wire"
	"tercet.dev/tercet/server/wire/preview"
)

// failureIn is the status of a failure that concerns one topic. A preview is often stopped, and production does not depend on it.
func failureIn(topic string) Status {
	if preview.Has(topic) {
		return Warning
	}
	return Failure
}

// OmitPreviews removes the facts about previews.
func (f *Facts) OmitPreviews() {
	f.omitsPreviews = true
	for _, groups := range []*[]wire.Group{&f.OldGroups, &f.LossyGroups, &f.ParkedGroups} {
		*groups = slices.DeleteFunc(*groups, func(g wire.Group) bool { return preview.Has(g.Topic) })
	}
	f.Unread = slices.DeleteFunc(f.Unread, func(u Unread) bool { return preview.Has(u.Topic) })
	f.Waiting = slices.DeleteFunc(f.Waiting, func(h WaitingHandler) bool { return preview.Has(h.Topic) })
	f.Subscriptions = slices.DeleteFunc(f.Subscriptions, func(s wire.Subscription) bool { return preview.Has(s.Topic) })
	f.Schedules = slices.DeleteFunc(f.Schedules, func(s wire.Schedule) bool { return preview.Has(s.Topic) })
	omitPreviewDeployments(&f.Deployments)
}

// omitPreviewDeployments goes by topic, because production and a preview can have the same deployment ID.
func omitPreviewDeployments(all *wire.Deployments) {
	finding := func(f wire.Finding) bool { return preview.Has(f.Topic) }
	group := func(g wire.DrainGroup) bool { return preview.Has(g.Topic) }
	all.Findings = slices.DeleteFunc(all.Findings, finding)
	var kept []wire.DeploymentDrain
	for _, d := range all.Deployments {
		d.Groups, d.Unrouted = slices.DeleteFunc(d.Groups, group), slices.DeleteFunc(d.Unrouted, group)
		d.Findings = slices.DeleteFunc(d.Findings, finding)
		for i, h := range d.Hosted {
			d.Hosted[i].Groups = slices.DeleteFunc(h.Groups, group)
		}
		if len(d.AllGroups())+len(d.Unrouted)+len(d.Findings) > 0 || d.DeploymentID != "" && !preview.Has(d.Application) {
			kept = append(kept, d)
		}
	}
	all.Deployments = kept
}
