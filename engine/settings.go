package engine

import (
	"math"
	"reflect"
	"slices"
	"time"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/settings"
)

// foldAll is the work budget with which fold runs to completion.
const foldAll = math.MaxInt

// find returns a group, or TopicNotFound or GroupNotFound.
func (gs *groupState) find(topic, name string) (*group, errs.Code) {
	t := gs.Topics.ByName[topic]
	if t == nil {
		return nil, errs.TopicNotFound
	}
	g := groupsOf(t).groups[name]
	if g == nil {
		return nil, errs.GroupNotFound
	}
	return g, errs.OK
}

// paused reports whether the group or its topic is paused.
func (g *group) paused() bool { return g.settings.Paused || g.topic.Settings.Paused }

// concurrency returns the stricter of the group's concurrency limit and a receive's; 0 is no limit.
func (g *group) concurrency(asked int) int {
	switch own := g.settings.MaxConcurrency; {
	case own == 0:
		return asked
	case asked == 0:
		return own
	default:
		return min(own, asked)
	}
}

// held returns the earliest cluster time for the first delivery of message i of b.
func (g *group) held(b *block.Block, i uint32) int64 {
	s := &g.settings
	if s.InitialDelay == 0 {
		return s.NotBefore
	}
	return max(s.NotBefore, b.PublishedAt(i)+s.InitialDelay.Milliseconds())
}

func applyTopicSet(sh *shardState, r *proto.Reader, res *proto.Result) {
	c := r.TopicSet()
	t := sh.Topics.ByName[c.Topic]
	s := c.Settings
	if s != nil && (c.Only != 0 || c.Also != "") {
		if s = new(proto.TopicSettings); t != nil {
			*s = t.Settings
		}
		settings.Topics.Selected(c.Only, c.Also).Copy(s, c.Settings)
	}
	if r.Err() != nil || s != nil && (!settings.Topics.Accepts(sh.Level, c.Settings, c.Settings.Extra, c.Also) || !validRetention(s)) {
		res.Code = errs.BadRequest
		return
	}
	if t == nil {
		if !c.Create {
			res.Code = errs.TopicNotFound
			return
		}
		if t, res.Code = sh.ensureTopic([]byte(c.Topic)); res.Code != errs.OK {
			return
		}
	}
	t.CreatedByUpload = 0
	if sh.Level >= feature.Level2 {
		sh.Topics.MarkChanged(t)
	}
	if s != nil {
		t.Settings = *s
		t.Dirty = true
		sh.Topics.SetDropping(t, s.DropAcknowledged)
		for _, g := range groupsOf(t).parked {
			sh.Groups.recheckWaiters(g)
		}
	}
}

func validRetention(s *proto.TopicSettings) bool {
	return s.RetentionDefault%time.Second == 0 && s.RetentionMax%time.Second == 0 && (s.RetentionMax == 0 || s.RetentionDefault <= s.RetentionMax)
}

func applyTopicDelete(sh *shardState, r *proto.Reader, res *proto.Result) {
	name := r.Text()
	t := sh.Topics.ByName[name]
	switch {
	case r.Err() != nil:
		res.Code = errs.BadRequest
	case t == nil:
		res.Code = errs.TopicNotFound
	default:
		sh.dropTopic(t)
	}
}

// dropTopic deletes a topic with its groups. The next checkpoint deletes its rows.
func (sh *shardState) dropTopic(t *topic.Topic) {
	for _, inc := range order.SortedKeys(groupsOf(t).byInc) {
		sh.Groups.drop(groupsOf(t).byInc[inc])
	}
	if sh.Topics.ByName[t.Name] == t {
		delete(sh.Topics.ByName, t.Name)
		sh.Keyspace.deleteHeader(t)
	}
	delete(sh.Topics.ByInc, t.Inc)
	delete(sh.Keyspace.byExpiry, t.Inc)
	delete(sh.Topics.Dropping, t.Inc)
	for _, upload := range t.CopyUploads {
		delete(sh.Topics.KeptUploads, upload)
	}
	sh.Delays.dropChanges(t.Inc)
	sh.KeyCreatedOrDeleted(t.Name)
	sh.NoteKey(t.Name)
	// The open block is still written: earlier commands of this entry may have delivered messages whose payloads are yet to be loaded.
	sh.Uploads.endUploads(func(u *upload) bool { return u.topic == t.Inc })
	sh.Delays.unstage(t)
	sh.Topics.RemovedTopics = append(sh.Topics.RemovedTopics, t.Inc)
	sh.DirtyBytes.Add(256)
}

