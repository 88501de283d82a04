package engine

import (
	"encoding/binary"
	"math"
	"slices"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// foldAll makes fold go on until nothing is left to do.
const foldAll = math.MaxInt

// groupOf returns an existing group, or says what is missing.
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

// paused reports that nothing of the group is delivered.
func (g *group) paused() bool { return g.settings.Paused || g.topic.settings.Paused }

// concurrency is the bound in force when a receive asks for one.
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

// held is until when a message that was never given is kept from the group.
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
	if s != nil && c.Only != 0 {
		old := TopicSettings{}
		if t != nil {
			old = t.settings
		}
		s = s.over(old, c.Only)
	}
	if r.Err() != nil || s != nil && (s.RetentionDefault%time.Second != 0 || s.RetentionMax%time.Second != 0 || s.RetentionMax > 0 && s.RetentionDefault > s.RetentionMax) {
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

// replace sets a setting if only names it.
func replace[T any](only, which SettingMask, setting *T, value T) {
	if only&which != 0 {
		*setting = value
	}
}

// mark adds a setting to only if it differs.
func mark(only *SettingMask, which SettingMask, differs bool) {
	if differs {
		*only |= which
	}
}

// Changes names the settings in which s differs from old. Whoever sends only those leaves alone what others set meanwhile.
func (s *TopicSettings) Changes(old *TopicSettings) (only SettingMask) {
	mark(&only, OnlyPaused, s.Paused != old.Paused)
	mark(&only, OnlyRetentionDefault, s.RetentionDefault != old.RetentionDefault)
	mark(&only, OnlyRetentionMax, s.RetentionMax != old.RetentionMax)
	mark(&only, OnlyMessageBytesMax, s.MessageBytesMax != old.MessageBytesMax)
	mark(&only, OnlyDepthMax, s.DepthMax != old.DepthMax)
	mark(&only, OnlyDropAcknowledged, s.DropAcknowledged != old.DropAcknowledged)
	return only
}

// Changes names the settings in which s differs from old. Whoever sends only those leaves alone what others set meanwhile.
func (s *GroupSettings) Changes(old *GroupSettings) (only SettingMask) {
	mark(&only, OnlyPaused, s.Paused != old.Paused)
	mark(&only, OnlyMaxDeliveries, s.MaxDeliveries != old.MaxDeliveries)
	mark(&only, OnlyPark, s.Park != old.Park)
	mark(&only, OnlyParkedRetention, s.ParkedRetention != old.ParkedRetention)
	mark(&only, OnlyInitialDelay, s.InitialDelay != old.InitialDelay)
	mark(&only, OnlyMaxConcurrency, s.MaxConcurrency != old.MaxConcurrency)
	mark(&only, OnlyOrdered, s.Ordered != old.Ordered)
	mark(&only, OnlyFair, s.Fair != old.Fair)
	mark(&only, OnlyKeyConcurrency, s.KeyConcurrency != old.KeyConcurrency)
	mark(&only, OnlyVisibility, s.Visibility != old.Visibility)
	mark(&only, OnlyDeployment, s.Deployment != old.Deployment || !slices.Equal(s.ExcludeDeployments, old.ExcludeDeployments))
	return only
}

// over returns old with the settings that only names taken from s.
func (s *TopicSettings) over(old TopicSettings, only SettingMask) *TopicSettings {
	replace(only, OnlyPaused, &old.Paused, s.Paused)
	replace(only, OnlyRetentionDefault, &old.RetentionDefault, s.RetentionDefault)
	replace(only, OnlyRetentionMax, &old.RetentionMax, s.RetentionMax)
	replace(only, OnlyMessageBytesMax, &old.MessageBytesMax, s.MessageBytesMax)
	replace(only, OnlyDepthMax, &old.DepthMax, s.DepthMax)
	replace(only, OnlyDropAcknowledged, &old.DropAcknowledged, s.DropAcknowledged)
	return &old
}

// over returns old with the settings that only names taken from s.
func (s *GroupSettings) over(old GroupSettings, only SettingMask) *GroupSettings {
	replace(only, OnlyPaused, &old.Paused, s.Paused)
	replace(only, OnlyMaxDeliveries, &old.MaxDeliveries, s.MaxDeliveries)
	replace(only, OnlyPark, &old.Park, s.Park)
	replace(only, OnlyParkedRetention, &old.ParkedRetention, s.ParkedRetention)
	replace(only, OnlyInitialDelay, &old.InitialDelay, s.InitialDelay)
	replace(only, OnlyMaxConcurrency, &old.MaxConcurrency, s.MaxConcurrency)
	replace(only, OnlyOrdered, &old.Ordered, s.Ordered)
	replace(only, OnlyFair, &old.Fair, s.Fair)
	replace(only, OnlyKeyConcurrency, &old.KeyConcurrency, s.KeyConcurrency)
	replace(only, OnlyVisibility, &old.Visibility, s.Visibility)
	replace(only, OnlyDeployment, &old.Deployment, s.Deployment)
	replace(only, OnlyDeployment, &old.ExcludeDeployments, s.ExcludeDeployments)
	return &old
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

// dropTopic ends a topic's incarnation. Its rows go with the next checkpoint, which is the first that does not
// know it any more.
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
	// Its open block is written like those of topics that stay: what the entry gave before is still to be loaded.
	e.endUploads(func(u *upload) bool { return u.topic == t.inc })
	e.unstage(t)
	e.removedTopics = append(e.removedTopics, t.inc)
	e.dirtRough.Add(256)
}

// dropGroup ends a group. Whoever waits for it here is told to ask again: what comes after it is another group.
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

// purge drops all a topic holds.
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
	// Keys of what is gone are free again. Their rows are, as ever, never written a second time: the topic takes
	// a new number to hash them with.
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

func (s *GroupSettings) valid() bool {
	if s.ParkedRetention > limits.ParkedRetentionMax || len(s.Deployment) > limits.NameBytesMax || len(s.ExcludeDeployments) > limits.DeploymentsPerGroupMax {
		return false
	}
	if s.Deployment != "" && len(s.ExcludeDeployments) > 0 {
		return false
	}
	for _, d := range s.ExcludeDeployments {
		if d == "" || len(d) > limits.NameBytesMax {
			return false
		}
	}
	return true
}

func (e *Engine) applyGroupSet(r *reader, res *Result) error {
	c := r.groupSet()
	if r.Err() != nil || c.Settings != nil && (!c.Settings.valid() || e.level < KeyLevel && (c.Settings.keyed() || c.Only >= OnlyOrdered)) {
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
		if c.Only != 0 {
			s = s.over(g.ownSettings(), c.Only)
		}
		var override *GroupSettings
		if l := g.override.layers; l != nil {
			override = &l.Override
		}
		var err error
		if res.Code, err = e.configure(g, s.resolved(e.stamp.Cluster), override); res.Code != errs.OK || err != nil {
			return err
		}
	}
	e.reconsider(g)
	return nil
}

// groupToSet returns a group, which it makes if it is missing and create is set.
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

// reconsider follows a change of a group's position or settings, which may make messages deliverable.
func (e *Engine) reconsider(g *group) {
	g.raiseVersion()
	if g.settings.keyed() {
		e.lookAhead(g, false)
	}
	g.dirty = true
	e.look(g)
}

// configure gives a folded group its own settings and its override, nil for none. Both are resolved.
func (e *Engine) configure(g *group, own, override *GroupSettings) (errs.Code, error) {
	var layers *SettingsLayers
	s := own
	if override != nil {
		layers = &SettingsLayers{*own, *override}
		if s = layers.effective(); !s.valid() {
			return errs.BadRequest, nil
		}
	}
	if code, err := e.exclude(g, s); code != errs.OK || err != nil {
		return code, err
	}
	e.announce(g) // which deployment a receive waits for may be another from here on: it is told under the old one
	g.override.layers = layers
	g.set(s, e.stamp.Cluster)
	return errs.OK, nil
}

// resolved returns a copy in the stored form: StartDelay has become NotBefore, and the exclusions are a sorted set.
func (s *GroupSettings) resolved(now int64) *GroupSettings {
	out := *s
	if out.StartDelay > 0 {
		out.NotBefore, out.StartDelay = now+out.StartDelay.Milliseconds(), 0
	}
	out.ExcludeDeployments = slices.Compact(slices.Sorted(slices.Values(out.ExcludeDeployments)))
	return &out
}

// set puts resolved settings in force. The group is folded.
func (g *group) set(s *GroupSettings, now int64) {
	old := g.settings
	g.settings = *s
	g.compile()
	g.rekey(&old)
	// What the old settings made of the set is written as it is: the rows would be read under the new ones. What
	// is spent under the new ones is given up now.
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

// place finds a Start in a topic: the first offset behind it, and the stream ID before that.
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
	// Blocks that have expired may be there still or not: the place is the first message that lives.
	if b, i, err = e.firstLive(t, nil, lo, now, false); err != nil || b == nil {
		return t.next, t.last, err
	}
	return b.base + uint64(i), b.streamOf(i).prev(), nil
}

// prev is the highest ID below id; the lowest has none and stays.
func (id StreamID) prev() StreamID {
	switch {
	case id.Seq != 0:
		return StreamID{Ms: id.Ms, Seq: id.Seq - 1}
	case id.Ms != 0:
		return StreamID{Ms: id.Ms - 1, Seq: math.MaxUint64}
	}
	return id
}

// topicMore is the part of a topic's row that only topics with settings, purges or delays have.
func (t *topic) appendMore(b []byte) []byte {
	b = t.settings.append(b)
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

func (s *GroupSettings) isZero() bool {
	return !s.Paused && s.MaxDeliveries == 0 && !s.Park && s.ParkedRetention == 0 && s.InitialDelay == 0 && s.NotBefore == 0 &&
		s.MaxConcurrency == 0 && s.Visibility == 0 && s.Deployment == "" && len(s.ExcludeDeployments) == 0 && !s.keyed()
}
