package group

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/limits"
)

// From feature level 6, a group that begins with pinned subscriptions sets aside the earlier messages
// of other deployments, and the later ones of deployments that predate it. Its cursor passes them, so
// they block no key and are not counted. Nothing is discarded: the first subscription or receive that
// covers their deployment restores them. A group with a roster (roster.go) needs this only for the
// deployments that no record names.

// aside describes the messages that a group has set aside.
type aside struct {
	// index is the log entry of the first subscription. Delayed messages published up to it are set
	// aside when they become visible.
	index uint64
	// span begins at the group's start position, and contains all messages that are set aside.
	span
	// admitted lists, sorted, the deployments that have had a consumer. The group has received no
	// message of any other.
	admitted []uint64
	// older lists, sorted, the other deployments that used the topic at index. They keep sending until
	// their traffic has moved. A later message of any other deployment may be a mistake, and counts.
	// It includes 0 while another application takes the messages without a deployment.
	older []uint64
}

// awaitsConsumer reports whether the group may have set aside messages of a deployment (0: none).
func (g *Group) awaitsConsumer(dep uint64) bool {
	if g.aside == nil {
		return false
	}
	_, admitted := slices.BinarySearch(g.aside.admitted, dep)
	return !admitted
}

// SetsAsideDelayed reports whether the group will set aside a run of delayed messages.
func (g *Group) SetsAsideDelayed(r *block.RefRun) bool {
	return !g.Owes(r.Dep) || g.setsAsideAt(r.Dep, r.Index)
}

// setsAsideAt reports whether the group sets aside what a deployment publishes in a log entry.
func (g *Group) setsAsideAt(dep, index uint64) bool {
	if !g.awaitsConsumer(dep) {
		return false
	}
	_, older := slices.BinarySearch(g.aside.older, dep)
	return older || index <= g.aside.index
}

// otherDeployments returns, sorted, the deployments that are not admitted and have a subscription in
// another of the topic's groups, or one of its newest messages.
func (gs *Set) otherDeployments(g *Group) []uint64 {
	deps := map[uint64]bool{}
	for _, other := range Of(g.Topic).ByInc {
		for dep := range other.policies.byDeployment {
			deps[dep] = true
		}
	}
	gs.Audit(g).findsLive(max(g.Topic.Next(), SkipsMax)-SkipsMax, func(b *block.Block, i uint32) bool {
		deps[b.Dep(i)] = true
		return false
	})
	return slices.DeleteFunc(order.SortedKeys(deps), func(dep uint64) bool { return dep == 0 || !g.awaitsConsumer(dep) })
}

// MayRestore reports whether Admit would make the message at off undelivered.
func (g *Group) MayRestore(off, dep uint64) bool {
	return g.foreignAt(off, dep) || g.awaitsConsumer(dep) && off >= g.aside.from
}

// HasAside reports whether Admit could restore a live message. It is also true if there are too many
// messages to examine, and is false for a group with a roster.
func (a Auditor) HasAside() bool {
	s, left := a.G.aside, findsLiveMax
	return s != nil && a.G.roster.standings == nil && a.findsLive(s.from, func(b *block.Block, i uint32) bool {
		left--
		return b.Base+uint64(i) < s.to && (left == 0 || a.G.awaitsConsumer(b.Dep(i)))
	})
}

// subscribedDeployments returns the deployments of an override's subscribers, sorted. It includes 0
// if one has none.
func subscribedDeployments(override *proto.GroupSettings) (deps []uint64) {
	if override == nil {
		return nil
	}
	subscribers, _ := settings.Subscribers(override)
	for i := range subscribers {
		deps = append(deps, proto.Deployment(subscribers[i].Deployment))
	}
	slices.Sort(deps)
	return slices.Compact(deps)
}

