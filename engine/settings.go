package engine

import (
	"encoding/binary"
	"math"
	"reflect"
	"slices"
	"time"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/settings"
)

// foldAll is the work budget with which fold runs to completion.
const foldAll = math.MaxInt

// find returns a group, or TopicNotFound or GroupNotFound.
func (gs *groupState) find(topic, name string) (*group, errs.Code) {
	t := gs.Topics.topics[topic]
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
func (g *group) paused() bool { return g.settings.Paused || g.topic.settings.Paused }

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
	t := sh.Topics.topics[c.Topic]
	s := c.Settings
	if s != nil && (c.Only != 0 || c.Also != "") {
		if s = new(proto.TopicSettings); t != nil {
			*s = t.settings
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
	t.made = 0
	if sh.Level >= feature.Level2 {
		sh.Topics.markChanged(t)
	}
	if s != nil {
		t.settings = *s
		t.dirty = true
		sh.Topics.setDropping(t, s.DropAcknowledged)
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
	t := sh.Topics.topics[name]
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
func (sh *shardState) dropTopic(t *topic) {
	for _, inc := range order.SortedKeys(groupsOf(t).byInc) {
		sh.Groups.drop(groupsOf(t).byInc[inc])
	}
	if sh.Topics.topics[t.name] == t {
		delete(sh.Topics.topics, t.name)
		sh.Keyspace.deleteHeader(t)
	}
	delete(sh.Topics.byInc, t.inc)
	delete(sh.Keyspace.byExpiry, t.inc)
	delete(sh.Topics.catching, t.inc)
	for _, upload := range t.copyUploads {
		delete(sh.Topics.keptUploads, upload)
	}
	sh.Delays.dropChanges(t.inc)
	sh.KeyCreatedOrDeleted(t.name)
	sh.NoteKey(t.name)
	// The open block is still written: earlier commands of this entry may have delivered messages whose payloads are yet to be loaded.
	sh.Uploads.endUploads(func(u *upload) bool { return u.topic == t.inc })
	sh.Delays.unstage(t)
	sh.Topics.removedTopics = append(sh.Topics.removedTopics, t.inc)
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
	g.topic.changed, g.topic.dirty = gs.Index, true
	gs.NoteKey(g.topic.name)
	gs.touched = slices.DeleteFunc(gs.touched, func(o *group) bool { return o == g })
	gs.groups[g.number] = nil
	gs.crowd.held -= g.unsettled()
	gs.crowd.leases -= g.inflight
	g.crowd = &crowd{}
	gs.freeGroups = append(gs.freeGroups, g.number)
	gs.Topics.scheduleDrop(g.topic)
	gs.removedGroups = append(gs.removedGroups, [2]uint64{g.topic.inc, g.inc})
	gs.DirtyBytes.Add(64)
}

func applyPurge(sh *shardState, r *proto.Reader, res *proto.Result) {
	name := r.Text()
	t := sh.Topics.topics[name]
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
func (sh *shardState) purge(t *topic) {
	for _, inc := range order.SortedKeys(groupsOf(t).byInc) {
		g := groupsOf(t).byInc[inc]
		sh.Groups.fold(g)
		sh.Groups.audit(g).abandon(t.next, proto.LostPurged)
		g.lose(proto.LostPurged, t.delayed)
	}
	t.removeBelow(t.next)
	t.firstIndex, t.firstPos = sh.Index, sh.Pos
	t.changed = sh.Index
	sh.NoteKey(t.name)
	// The idempotency keys of purged messages can be used again. A key's row is never overwritten, so the topic hashes its keys
	// with a new number.
	sh.Incarnations++
	t.keySpace = sh.Incarnations
	if b := t.open; b != nil {
		t.cut = floor{offset: b.Base, index: b.Index, stream: b.Stream}
	} else {
		t.cut = floor{offset: t.next, index: sh.Index, stream: proto.NextID(t.last)}
	}
	t.delayed = 0
	if sh.Level >= feature.Level2 {
		sh.Delays.unstage(t)
	}
	sh.Delays.dropChanges(t.inc)
	sh.Uploads.purgeParts(t)
	t.dirty = true
	for _, inc := range order.SortedKeys(groupsOf(t).byInc) {
		g := groupsOf(t).byInc[inc]
		g.removeAll(removal{to: order.Endless, lost: proto.LostPurged})
		g.rebuild()
		g.next, g.pos = t.next, t.last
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
		next, pos, err := sh.Topics.resolveStart(g.topic, &c.Start)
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
		sh.Topics.scheduleDrop(g.topic)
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

// resolveStart returns the cursor for a Start: the next offset to deliver, and the stream ID that precedes it.
func (ts *topicState) resolveStart(t *topic, s *proto.Start) (uint64, proto.StreamID, error) {
	switch s.Kind {
	case proto.StartBeginning:
		return t.first, proto.StreamID{}, nil
	case proto.StartEnd:
		return t.next, t.last, nil
	case proto.StartID:
		next, err := ts.offsetAfterID(t, s.ID)
		return next, s.ID, err
	}
	now := ts.Stamp.Cluster
	b, i, err := ts.firstLive(t, nil, 0, now, false)
	if err != nil {
		return 0, proto.StreamID{}, err
	}
	lo, hi := t.next, t.next
	if b != nil {
		lo = b.Base + uint64(i)
	}
	for lo < hi {
		mid := lo + (hi-lo)/2
		b, err := ts.blockFor(t, mid)
		if err != nil {
			return 0, proto.StreamID{}, err
		}
		if b == nil || b.Wall >= s.Time {
			hi = mid
		} else {
			lo = max(mid+1, b.End())
		}
	}
	// Replicas reclaim expired blocks at different times, so skip to the first unexpired message.
	if b, i, err = ts.firstLive(t, nil, lo, now, false); err != nil || b == nil {
		return t.next, t.last, err
	}
	return b.Base + uint64(i), proto.PrevID(b.StreamOf(i)), nil
}

// appendMore appends the optional part of a topic's row, for topics with settings, removed messages or delayed messages.
func (t *topic) appendMore(b []byte) []byte {
	b = settings.AppendTopic(b, &t.settings)
	b = binary.AppendUvarint(b, t.first)
	b = binary.AppendUvarint(b, t.firstIndex)
	b = binary.AppendUvarint(b, uint64(t.firstPos))
	b = binary.AppendUvarint(b, t.keySpace)
	return binary.AppendUvarint(b, t.delayed)
}

func (t *topic) hasMore() bool {
	return t.settings != (proto.TopicSettings{}) || t.first != 0 || t.firstIndex != 0 || t.keySpace != 0 || t.delayed != 0
}

func (t *topic) parseMore(r *proto.Reader) {
	t.settings = r.TopicSettings()
	t.first, t.firstIndex, t.firstPos = r.Uvarint(), r.Uvarint(), uint32(r.UpTo(math.MaxUint32))
	t.keySpace, t.delayed = r.Uvarint(), r.Uvarint()
}

// defaultSettings reports whether resolved settings are all zero. A group's row then omits them.
func defaultSettings(s *proto.GroupSettings) bool { return reflect.ValueOf(s).Elem().IsZero() }