// drop deletes a group. It wakes this node's waiting receives, so that they retry on a new group of the same name.
func (gs *groupState) drop(g *group) {
	gs.wakeWaiters(g)
	g.parked = false
	groupsOf(g.topic).parked = slices.DeleteFunc(groupsOf(g.topic).parked, func(o *group) bool { return o == g })
	delete(groupsOf(g.topic).groups, g.name)
	delete(groupsOf(g.topic).byInc, g.inc)
	g.unkeepAll()
	g.unkey()
	gs.pager.forget(g)
	g.topic.Changed, g.topic.Dirty = gs.Index, true
	gs.NoteKey(g.topic.Name)
	gs.touched = slices.DeleteFunc(gs.touched, func(o *group) bool { return o == g })
	gs.groups[g.number] = nil
	gs.crowd.held -= g.unsettled()
	gs.crowd.leases -= g.inflight
	g.crowd = &crowd{}
	gs.freeGroups = append(gs.freeGroups, g.number)
	gs.Topics.ScheduleDrop(g.topic)
	gs.removedGroups = append(gs.removedGroups, [2]uint64{g.topic.Inc, g.inc})
	gs.DirtyBytes.Add(64)
}

func applyPurge(sh *shardState, r *proto.Reader, res *proto.Result) {
	name := r.Text()
	t := sh.Topics.ByName[name]
	switch {
	case r.Err() != nil:
		res.Code = errs.BadRequest
	case t == nil:
		res.Code = errs.TopicNotFound
	default:
		sh.purge(t)
	}
}

// purge removes all messages of a topic, including delayed ones.
func (sh *shardState) purge(t *topic.Topic) {
	for _, inc := range order.SortedKeys(groupsOf(t).byInc) {
		g := groupsOf(t).byInc[inc]
		sh.Groups.fold(g)
		sh.Groups.audit(g).abandon(t.Next, proto.LostPurged)
		g.lose(proto.LostPurged, t.Delayed)
	}
	t.RemoveBelow(t.Next)
	t.FirstIndex, t.FirstPos = sh.Index, sh.Pos
	t.Changed = sh.Index
	sh.NoteKey(t.Name)
	// The idempotency keys of purged messages can be used again. A key's row is never overwritten, so the topic hashes its keys
	// with a new number.
	sh.Incarnations++
	t.KeySpace = sh.Incarnations
	if b := t.Open; b != nil {
		t.Cut = topic.Floor{Offset: b.Base, Index: b.Index, Stream: b.Stream}
	} else {
		t.Cut = topic.Floor{Offset: t.Next, Index: sh.Index, Stream: proto.NextID(t.Last)}
	}
	t.Delayed = 0
	if sh.Level >= feature.Level2 {
		sh.Delays.unstage(t)
	}
	sh.Delays.dropChanges(t.Inc)
	sh.Uploads.purgeParts(t)
	t.Dirty = true
	for _, inc := range order.SortedKeys(groupsOf(t).byInc) {
		g := groupsOf(t).byInc[inc]
		g.removeAll(removal{to: order.Endless, lost: proto.LostPurged})
		g.rebuild()
		g.next, g.pos = t.Next, t.Last
		g.reopen()
		g.dirty = true
		sh.Groups.recheckWaiters(g)
	}
	sh.DirtyBytes.Add(256)
}

func applyGroupDelete(sh *shardState, r *proto.Reader, res *proto.Result) {
	topic, name := r.Text(), r.Text()
	if r.Err() != nil {
		res.Code = errs.BadRequest
		return
	}
	g, code := sh.Groups.find(topic, name)
	if res.Code = code; code == errs.OK {
		sh.Groups.drop(g)
	}
}

func validGroupSettings(level uint32, s *proto.GroupSettings, also string) bool {
	return settings.Groups.Accepts(level, s, s.Extra, also) && s.ParkedRetention <= limits.ParkedRetentionMax &&
		len(s.Deployment) <= limits.NameBytesMax && (s.Deployment == "" || len(s.ExcludeDeployments) == 0) &&
		len(s.ExcludeDeployments) <= limits.DeploymentsPerGroupMax &&
		!slices.ContainsFunc(s.ExcludeDeployments, func(d string) bool { return d == "" || len(d) > limits.NameBytesMax })
}