// startPinned sets messages aside if a group that has never been read gets its first override, and
// all subscribers are pinned.
func (gs *Set) startPinned(g *Group, override *proto.GroupSettings) {
	deps := subscribedDeployments(override)
	unread := g.delivered == 0 && g.tracked == 0 && g.consumerCount == 0 && len(g.Parts) == 0 && g.aside == nil
	if gs.Store.Level < feature.Level6 || !unread || len(deps) == 0 || deps[0] == 0 || len(deps) >= limits.DeploymentsPerGroupMax {
		return
	}
	roster := settings.RosterOf(override)
	if roster != nil && !roster.Partial {
		return
	}
	a := gs.Audit(g)
	g.aside = &aside{index: gs.Store.Index, span: span{g.next, g.next, g.lastID}, admitted: deps}
	switch {
	case roster == nil:
		g.aside.older = gs.otherDeployments(g)
	case gs.sharing(g.Override.Layers) != 0:
		g.aside.older = append([]uint64{0}, gs.otherDeployments(g)...)
		g.narrowOlder(roster.Sharing)
	}
	if a.findsLive(g.next, func(b *block.Block, i uint32) bool { return g.awaitsConsumer(b.Dep(i)) }) {
		a.abandon(0, proto.NotLost)
		g.aside.to = g.Topic.Next()
		gs.passAside(g)
		a.resetLedger()
	} else if g.Topic.Delayed() == 0 && len(g.aside.older) == 0 {
		g.aside = nil
	}
	g.listAside()
}

// sharing returns the Sharing of an override's roster, or 0.
func (gs *Set) sharing(layers *proto.SettingsLayers) settings.Sharing {
	if layers == nil || gs.Store.Level < feature.Level8 {
		return 0
	}
	if r := settings.RosterOf(&layers.Override); r != nil {
		return r.Sharing
	}
	return 0
}

// narrowOlder keeps the older deployments that another application takes, and leaves the rest to the roster.
// What the group has set aside stays so.
func (g *Group) narrowOlder(sharing settings.Sharing) {
	var kept []uint64
	for _, dep := range g.aside.older {
		if sharing != 0 && g.roster.standings[dep] == 0 && (dep != 0 || sharing == settings.SharesUnpinned) {
			kept = append(kept, dep)
		}
	}
	g.aside.older = kept
}

// listAside has NoticeAppended visit the group.
func (g *Group) listAside() {
	list := Of(g.Topic)
	if i, listed := slices.BinarySearchFunc(list.settingAside, g, byInc); !listed && (g.aside != nil || len(g.roster.foreign) > 0) {
		list.settingAside = slices.Insert(list.settingAside, i, g)
	}
}

// passAside takes the cursor of a group without deployment cursors as its start position, and moves
// it past the messages to set aside. The admitted deployments keep theirs.
func (gs *Set) passAside(g *Group) {
	s := g.aside
	s.span = span{g.next, max(g.next, s.to), g.lastID}
	g.next = s.to
	for _, dep := range s.admitted {
		gs.reopen(g, dep)
	}
	g.recountCursors()
}

// firstAside returns the offset of the first live message of a deployment (0: any) in aside.span.
func (gs *Set) firstAside(g *Group, dep uint64) (off uint64, found bool) {
	if dep == 0 {
		_, off = gs.Audit(g).firstLive(nil, g.aside.from)
		return off, off < g.aside.to
	}
	b, i, err := gs.Topics.NextOf(g.Topic, dep, g.aside.from, gs.Store.Stamp.Cluster)
	store.MustRead(err)
	if b == nil {
		return 0, false
	}
	return b.Base + uint64(i), b.Base+uint64(i) < g.aside.to
}

// reopen makes a deployment's messages between the start position and the cursor undelivered.
func (gs *Set) reopen(g *Group, dep uint64) {
	if off, found := gs.firstAside(g, dep); found && off < g.next {
		g.ensurePartition(dep).Open = []span{{off, g.next, g.aside.after}}
	}
}

// recountCursors updates what is derived from the cursors after they were set directly.
func (g *Group) recountCursors() {
	g.countBehind()
	g.countAhead()
	g.resetKeyed()
	g.blockHint = nil
}

// admitConsumer is the part of Admit for Group.aside.
func (gs *Set) admitConsumer(g *Group, dep uint64) {
	if !g.awaitsConsumer(dep) {
		return
	}
	s := g.aside
	if len(s.admitted)+1 >= limits.DeploymentsPerGroupMax {
		dep = 0
	}
	if _, found := gs.firstAside(g, dep); found {
		gs.restore(g, dep)
	}
	i, _ := slices.BinarySearch(s.admitted, dep)
	s.admitted, g.dirty = slices.Insert(s.admitted, i, dep), true
	older := func(dep uint64) bool { return g.setsAsideAt(dep, order.Endless) }
	_, stored := gs.firstAside(g, 0)
	if dep == 0 || !stored && !older(0) && g.Topic.Delayed() == 0 && !slices.ContainsFunc(gs.otherDeployments(g), older) {
		g.aside = nil
	}
}

