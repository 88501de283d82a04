package group

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
)

// From feature level 7, the override of a route's group has a roster of its application's deployments.
// One that lacks the route is foreign: the group is not owed its messages, and sweep sets them aside.
// A subscription or receive that covers the deployment restores them.

// A foreigner is a group's state for one foreign deployment.
type foreigner struct {
	// The group has received none of the deployment's messages in the span, which has no end.
	span
	// asked is set once a consumer has asked for its messages. The group is then owed them.
	asked bool
}

// roster is the part of a Group that follows from its application.
type roster struct {
	// standings is derived from the override, and is nil if that has no roster. It omits the deployments
	// that a subscription covers.
	standings map[uint64]settings.DeploymentStatus
	foreign   map[uint64]*foreigner
	// asked counts the foreigners that have been asked for.
	asked int
	// unswept is the offset at which sweep continues, plus 1, or 0 if it is complete.
	unswept uint64
}

func standingsOf(layers *proto.SettingsLayers) map[uint64]settings.DeploymentStatus {
	if layers == nil {
		return nil
	}
	r := settings.RosterOf(&layers.Override)
	if r == nil {
		return nil
	}
	standings, subscribed := map[uint64]settings.DeploymentStatus{}, subscribedDeployments(&layers.Override)
	if slices.Contains(subscribed, 0) || len(layers.Own.ExcludeDeployments)+len(layers.Override.ExcludeDeployments) > 0 {
		return standings // some consumer takes all the rest
	}
	for name, s := range r.Statuses {
		standings[proto.Deployment(name)] = s
	}
	for _, dep := range subscribed {
		delete(standings, dep)
	}
	return standings
}

// Owes reports whether the group is owed the messages of a deployment (0: none).
func (g *Group) Owes(dep uint64) bool {
	f := g.roster.foreign[dep]
	return f == nil || f.asked
}

// Retired reports whether a pruned deployment has the group's route, but no subscription any more.
func (g *Group) Retired(dep uint64) bool { return g.roster.standings[dep] == settings.Pruned }

// Stranded reports whether a deployment is retired or foreign, so that its messages block no key.
func (g *Group) Stranded(dep uint64) bool { return g.Retired(dep) || !g.Owes(dep) }

// Subscribed reports whether the group has a push subscription.
func (g *Group) Subscribed() bool {
	return g.Override.Layers != nil && (g.roster.standings == nil || g.HasPinned() || g.policies.unpinned)
}

// SetsAside reports whether Admit may restore messages of a deployment (0: any).
func (g *Group) SetsAside(dep uint64) bool {
	return g.awaitsConsumer(dep) || !g.Owes(dep) || dep == 0 && len(g.roster.foreign) > g.roster.asked
}

// foreignAt reports whether sweep may set aside, or has set aside, the message at off.
func (g *Group) foreignAt(off, dep uint64) bool {
	return !g.Owes(dep) && off >= g.roster.foreign[dep].from
}

// Admit restores the messages of a deployment (0: all) that the group has set aside. Call it before
// the group delivers to that deployment. It may begin a cleanup, and does nothing during one.
func (gs *Set) Admit(g *Group, dep uint64) {
	if !g.SetsAside(dep) || g.CleaningUp() {
		return
	}
	gs.admitConsumer(g, dep)
	gs.restoreForeign(g, func(other uint64) bool { return dep == 0 || other == dep })
}

// AdmitNow is Admit for a command that cannot wait for a cleanup.
func (gs *Set) AdmitNow(g *Group, dep uint64) {
	gs.FinishCleanup(g)
	gs.Admit(g, dep)
	gs.FinishCleanup(g)
}

