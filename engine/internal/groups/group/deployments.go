package group

import (
	"math"

	"tercet.dev/tercet/engine/internal/groups/cursor"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Deployments is the part of a group that tells the deployments apart which share its topic. It moves their cursors,
// and sets aside the messages of those for which the group has no consumer.
type Deployments struct {
	g      *Group
	aside  *aside // nil unless the group sets messages aside: see aside.go
	roster roster
}

// cursorsKept is the number of deployments' cursors from which the redundant ones are deleted.
const cursorsKept = 64

// Cursor returns a deployment's cursor, creating it if need be, or the error that prevents that. The group must be
// folded.
func (ds *Deployments) Cursor(dep uint64) (*cursor.Deployment, errs.Code, error) {
	cursors := &ds.g.Cursors
	if d := cursors.Deployments()[dep]; d != nil {
		return d, errs.OK, nil
	}
	if len(cursors.Deployments()) >= cursorsKept {
		if err := ds.deleteRedundant(); err != nil {
			return nil, errs.OK, err
		}
	}
	if len(cursors.Deployments()) >= limits.DeploymentsPerGroupMax {
		return nil, errs.TooManyGroups, nil
	}
	ds.g.dirty = true
	return cursors.Ensure(dep), errs.OK, nil
}

// deleteRedundant deletes the cursors that have no live message between the group's cursor and themselves.
func (ds *Deployments) deleteRedundant() error {
	g := ds.g
	if len(g.Cursors.Deployments()) == 0 {
		return nil
	}
	b, i, err := g.set.Topics.FirstLive(g.Topic, nil, g.Cursors.Next(), g.now(), false)
	if err != nil {
		return err
	}
	first := g.Topic.Next()
	if b != nil {
		first = b.Base + uint64(i)
	}
	g.Cursors.DeleteRedundant(first)
	g.Unacked.RecountAhead() // old dead letters may be ahead again
	return nil
}

// Unread returns a deployment's first live message at or after off that no cursor has passed, or a nil block. It also
// returns the stream ID that the message must exceed to be deliverable. The group may have received it by ID.
func (ds *Deployments) Unread(dep, off uint64, now int64) (*block.Block, uint32, proto.StreamID, error) {
	for g := ds.g; ; {
		from, to, after := g.Cursors.Unread(dep, off)
		b, i, err := g.set.Topics.NextOf(g.Topic, dep, from, now)
		if err != nil || b == nil {
			return nil, 0, after, err
		}
		off = b.Base + uint64(i)
		if off < to {
			return b, i, after, nil
		}
	}
}

// Pass moves a deployment's cursor to offset next. Its messages below that must be delivered, expired, removed or
// finished.
func (ds *Deployments) Pass(dep uint64, d *cursor.Deployment, next uint64) {
	g := ds.g
	if first, _, _ := g.Cursors.Unread(dep, 0); first < next {
		g.Unacked.PassDeployment(dep, first, next)
		g.Cursors.Pass(d, next)
		g.dirty = true
	}
}

// PassGone moves a deployment's cursor to its first live message, and returns that, or a nil block.
func (ds *Deployments) PassGone(dep uint64, d *cursor.Deployment) (*block.Block, uint32, error) {
	b, i, _, err := ds.Unread(dep, 0, ds.g.now())
	switch {
	case err != nil:
	case b != nil:
		ds.Pass(dep, d, b.Base+uint64(i))
	case d.Behind():
		ds.Pass(dep, d, d.End())
	default:
		ds.Pass(dep, d, ds.g.Topic.Next())
	}
	return b, i, err
}

// AdvanceSkipped moves the cursors of formerly excluded deployments up to the earliest skipped message that is still
// undelivered. That is message i of b, or none if b is nil.
func (ds *Deployments) AdvanceSkipped(b *block.Block, i uint32) {
	for dep, d := range ds.g.Cursors.Deployments() {
		if !d.Behind() {
			continue
		}
		end := d.End()
		if b != nil {
			end = min(end, b.Base+uint64(i))
		}
		ds.Pass(dep, d, end)
	}
}

// PassSkipped moves a formerly excluded deployment's cursor past message i of b.
func (ds *Deployments) PassSkipped(b *block.Block, i uint32) {
	dep := b.Dep(i)
	ds.Pass(dep, ds.g.Cursors.Deployments()[dep], b.Base+uint64(i)+1)
	ds.g.Stream.loseCount()
}

// configure precedes a change of the group's effective settings and their layers, which may be nil.
func (ds *Deployments) configure(s *proto.GroupSettings, layers *proto.SettingsLayers) (errs.Code, error) {
	if len(s.ExcludeDeployments) > 0 {
		ds.admitConsumer(0)
	}
	if layers != nil {
		for _, dep := range subscribedDeployments(&layers.Override) {
			ds.admitConsumer(dep)
		}
	}
	ds.setStatuses(layers)
	code, err := ds.exclude(s.ExcludeDeployments)
	if code != errs.OK || err != nil {
		ds.setStatuses(ds.g.Override.Layers)
	}
	return code, err
}

func (ds *Deployments) exclude(names []string) (errs.Code, error) {
	g := ds.g
	if len(names) == 0 && len(g.Settings.ExcludeDeployments) == 0 {
		return errs.OK, nil
	}
	// Empty spans and redundant cursors must not count against the limits.
	for _, dep := range order.SortedWhere(g.Cursors.Deployments(), (*cursor.Deployment).Skipped) {
		if _, _, err := ds.PassGone(dep, g.Cursors.Deployments()[dep]); err != nil {
			return errs.OK, err
		}
	}
	if err := ds.deleteRedundant(); err != nil {
		return errs.OK, err
	}
	return g.Cursors.Exclude(names), nil
}

// Yields reports whether a deployment's undelivered messages go last among those of an ordered key. They would
// otherwise block a subscription until its own messages expire.
func (ds *Deployments) Yields(dep uint64) bool {
	return ds.Stranded(dep) || ds.g.Policies.retiring && !ds.g.Policies.pinned(dep)
}

// Unpushed reports whether the group has, or had, subscriptions, and none takes a deployment's messages.
func (ds *Deployments) Unpushed(dep uint64) bool {
	g := ds.g
	if !g.Subscribed() {
		return g.Override.Revision > 0
	}
	_, pushed := g.Policies.of(dep)
	return g.Policies.HasPinned() && !pushed
}

// Selects returns the filter for a query's deployment: one ID, settings.Unpinned, or "" for all.
func (ds *Deployments) Selects(deployment string) func(dep uint64) bool {
	if deployment == settings.Unpinned {
		return func(dep uint64) bool { return !ds.g.Policies.pinned(dep) && !ds.Stranded(dep) }
	}
	only := proto.Deployment(deployment)
	return func(dep uint64) bool { return only == 0 || dep == only }
}

// SetsAside reports whether Admit may restore messages of a deployment (0: any).
func (ds *Deployments) SetsAside(dep uint64) bool {
	return ds.aside.awaits(dep) || !ds.Owes(dep) || dep == 0 && len(ds.roster.foreign) > ds.roster.asked
}

// SetsAsideDelayed reports whether the group will set aside a run of delayed messages.
func (ds *Deployments) SetsAsideDelayed(r *block.RefRun) bool {
	return !ds.Owes(r.Dep) || ds.aside.takes(r.Dep, r.Index)
}

// MayRestore reports whether Admit would make the message at off undelivered.
func (ds *Deployments) MayRestore(off, dep uint64) bool {
	return ds.foreignAt(off, dep) || ds.aside.awaits(dep) && off >= ds.aside.From
}

// RestoresInSteps reports whether admitting all deployments could begin a cleanup, judged by this node's folding.
func (ds *Deployments) RestoresInSteps() bool {
	return ds.SetsAside(0) && ds.g.Cleanup.needsSteps(ds.g.Unacked.Finished())
}

// Admit restores the messages of a deployment (0: all) that the group has set aside. Call it before the group delivers
// to that deployment. It may begin a cleanup, and does nothing during one.
func (ds *Deployments) Admit(dep uint64) {
	if !ds.SetsAside(dep) || ds.g.Cleanup.Active() {
		return
	}
	ds.admitConsumer(dep)
	ds.restoreForeign(func(other uint64) bool { return dep == 0 || other == dep })
}

// AdmitNow is Admit for a command that cannot wait for a cleanup.
func (ds *Deployments) AdmitNow(dep uint64) {
	ds.g.Cleanup.Finish()
	ds.Admit(dep)
	ds.g.Cleanup.Finish()
}

// watchesAppends reports whether the group may set aside a message that its topic appends.
func (ds *Deployments) watchesAppends() bool { return ds.aside != nil || len(ds.roster.foreign) > 0 }

// list has noteAppended called from now on, if the group needs that.
func (ds *Deployments) list() {
	if ds.watchesAppends() {
		Of(ds.g.Topic).settingAside.put(ds.g, true)
	}
}

// noteAppended sets aside some of the messages that the topic has just appended, from an offset on.
func (ds *Deployments) noteAppended(from uint64) {
	if ds.aside != nil {
		ds.setAsideOlder(from)
	}
	if len(ds.roster.foreign) > 0 {
		ds.sweep(from, new(math.MaxInt))
	}
}

// setAside passes message i of b if the cursor is at it, and otherwise marks it as finished.
func (ds *Deployments) setAside(b *block.Block, i uint32) {
	g, off := ds.g, b.Base+uint64(i)
	g.RaiseVersion()
	g.Fold()
	g.Audit().CatchUp()
	g.Losses.received(off)
	if g.Cursors.Next() == off {
		g.Advance(off + 1)
	} else {
		g.Leases.skip(b, i)
	}
}

// restore makes set-aside messages undelivered. reopen must move the cursors back over them.
func (ds *Deployments) restore(r restoration, reopen func()) {
	g := ds.g
	g.Fold()
	g.Audit().abandon(0, proto.NotLost)
	g.Cleanup.removeAside(r)
	reopen()
	g.cursorsWereSet()
	g.Audit().resetLedger()
}