func applyGroupSet(sh *shardState, r *proto.Reader, res *proto.Result) error {
	c := r.GroupSet()
	// A release below KeyLevel cannot decode the two highest bits of the mask.
	if r.Err() != nil || c.Settings != nil && (!validGroupSettings(sh.Level, c.Settings, c.Also) || sh.Level < proto.KeyLevel && c.Only >= proto.OnlyOrdered) {
		res.Code = errs.BadRequest
		return nil
	}
	g, created, code := sh.groupToSet(c.Topic, c.Group, c.Create)
	if res.Code = code; code != errs.OK {
		return nil
	}
	sh.Groups.fold(g)
	if created || c.Seek {
		next, pos, err := sh.Topics.ResolveStart(g.topic, &c.Start)
		if err != nil {
			return err
		}
		if !created {
			sh.Groups.audit(g).seeking(next)
		}
		g.removeAll(removal{to: order.Endless, lost: proto.NotLost, wanted: func(kind entryKind, _ uint32) bool { return kind != kindParked }})
		g.next, g.pos, g.cur = next, pos, nil
		g.reopen()
		g.countAhead()
		g.rebuild()
		sh.Groups.audit(g).open()
		sh.Topics.ScheduleDrop(g.topic)
	}
	if s := c.Settings; s != nil {
		if c.Only != 0 || c.Also != "" {
			s = new(g.ownSettings())
			settings.Groups.Selected(c.Only, c.Also).Copy(s, c.Settings)
		}
		var override *proto.GroupSettings
		if l := g.override.layers; l != nil {
			override = &l.Override
		}
		var err error
		if res.Code, err = sh.Groups.configure(g, proto.ResolveSettings(s, sh.Stamp.Cluster), override); res.Code != errs.OK || err != nil {
			return err
		}
	}
	reconsider(sh.Groups, g)
	return nil
}

// groupToSet returns a group. With create, it creates a missing group and its topic.
func (sh *shardState) groupToSet(topic, name string, create bool) (g *group, created bool, code errs.Code) {
	if g, code = sh.Groups.find(topic, name); code == errs.OK || !create {
		return g, false, code
	}
	t, code := sh.ensureTopic([]byte(topic))
	if code == errs.OK {
		g, code = sh.Groups.ensure(t, []byte(name), false)
	}
	return g, true, code
}

// reconsider checks for newly deliverable messages after a group's position or settings have changed.
func reconsider(gs *groupState, g *group) {
	g.raiseVersion()
	if byKey(&g.settings) {
		lookAhead(gs, g, false)
	}
	g.dirty = true
	gs.recheckWaiters(g)
}

// configure sets a group's own settings and its override (nil for none). The group must be folded, and both settings resolved.
func (gs *groupState) configure(g *group, own, override *proto.GroupSettings) (errs.Code, error) {
	var layers *proto.SettingsLayers
	s := own
	if override != nil {
		layers = &proto.SettingsLayers{Own: *own, Override: *override}
		if s = proto.EffectiveSettings(layers); !validGroupSettings(gs.Level, s, "") {
			return errs.BadRequest, nil
		}
	}
	if code, err := gs.exclude(g, s); code != errs.OK || err != nil {
		return code, err
	}
	gs.wakeWaiters(g) // wake waiting receives under the old default deployment, which may change
	g.override.layers = layers
	g.set(s, gs.Stamp.Cluster)
	return errs.OK, nil
}

// set replaces the effective settings. The group must be folded, and s resolved.
func (g *group) set(s *proto.GroupSettings, now int64) {
	old := g.settings
	g.settings = *s
	g.compile()
	g.rekey(&old)
	// Rewrite the chunks as folded under the old settings, or a restart would fold their old rows under the new ones. Messages
	// that have reached the new MaxDeliveries are parked or dropped now.
	for c := range g.chunksIn(0, order.Endless) {
		if !c.evicted() {
			c.dirty = true
			g.foldChunk(c, now)
		} else if most := s.MaxDeliveries; most > 0 && c.summary.deliveries >= most {
			g.foldEvicted(c, now)
		}
	}
	g.rebuild()
}

// defaultSettings reports whether resolved settings are all zero. A group's row then omits them.
func defaultSettings(s *proto.GroupSettings) bool { return reflect.ValueOf(s).Elem().IsZero() }
