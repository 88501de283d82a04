package engine

import (
	"time"

	"tercet.dev/tercet/engine/internal/group"
	"tercet.dev/tercet/engine/internal/keyed"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/engine/internal/upload"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/settings"
)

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
		for _, g := range group.Of(t).Waiting {
			sh.Groups.RecheckWaiters(g)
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
	for _, inc := range order.SortedKeys(group.Of(t).ByInc) {
		sh.Groups.Drop(group.Of(t).ByInc[inc])
	}
	if sh.Topics.ByName[t.Name] == t {
		delete(sh.Topics.ByName, t.Name)
		sh.Keyspace.DeleteHeader(t)
	}
	delete(sh.Topics.ByInc, t.Inc)
	delete(sh.Keyspace.ByExpiry, t.Inc)
	delete(sh.Topics.Dropping, t.Inc)
	for _, upload := range t.CopyUploads {
		delete(sh.Topics.KeptUploads, upload)
	}
	sh.Delays.DropChanges(t.Inc)
	sh.KeyCreatedOrDeleted(t.Name)
	sh.NoteKey(t.Name)
	// The open block is still written: earlier commands of this entry may have delivered messages whose payloads are yet to be loaded.
	sh.Uploads.EndUploads(func(u *upload.Upload) bool { return u.Topic == t.Inc })
	sh.Delays.Unstage(t)
	sh.Topics.RemovedTopics = append(sh.Topics.RemovedTopics, t.Inc)
	sh.DirtyBytes.Add(256)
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
	for _, inc := range order.SortedKeys(group.Of(t).ByInc) {
		g := group.Of(t).ByInc[inc]
		sh.Groups.Fold(g)
		sh.Groups.Audit(g).Abandon(t.Next, proto.LostPurged)
		g.Lose(proto.LostPurged, t.Delayed)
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
		sh.Delays.Unstage(t)
	}
	sh.Delays.DropChanges(t.Inc)
	sh.Uploads.PurgeParts(t)
	t.Dirty = true
	for _, inc := range order.SortedKeys(group.Of(t).ByInc) {
		g := group.Of(t).ByInc[inc]
		g.RemoveAll(group.Removal{To: order.Endless, Lost: proto.LostPurged})
		g.Rebuild()
		g.Next, g.Pos = t.Next, t.Last
		g.ResetPartitions()
		g.Dirty = true
		sh.Groups.RecheckWaiters(g)
	}
	sh.DirtyBytes.Add(256)
}

func applyGroupDelete(sh *shardState, r *proto.Reader, res *proto.Result) {
	topic, name := r.Text(), r.Text()
	if r.Err() != nil {
		res.Code = errs.BadRequest
		return
	}
	g, code := sh.Groups.Find(topic, name)
	if res.Code = code; code == errs.OK {
		sh.Groups.Drop(g)
	}
}

func applyGroupSet(sh *shardState, r *proto.Reader, res *proto.Result) error {
	c := r.GroupSet()
	// A release below KeyLevel cannot decode the two highest bits of the mask.
	if r.Err() != nil || c.Settings != nil && (!group.ValidGroupSettings(sh.Level, c.Settings, c.Also) || sh.Level < proto.KeyLevel && c.Only >= proto.OnlyOrdered) {
		res.Code = errs.BadRequest
		return nil
	}
	g, created, code := sh.groupToSet(c.Topic, c.Group, c.Create)
	if res.Code = code; code != errs.OK {
		return nil
	}
	sh.Groups.Fold(g)
	if created || c.Seek {
		next, pos, err := sh.Topics.ResolveStart(g.Topic, &c.Start)
		if err != nil {
			return err
		}
		if !created {
			sh.Groups.Audit(g).BeforeSeek(next)
		}
		g.RemoveAll(group.Removal{To: order.Endless, Lost: proto.NotLost, Wanted: func(kind group.EntryKind, _ uint32) bool { return kind != group.KindParked }})
		g.Next, g.Pos, g.Cur = next, pos, nil
		g.ResetPartitions()
		g.CountAhead()
		g.Rebuild()
		sh.Groups.Audit(g).ResetLedger()
		sh.Topics.ScheduleDrop(g.Topic)
	}
	if s := c.Settings; s != nil {
		if c.Only != 0 || c.Also != "" {
			s = new(g.OwnSettings())
			settings.Groups.Selected(c.Only, c.Also).Copy(s, c.Settings)
		}
		var override *proto.GroupSettings
		if l := g.Override.Layers; l != nil {
			override = &l.Override
		}
		var err error
		if res.Code, err = sh.Groups.Configure(g, proto.ResolveSettings(s, sh.Stamp.Cluster), override); res.Code != errs.OK || err != nil {
			return err
		}
	}
	reconsider(sh.Groups, g)
	return nil
}

// groupToSet returns a group. With create, it creates a missing group and its topic.
func (sh *shardState) groupToSet(topic, name string, create bool) (g *group.Group, created bool, code errs.Code) {
	if g, code = sh.Groups.Find(topic, name); code == errs.OK || !create {
		return g, false, code
	}
	t, code := sh.ensureTopic([]byte(topic))
	if code == errs.OK {
		g, code = sh.Groups.Ensure(t, []byte(name), false)
	}
	return g, true, code
}

// reconsider checks for newly deliverable messages after a group's position or settings have changed.
func reconsider(gs *group.Set, g *group.Group) {
	g.RaiseVersion()
	if group.ByKey(&g.Settings) {
		keyed.LookAhead(gs, g, false)
	}
	g.Dirty = true
	gs.RecheckWaiters(g)
}