func (gs *Set) restore(g *Group, dep uint64) {
	gs.Fold(g)
	gs.Audit(g).abandon(0, proto.NotLost)
	r := restoration{from: map[uint64]uint64{dep: 0}, others: dep == 0}
	for _, admitted := range g.aside.admitted {
		r.from[admitted] = order.Endless
	}
	gs.removeAside(g, r)
	if dep != 0 {
		gs.reopen(g, dep)
	} else {
		for _, admitted := range g.aside.admitted {
			p := g.ensurePartition(admitted)
			p.next = max(p.next, g.next)
		}
		if gs.Store.Level >= feature.Level7 { // the cursor covers again what restoreForeign has reopened
			maps.DeleteFunc(g.Parts, func(dep uint64, _ *Partition) bool { return g.awaitsConsumer(dep) })
		}
		g.next, g.lastID = g.aside.from, g.aside.after
	}
	g.recountCursors()
	gs.Audit(g).resetLedger()
}

// NoticeAppended lets a topic's groups note the expiries of the messages that it has just appended,
// from an offset on, and set some aside.
func (gs *Set) NoticeAppended(t *topic.Topic, from uint64) {
	gs.noteExpiries(t, from)
	gs.noteUnclaimed(t, from)
	if gs.Store.Fork != nil { // a script's entries have no deployment
		return
	}
	for _, g := range Of(t).settingAside {
		if g.aside != nil {
			gs.setAsideOlder(g, from)
		}
		if unbounded := math.MaxInt; len(g.roster.foreign) > 0 {
			gs.sweep(g, from, &unbounded)
		}
	}
}

func (gs *Set) setAsideOlder(g *Group, from uint64) {
	a := gs.Audit(g)
	for b, off := a.firstLive(nil, from); b != nil; b, off = a.firstLive(b, off+1) {
		i, index := uint32(off-b.Base), uint64(order.Endless)
		if b.Refs != nil {
			index = b.Ref(i).Index
		}
		if g.setsAsideAt(b.Dep(i), index) {
			gs.setAside(g, b, i)
			g.aside.to = off + 1
		}
	}
}

// setAside passes a message if the cursor is at it, and otherwise marks it as finished.
func (gs *Set) setAside(g *Group, b *block.Block, i uint32) {
	off := b.Base + uint64(i)
	g.RaiseVersion()
	gs.Fold(g)
	gs.Audit(g).CatchUp()
	g.received(off)
	if g.next == off {
		g.Advance(off + 1)
		return
	}
	gs.finishAhead(g, b, i)
}

// finishAhead adds the entry by which the group's cursors will pass an undelivered message.
func (gs *Set) finishAhead(g *Group, b *block.Block, i uint32) {
	off := b.Base + uint64(i)
	l := g.insert(b, i)
	g.epoch++
	l.epoch, l.deliveredAt = g.epoch, gs.Store.Stamp.Cluster
	g.ackAhead(off, l)
	g.schedule(&g.Expiring, order.Timer{At: l.expiry, Off: off})
	gs.Store.DirtyBytes.Add(48)
}

func (s *aside) append(b []byte) []byte {
	b = s.span.append(binary.AppendUvarint(b, s.index))
	for _, deps := range [][]uint64{s.admitted, s.older} {
		b = binary.AppendUvarint(b, uint64(len(deps)))
		for _, dep := range deps {
			b = binary.LittleEndian.AppendUint64(b, dep)
		}
	}
	return b
}

func parseAside(r *proto.Reader) *aside {
	s := &aside{index: r.Uvarint(), span: parseSpan(r)}
	for _, deps := range []*[]uint64{&s.admitted, &s.older} {
		for range r.Count(8) {
			*deps = append(*deps, r.Uint64())
		}
	}
	return s
}
