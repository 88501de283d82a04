package group

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/internal/groups/cursor"
	"tercet.dev/tercet/engine/internal/groups/life"
	"tercet.dev/tercet/engine/internal/groups/unacked"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// The override of a route's group has a roster of its application's deployments. One that lacks the route is foreign:
// the group is not owed its messages, and sweep sets them aside. A subscription or receive that covers the deployment
// restores them.

type foreignDeployment struct {
	// The group has received none of the deployment's messages in the span, which has no end.
	cursor.Span
	// asked is set once a consumer has asked for its messages. The group is then owed them.
	asked bool
}

// roster is what a group knows of its application.
type roster struct {
	// statuses follows from the override, and is nil if that has no roster. It omits the deployments that a
	// subscription covers.
	statuses map[uint64]settings.DeploymentStatus
	foreign  map[uint64]*foreignDeployment
	// asked counts the foreign deployments that have been asked for.
	asked int
	// unswept is the offset at which sweep continues, plus 1, or 0 if it is complete.
	unswept uint64
}

func statusesOf(layers *proto.SettingsLayers) map[uint64]settings.DeploymentStatus {
	if layers == nil {
		return nil
	}
	r := settings.RosterOf(&layers.Override)
	if r == nil {
		return nil
	}
	statuses, subscribed := map[uint64]settings.DeploymentStatus{}, subscribedDeployments(&layers.Override)
	if slices.Contains(subscribed, 0) || len(layers.Own.ExcludeDeployments)+len(layers.Override.ExcludeDeployments) > 0 {
		return statuses // some consumer takes all the rest
	}
	for name, s := range r.Statuses {
		statuses[proto.Deployment(name)] = s
	}
	for _, dep := range subscribed {
		delete(statuses, dep)
	}
	return statuses
}

// HasRoster reports whether the group knows its application's deployments.
func (ds *Deployments) HasRoster() bool { return ds.roster.statuses != nil }

// Owes reports whether the group is owed the messages of a deployment (0: none).
func (ds *Deployments) Owes(dep uint64) bool {
	f := ds.roster.foreign[dep]
	return f == nil || f.asked
}

// retired reports whether a pruned deployment has the group's route, but no subscription any more.
func (ds *Deployments) retired(dep uint64) bool { return ds.roster.statuses[dep] == settings.Pruned }

// Stranded reports whether a deployment is retired or foreign, so that its messages block no key.
func (ds *Deployments) Stranded(dep uint64) bool { return ds.retired(dep) || !ds.Owes(dep) }

// foreignAt reports whether sweep may set aside, or has set aside, the message at off.
func (ds *Deployments) foreignAt(off, dep uint64) bool {
	return !ds.Owes(dep) && off >= ds.roster.foreign[dep].From
}

// restoreForeign makes the group owed the messages of some foreign deployments.
func (ds *Deployments) restoreForeign(selected func(dep uint64) bool) {
	g, r, first := ds.g, &ds.roster, map[uint64]uint64{}
	for _, dep := range order.SortedKeys(r.foreign) {
		if f := r.foreign[dep]; !f.asked && selected(dep) {
			if off := ds.firstOf(dep, f.From); off != order.Endless {
				first[dep] = off
			}
			f.asked, g.dirty = true, true
			r.asked++
			g.Keys.tell(KeyIndex.PrecedenceChanged)
		}
	}
	if len(first) == 0 {
		return
	}
	ds.restore(restoration{from: first}, func() {
		for dep, from := range first {
			g.Cursors.ReopenFrom(dep, from, r.foreign[dep].After)
		}
	})
}

// setStatuses takes the roster of new layers. It restores the messages of the deployments that are no longer foreign,
// and has those of the newly foreign ones swept.
func (ds *Deployments) setStatuses(layers *proto.SettingsLayers) {
	g, r := ds.g, &ds.roster
	g.Unacked.AssertFolded()
	old, statuses := r.statuses, statusesOf(layers)
	if old == nil && statuses == nil {
		return
	}
	g.Keys.tell(KeyIndex.PrecedenceChanged)
	r.statuses = statuses
	if ds.aside != nil {
		ds.narrowOlder(ds.sharing(layers))
	}
	owed := func(dep uint64) bool { return statuses[dep] < settings.Elsewhere }
	ds.restoreForeign(owed)
	gained := old == nil
	for dep := range r.foreign {
		if owed(dep) {
			delete(r.foreign, dep)
			r.asked--
			gained = gained || ds.firstOf(dep, 0) != order.Endless
		}
	}
	for _, dep := range order.SortedKeys(statuses) {
		if owed(dep) || old[dep] == statuses[dep] && r.foreign[dep] != nil {
			continue
		}
		if r.foreign == nil {
			r.foreign = map[uint64]*foreignDeployment{}
		}
		if r.foreign[dep] == nil {
			span := cursor.Span{From: ds.neverReceivedFrom(dep), To: order.Endless, After: g.Cursors.LastID()}
			r.foreign[dep] = &foreignDeployment{Span: span}
		}
		ds.scheduleSweep(ds.firstOf(dep, max(r.foreign[dep].From, g.Cursors.Next())))
	}
	if len(r.foreign) == 0 {
		r.unswept = 0
	}
	ds.list()
	if gained {
		ds.relieveOthers()
	}
}

// neverReceivedFrom returns an offset from which the group has received no message of a deployment.
func (ds *Deployments) neverReceivedFrom(dep uint64) uint64 {
	from := ds.g.Cursors.FurthestOf(dep)
	for _, c := range slices.Backward(slices.Collect(ds.g.Unacked.ChunksIn(from, order.Endless))) {
		if c.End() > from && c.MayHave(func(k unacked.Class) bool { return k.Dep == dep }) {
			c.Each(func(off uint64, m *life.Message) {
				if m.Dep() == dep {
					from = max(from, off+1)
				}
			})
		}
	}
	return from
}

// restartForeign makes the cursor, which a command has moved, the start of every foreign deployment's span.
func (ds *Deployments) restartForeign() {
	cursors := &ds.g.Cursors
	for _, f := range ds.roster.foreign {
		f.From, f.After = cursors.Next(), cursors.LastID()
		ds.scheduleSweep(cursors.Next())
	}
}

func (r *roster) append(b []byte) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, r.unswept), uint64(len(r.foreign)))
	for _, dep := range order.SortedKeys(r.foreign) {
		f := r.foreign[dep]
		b = append(f.Append(binary.LittleEndian.AppendUint64(b, dep)), proto.Flags(f.asked))
	}
	return b
}

func parseRoster(r *proto.Reader) roster {
	out := roster{unswept: r.Uvarint(), foreign: map[uint64]*foreignDeployment{}}
	for range r.Count(13) {
		dep := r.Uint64()
		f := &foreignDeployment{cursor.ReadSpan(r), r.Bool()}
		out.foreign[dep] = f
		if f.asked {
			out.asked++
		}
	}
	return out
}
