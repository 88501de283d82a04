package group

import (
	"cmp"
	"encoding/binary"
	"reflect"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Paused reports whether the group or its topic is paused.
func (g *Group) Paused() bool { return g.Settings.Paused || g.Topic.Settings.Paused }

// Concurrency returns the stricter of the group's concurrency limit and a receive's; 0 is no limit.
func (g *Group) Concurrency(asked int) int {
	switch own := g.Settings.MaxConcurrency; {
	case own == 0:
		return asked
	case asked == 0:
		return own
	default:
		return min(own, asked)
	}
}

// Held returns the earliest cluster time for the first delivery of message i of b.
func (g *Group) Held(b *block.Block, i uint32) int64 {
	s := &g.Settings
	if s.InitialDelay == 0 {
		return s.NotBefore
	}
	return max(s.NotBefore, b.PublishedAt(i)+s.InitialDelay.Milliseconds())
}

// ValidOverride is settings.ValidGroup for an override, which from feature level 5 lists its subscribers.
func ValidOverride(level uint32, s *proto.GroupSettings) bool {
	if level < feature.Level5 {
		return settings.ValidGroup(level, s, "")
	}
	if level >= feature.Level6 {
		s = new(settings.WithRetiring(*s, false))
	}
	if r := settings.RosterOf(s); level >= feature.Level7 && r != nil && len(r.Statuses) <= limits.DeploymentsPerGroupMax {
		s = new(settings.WithRoster(*s, nil))
	}
	subscribers, ok := settings.Subscribers(s)
	invalid := func(s settings.Subscriber) bool { return !settings.ValidGroup(level, &s.Group, "") }
	return ok && !slices.ContainsFunc(subscribers, invalid) && settings.ValidGroup(level, new(settings.WithSubscribers(*s, nil)), "")
}

// Configure sets a group's own settings and the override from its push subscriptions (nil for none). Both
// settings must be in the stored form that proto.ResolveSettings returns. With afterSeek, the same command has called Seek, and both
// share one cleanup.
func (gs *Set) Configure(g *Group, own, override *proto.GroupSettings, afterSeek bool) (errs.Code, error) {
	g.assertFolded()
	if g.CleaningUp() && g.hasSettings(own, override) {
		return errs.OK, nil
	}
	if !afterSeek {
		gs.FinishCleanup(g)
	}
	var layers *proto.SettingsLayers
	s := own
	if override != nil {
		layers = &proto.SettingsLayers{Own: *own, Override: *override}
		s = proto.EffectiveSettings(layers)
		if !settings.ValidGroup(gs.Store.Level, s, "") {
			return errs.BadRequest, nil
		}
	}
	if len(s.ExcludeDeployments) > 0 {
		gs.admitConsumer(g, 0)
	}
	for _, dep := range subscribedDeployments(override) {
		gs.admitConsumer(g, dep)
	}
	gs.setStandings(g, layers)
	if code, err := gs.exclude(g, s); code != errs.OK || err != nil {
		gs.setStandings(g, g.Override.Layers)
		return code, err
	}
	gs.wakeWaiters(g) // wake the long polls first: they are registered under the group's default deployment, which may change
	g.Override.Layers = layers
	gs.set(g, s)
	gs.listKeyRated(g, g.keyRates.Limit().Enabled())
	setListed(&gs.announcing, g, g.notices.enabled)
	return errs.OK, nil
}

// hasSettings compares encodings, because a restart may turn an empty list into nil.
func (g *Group) hasSettings(own, override *proto.GroupSettings) bool {
	current := cmp.Or(g.Override.Layers, &proto.SettingsLayers{Own: g.Settings})
	wanted := &proto.SettingsLayers{Own: *own, Override: *cmp.Or(override, new(proto.GroupSettings))}
	return (override == nil) == (g.Override.Layers == nil) && slices.Equal(proto.AppendLayers(nil, current), proto.AppendLayers(nil, wanted))
}

// set replaces the effective settings. s must be in the stored form (proto.ResolveSettings).
func (gs *Set) set(g *Group, s *proto.GroupSettings) {
	g.assertFolded()
	old, policies, now := g.Settings, g.policies, gs.Store.Stamp.Cluster
	g.Settings = *s
	g.indexExcludes()
	g.rekey(&old)
	g.derive()
	gs.updateParking(g, &policies)
	large := g.CleaningUp() || gs.needsSteps(g, g.pendingCount()-g.inflight)
	if large && g.policies.stricterThan(&policies) {
		gs.beginCleanup(g).loweredAt = now
	}
	// Rewrite the chunks with expiries processed under the old settings, or a restart would process their old rows under the new ones.
	// Messages that have reached the new MaxDeliveries are dead-lettered or dropped now, or in a large group by the cleanup.
	for c := range g.ChunksIn(0, order.Endless) {
		if !c.Evicted() {
			c.dirty = true
			g.foldChunk(c, now)
		} else if most := g.policies.fewest; !large && most > 0 && c.Summary.deliveries >= most {
			g.foldEvicted(c, now)
		}
	}
	if !large {
		g.endExhaustedRetries(now)
	}
	g.rebuild()
}

// DefaultSettings reports whether resolved settings are all zero. A group's row then omits them.
func DefaultSettings(s *proto.GroupSettings) bool { return reflect.ValueOf(s).Elem().IsZero() }

// OverrideState is a group's replicated state for the settings that push subscriptions impose on it.
type OverrideState struct {
	// Layers is nil while the group has no override: its effective settings are then its own.
	Layers   *proto.SettingsLayers
	Revision uint64
	// Merged is set for a group created below feature level 4, where a push subscription wrote its settings into the group's own. The
	// group's first GroupOverride command separates the two.
	Merged bool
}

func (o *OverrideState) append(b []byte) []byte {
	return proto.AppendLayers(binary.AppendUvarint(codec.AppendBool(b, o.Merged), o.Revision), o.Layers)
}

func parseOverride(r *proto.Reader) OverrideState {
	return OverrideState{Merged: r.Bool(), Revision: r.Uvarint(), Layers: r.SettingsLayers()}
}

// OwnSettings returns the settings that GroupSet gave the group, without the override of its subscriptions.
func (g *Group) OwnSettings() proto.GroupSettings {
	if l := g.Override.Layers; l != nil {
		return l.Own
	}
	return g.Settings
}

// ApplyOverride replaces the settings that push subscriptions impose on a group, and their
// revision. created is set if the same command has created the group.
func (gs *Set) ApplyOverride(g *Group, c *proto.GroupOverride, created bool) (errs.Code, error) {
	gs.Fold(g)
	old := proto.SettingsLayers{Own: g.Settings}
	if g.Override.Layers != nil {
		old = *g.Override.Layers
	} else if g.Override.Merged && c.Merged != nil {
		old = proto.Unmerge(g.Settings, c.Merged)
	}
	var override *proto.GroupSettings
	if s := c.Settings; s != nil {
		s.NotBefore = 0
		if created || !g.Subscribed() && !g.Override.Merged {
			s.StartDelay = s.InitialDelay
		} else if s.InitialDelay == old.Override.InitialDelay {
			s.NotBefore = old.Override.NotBefore
		}
		override = proto.ResolveSettings(s, gs.Store.Stamp.Cluster)
	}
	first, polled := g.Override == OverrideState{}, g.polled && !g.Subscribed()
	code, err := gs.Configure(g, &old.Own, override, false)
	if code == errs.OK && err == nil {
		g.Override.Revision, g.Override.Merged, g.polled = c.Revision, false, polled && !g.Subscribed()
		if first {
			gs.startPinned(g, override)
		}
	}
	return code, err
}

// Reconfigured ends a command that manages a group. The group gets a new version and is saved by
// the next checkpoint, and its long polls are rechecked.
func (gs *Set) Reconfigured(g *Group) {
	g.RaiseVersion()
	g.dirty = true
	gs.RecheckWaiters(g)
}
