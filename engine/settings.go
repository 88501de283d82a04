package engine

import (
	"encoding/binary"
	"math"
	"reflect"
	"slices"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
	"tercet.dev/tercet/internal/settings"
)

// foldAll is the work budget with which fold runs to completion.
const foldAll = math.MaxInt

// groupOf returns a group, or TopicNotFound or GroupNotFound.
func (e *Engine) groupOf(topic, name string) (*group, errs.Code) {
	t := e.topics[topic]
	if t == nil {
		return nil, errs.TopicNotFound
	}
	g := t.groups[name]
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
func (g *group) held(b *block, i uint32) int64 {
	s := &g.settings
	if s.InitialDelay == 0 {
		return s.NotBefore
	}
	return max(s.NotBefore, b.publishedAt(i)+s.InitialDelay.Milliseconds())
}

func (e *Engine) applyTopicSet(r *reader, res *Result) {
	c := r.topicSet()
	t := e.topics[c.Topic]
	s := c.Settings
	if s != nil && (c.Only != 0 || c.Also != "") {
		if s = new(TopicSettings); t != nil {
			*s = t.settings
		}
		settings.Topics.Selected(c.Only, c.Also).Copy(s, c.Settings)
	}
	if r.Err() != nil || s != nil && (!settings.Topics.Accepts(e.level, c.Settings, c.Settings.Extra, c.Also) || !validRetention(s)) {
		res.Code = errs.BadRequest
		return
	}
	if t == nil {
		if !c.Create {
			res.Code = errs.TopicNotFound
			return
		}
		if t, res.Code = e.topicNamed([]byte(c.Topic)); res.Code != errs.OK {
			return
		}
	}
	t.made = 0
	if e.level >= levelTwo {
		e.changedKey(t, nil)
	}
	if s != nil {
		t.settings = *s
		t.dirty = true
		e.setCatching(t, s.DropAcknowledged)
		for _, g := range t.parked {
			e.look(g)
		}
	}
}

func validRetention(s *TopicSettings) bool {
	return s.RetentionDefault%time.Second == 0 && s.RetentionMax%time.Second == 0 && (s.RetentionMax == 0 || s.RetentionDefault <= s.RetentionMax)
}

func (e *Engine) applyTopicDelete(r *reader, res *Result) {
	name := r.Text()
	t := e.topics[name]
	switch {
	case r.Err() != nil:
		res.Code = errs.BadRequest
	case t == nil:
		res.Code = errs.TopicNotFound
	default:
		e.dropTopic(t)
	}
}

// dropTopic deletes a topic with its groups. The next checkpoint deletes its rows.
func (e *Engine) dropTopic(t *topic) {
	for _, inc := range sortedKeys(t.byInc) {
		e.dropGroup(t.byInc[inc])
	}
	if e.topics[t.name] == t {
		delete(e.topics, t.name)
		e.deleteHeader(t)
	}
	delete(e.byInc, t.inc)
	delete(e.byExpiry, t.inc)
	delete(e.catching, t.inc)
	for _, upload := range t.copyUploads {
		delete(e.keptUploads, upload)
	}
	e.dropChanges(t.inc)
	e.keyGone(t.name)
	e.noteKey(t.name)
	// The open block is still written: earlier commands of this entry may have delivered messages whose payloads are yet to be loaded.
	e.endUploads(func(u *upload) bool { return u.topic == t.inc })
	e.unstage(t)
	e.removedTopics = append(e.removedTopics, t.inc)
	e.dirtRough.Add(256)
}

// dropGroup deletes a group. It wakes this node's waiting receives, so that they retry on a new group of the same name.
func (e *Engine) dropGroup(g *group) {
	e.announce(g)
	g.parked = false
	g.topic.parked = slices.DeleteFunc(g.topic.parked, func(o *group) bool { return o == g })
	delete(g.topic.groups, g.name)
	delete(g.topic.byInc, g.inc)
	g.unkeepAll()
	g.unkey()
	e.pager.forget(g)
	g.topic.changed, g.topic.dirty = e.index, true
	e.noteKey(g.topic.name)
	e.touched = slices.DeleteFunc(e.touched, func(o *group) bool { return o == g })
	e.groups[g.number] = nil
	e.crowd.held -= g.unsettled()
	e.crowd.leases -= g.inflight
	g.crowd = &crowd{}
	e.freeGroups = append(e.freeGroups, g.number)
	e.catchUp(g.topic)
	e.removedGroups = append(e.removedGroups, [2]uint64{g.topic.inc, g.inc})
	e.dirtRough.Add(64)
}

func (e *Engine) applyPurge(r *reader, res *Result) {
	name := r.Text()
	t := e.topics[name]
	switch {
	case r.Err() != nil:
		res.Code = errs.BadRequest
	case t == nil:
		res.Code = errs.TopicNotFound
	default:
		e.purge(t)
	}
}

// purge removes all messages of a topic, including delayed ones.
func (e *Engine) purge(t *topic) {
	for _, inc := range sortedKeys(t.byInc) {
		g := t.byInc[inc]
		e.fold(g)
		e.audit(g).abandon(t.next, LostPurged)
		g.lose(LostPurged, t.delayed)
	}
	t.removeBelow(t.next)
	t.firstIndex, t.firstPos = e.index, e.pos
	t.changed = e.index
	e.noteKey(t.name)
	// The idempotency keys of purged messages can be used again. A key's row is never overwritten, so the topic hashes its keys
	// with a new number.
	e.incarnations++
	t.keySpace = e.incarnations
	if b := t.open; b != nil {
		t.cut = floor{offset: b.base, index: b.index, stream: b.stream}
	} else {
		t.cut = floor{offset: t.next, index: e.index, stream: t.last.next()}
	}
	t.delayed = 0
	if e.level >= levelTwo {
		e.unstage(t)
	}
	e.dropChanges(t.inc)
	e.purgeParts(t)
	t.dirty = true
	for _, inc := range sortedKeys(t.byInc) {
		g := t.byInc[inc]
		g.removeAll(removal{to: endless, lost: LostPurged})
		g.rebuild()
		g.next, g.pos = t.next, t.last
		g.reopen()
		g.dirty = true
		e.look(g)
	}
	e.dirtRough.Add(256)
}

func (e *Engine) applyGroupDelete(r *reader, res *Result) {
	topic, name := r.Text(), r.Text()
	if r.Err() != nil {
		res.Code = errs.BadRequest
		return
	}
	g, code := e.groupOf(topic, name)
	if res.Code = code; code == errs.OK {
		e.dropGroup(g)
	}
}

func validGroupSettings(level uint32, s *GroupSettings, also string) bool {
	return settings.Groups.Accepts(level, s, s.Extra, also) && s.ParkedRetention <= limits.ParkedRetentionMax &&
		len(s.Deployment) <= limits.NameBytesMax && (s.Deployment == "" || len(s.ExcludeDeployments) == 0) &&
		len(s.ExcludeDeployments) <= limits.DeploymentsPerGroupMax &&
		!slices.ContainsFunc(s.ExcludeDeployments, func(d string) bool { return d == "" || len(d) > limits.NameBytesMax })
}

func (e *Engine) applyGroupSet(r *reader, res *Result) error {
	c := r.groupSet()
	// A release below KeyLevel cannot decode the two highest bits of the mask.
	if r.Err() != nil || c.Settings != nil && (!validGroupSettings(e.level, c.Settings, c.Also) || e.level < KeyLevel && c.Only >= OnlyOrdered) {
		res.Code = errs.BadRequest
		return nil
	}
	g, created, code := e.groupToSet(c.Topic, c.Group, c.Create)
	if res.Code = code; code != errs.OK {
		return nil
	}
	e.fold(g)
	if created || c.Seek {
		next, pos, err := e.place(g.topic, &c.Start)
		if err != nil {
			return err
		}
		if !created {
			e.audit(g).seeking(next)
		}
		g.removeAll(removal{to: endless, lost: notLost, wanted: func(kind entryKind, _ uint32) bool { return kind != kindParked }})
		g.next, g.pos, g.cur = next, pos, nil
		g.reopen()
		g.countAhead()
		g.rebuild()
		e.audit(g).open()
		e.catchUp(g.topic)
	}
	if s := c.Settings; s != nil {
		if c.Only != 0 || c.Also != "" {
			s = new(g.ownSettings())
			settings.Groups.Selected(c.Only, c.Also).Copy(s, c.Settings)
		}
		var override *GroupSettings
		if l := g.override.layers; l != nil {
			override = &l.Override
		}
		var err error
		if res.Code, err = e.configure(g, resolveSettings(s, e.stamp.Cluster), override); res.Code != errs.OK || err != nil {
			return err
		}
	}
	e.reconsider(g)
	return nil
}

// groupToSet returns a group. With create, it creates a missing group and its topic.
func (e *Engine) groupToSet(topic, name string, create bool) (g *group, created bool, code errs.Code) {
	if g, code = e.groupOf(topic, name); code == errs.OK || !create {
		return g, false, code
	}
	t, code := e.topicNamed([]byte(topic))
	if code == errs.OK {
		g, code = e.groupNamed(t, []byte(name), false)
	}
	return g, true, code
}

// reconsider checks for newly deliverable messages after a group's position or settings have changed.
func (e *Engine) reconsider(g *group) {
	g.raiseVersion()
	if byKey(&g.settings) {
		e.lookAhead(g, false)
	}
	g.dirty = true
	e.look(g)
}

// configure sets a group's own settings and its override (nil for none). The group must be folded, and both settings resolved.
func (e *Engine) configure(g *group, own, override *GroupSettings) (errs.Code, error) {
	var layers *SettingsLayers
	s := own
	if override != nil {
		layers = &SettingsLayers{*own, *override}
		if s = layers.effective(); !validGroupSettings(e.level, s, "") {
			return errs.BadRequest, nil
		}
	}
	if code, err := e.exclude(g, s); code != errs.OK || err != nil {
		return code, err
	}
	e.announce(g) // wake waiting receives under the old default deployment, which may change
	g.override.layers = layers
	g.set(s, e.stamp.Cluster)
	return errs.OK, nil
}

// resolveSettings returns a copy in the stored form: StartDelay has become NotBefore, and the exclusions are a sorted set.
func resolveSettings(s *GroupSettings, now int64) *GroupSettings {
	out := *s
	if out.StartDelay > 0 {
		out.NotBefore, out.StartDelay = now+out.StartDelay.Milliseconds(), 0
	}
	out.ExcludeDeployments = slices.Compact(slices.Sorted(slices.Values(out.ExcludeDeployments)))
	return &out
}

// set replaces the effective settings. The group must be folded, and s resolved.
func (g *group) set(s *GroupSettings, now int64) {
	old := g.settings
	g.settings = *s
	g.compile()
	g.rekey(&old)
	// Rewrite the chunks as folded under the old settings, or a restart would fold their old rows under the new ones. Messages
	// that have reached the new MaxDeliveries are parked or dropped now.
	for c := range g.chunksIn(0, endless) {
		if !c.evicted() {
			c.dirty = true
			g.foldChunk(c, now)
		} else if most := s.MaxDeliveries; most > 0 && c.summary.deliveries >= most {
			g.foldEvicted(c, now)
		}
	}
	g.rebuild()
}

// place returns the cursor for a Start: the next offset to deliver, and the stream ID that precedes it.
func (e *Engine) place(t *topic, s *Start) (uint64, StreamID, error) {
	switch s.Kind {
	case StartBeginning:
		return t.first, StreamID{}, nil
	case StartEnd:
		return t.next, t.last, nil
	case StartID:
		next, err := e.behindID(t, s.ID)
		return next, s.ID, err
	}
	now := e.stamp.Cluster
	b, i, err := e.firstLive(t, nil, 0, now, false)
	if err != nil {
		return 0, StreamID{}, err
	}
	lo, hi := t.next, t.next
	if b != nil {
		lo = b.base + uint64(i)
	}
	for lo < hi {
		mid := lo + (hi-lo)/2
		b, err := e.blockFor(t, mid)
		if err != nil {
			return 0, StreamID{}, err
		}
		if b == nil || b.wall >= s.Time {
			hi = mid
		} else {
			lo = max(mid+1, b.end())
		}
	}
	// Replicas reclaim expired blocks at different times, so skip to the first unexpired message.
	if b, i, err = e.firstLive(t, nil, lo, now, false); err != nil || b == nil {
		return t.next, t.last, err
	}
	return b.base + uint64(i), b.streamOf(i).prev(), nil
}

// prev returns the highest ID below id, or id itself for 0-0.
func (id StreamID) prev() StreamID {
	switch {
	case id.Seq != 0:
		return StreamID{Ms: id.Ms, Seq: id.Seq - 1}
	case id.Ms != 0:
		return StreamID{Ms: id.Ms - 1, Seq: math.MaxUint64}
	}
	return id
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
	return t.settings != (TopicSettings{}) || t.first != 0 || t.firstIndex != 0 || t.keySpace != 0 || t.delayed != 0
}

func (t *topic) parseMore(r *reader) {
	t.settings = r.topicSettings()
	t.first, t.firstIndex, t.firstPos = r.Uvarint(), r.Uvarint(), uint32(r.UpTo(math.MaxUint32))
	t.keySpace, t.delayed = r.Uvarint(), r.Uvarint()
}

func (r *reader) topicSettings() TopicSettings { return settings.ReadTopic(&r.Reader) }

func (r *reader) groupSettings() GroupSettings { return settings.ReadGroup(&r.Reader) }

// defaultSettings reports whether resolved settings are all zero. A group's row then omits them.
func defaultSettings(s *GroupSettings) bool { return reflect.ValueOf(s).Elem().IsZero() }