// restoreForeign makes the group owed the messages of some foreign deployments.
func (gs *Set) restoreForeign(g *Group, selected func(dep uint64) bool) {
	first := map[uint64]uint64{}
	for _, dep := range order.SortedKeys(g.roster.foreign) {
		if f := g.roster.foreign[dep]; !f.asked && selected(dep) {
			if off := gs.firstOf(g, dep, f.from); off != order.Endless {
				first[dep] = off
			}
			f.asked, g.dirty = true, true
			g.tellIndex(KeyIndex.PrecedenceChanged)
			g.roster.asked++
		}
	}
	if len(first) == 0 {
		return
	}
	gs.Fold(g)
	gs.Audit(g).abandon(0, proto.NotLost)
	gs.removeAside(g, restoration{from: first})
	for dep, from := range first {
		p := g.ensurePartition(dep)
		if len(p.Open) > 0 {
			from = max(from, p.End())
		}
		if to := max(g.next, p.next); from < to {
			p.Open = append(p.Open, span{from, to, g.roster.foreign[dep].after})
		}
	}
	g.recountCursors()
	gs.Audit(g).resetLedger()
}

// setStandings replaces the group's standings, restores the messages of deployments that are no longer
// foreign, and has those of the new foreigners swept.
func (gs *Set) setStandings(g *Group, layers *proto.SettingsLayers) {
	g.assertFolded()
	r, old, standings := &g.roster, g.roster.standings, standingsOf(layers)
	if old == nil && standings == nil {
		return
	}
	g.tellIndex(KeyIndex.PrecedenceChanged)
	r.standings = standings
	if g.aside != nil {
		g.narrowOlder(gs.sharing(layers))
	}
	owed := func(dep uint64) bool { return standings[dep] < settings.Elsewhere }
	gs.restoreForeign(g, owed)
	gained := old == nil
	for dep := range r.foreign {
		if owed(dep) {
			delete(r.foreign, dep)
			r.asked--
			gained = gained || gs.firstOf(g, dep, 0) != order.Endless
		}
	}
	for _, dep := range order.SortedKeys(standings) {
		if owed(dep) || old[dep] == standings[dep] && r.foreign[dep] != nil {
			continue
		}
		if r.foreign == nil {
			r.foreign = map[uint64]*foreigner{}
		}
		if r.foreign[dep] == nil {
			r.foreign[dep] = &foreigner{span: span{g.neverReceivedFrom(dep), order.Endless, g.lastID}}
		}
		gs.scheduleSweep(g, gs.firstOf(g, dep, max(r.foreign[dep].from, g.next)))
	}
	if len(r.foreign) == 0 {
		r.unswept = 0
	}
	g.listAside()
	if gained {
		gs.relieveOthers(g)
	}
}

// neverReceivedFrom returns an offset from which the group has received no message of a deployment.
func (g *Group) neverReceivedFrom(dep uint64) uint64 {
	from := g.next
	if p := g.Parts[dep]; p != nil {
		from = max(from, p.next)
		if p.excluded() {
			from = max(from, p.Open[len(p.Open)-1].from)
		}
	}
	for _, c := range slices.Backward(slices.Collect(g.ChunksIn(from, order.Endless))) {
		if g.EndOf(c) > from && (!c.Evicted() || c.Summary.has(func(k entryClass) bool { return k.dep == dep })) {
			g.EachIn(c, 0, order.Endless, func(off uint64, l *Lease) {
				if l.dep == dep {
					from = max(from, off+1)
				}
			})
		}
	}
	return from
}

// restartForeign makes the cursor, which a command has moved, the start of every foreigner's span.
func (gs *Set) restartForeign(g *Group) {
	for _, f := range g.roster.foreign {
		f.from, f.after = g.next, g.lastID
		gs.scheduleSweep(g, g.next)
	}
}

func (r *roster) append(b []byte) []byte {
	b = binary.AppendUvarint(binary.AppendUvarint(b, r.unswept), uint64(len(r.foreign)))
	for _, dep := range order.SortedKeys(r.foreign) {
		f := r.foreign[dep]
		b = append(f.append(binary.LittleEndian.AppendUint64(b, dep)), proto.Flags(f.asked))
	}
	return b
}

func parseRoster(r *proto.Reader) roster {
	out := roster{unswept: r.Uvarint(), foreign: map[uint64]*foreigner{}}
	for range r.Count(13) {
		dep := r.Uint64()
		f := &foreigner{parseSpan(r), r.Bool()}
		out.foreign[dep] = f
		if f.asked {
			out.asked++
		}
	}
	return out
}

// HasRoster reports whether the group knows its application's deployments.
func (g *Group) HasRoster() bool { return g.roster.standings != nil }
