package shard

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/messages/upload"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// DropTopic deletes a topic with its groups. The next checkpoint deletes its rows.
func (sh *Shard) DropTopic(t *topic.Topic) {
	for _, inc := range order.SortedKeys(group.Of(t).ByInc) {
		sh.Groups.Drop(group.Of(t).ByInc[inc])
	}
	if sh.Topics.Delete(t) {
		sh.Keyspace.DeleteHeader(t)
	}
	sh.Keyspace.ScheduleExpiry(t.Inc, t.Name, 0)
	sh.Delays.DropChanges(t.Inc)
	sh.Store.KeyCreatedOrDeleted(t.Name)
	sh.Store.NoteKey(t.Name)
	// The block that this log entry added to the topic is still written: earlier commands of this entry may have delivered messages whose
	// payloads are yet to be loaded.
	sh.Uploads.EndUploads(func(u *upload.Upload) bool { return u.Topic == t.Inc })
}

// Purge removes all messages of a topic, including delayed ones.
func (sh *Shard) Purge(t *topic.Topic) {
	sh.Groups.Purge(t)
	sh.Delays.DropChanges(t.Inc)
	sh.Uploads.PurgeParts(t)
}

// GroupToSet returns a group. With create, it creates a missing group and its topic.
func (sh *Shard) GroupToSet(topic, name string, create bool) (g *group.Group, created bool, code errs.Code) {
	if g, code = sh.Groups.Find(topic, name); code == errs.OK || !create {
		return g, false, code
	}
	t, code := sh.EnsureTopic([]byte(topic))
	if code == errs.OK {
		g, code = sh.Groups.Ensure(t, []byte(name), false)
	}
	return g, true, code
}

// DropKey deletes the topic or string with this name and reports whether one existed.
func (sh *Shard) DropKey(name string) bool {
	if t := sh.Topics.ByName[name]; t != nil {
		sh.DropTopic(t)
		return true
	}
	if s := sh.Keyspace.Strings[name]; s != nil {
		sh.Keyspace.DropString(s)
		return true
	}
	return false
}

// EnsureTopic returns the topic, creating it if needed, or the error code that prevents its creation.
func (sh *Shard) EnsureTopic(name []byte) (*topic.Topic, errs.Code) {
	if t := sh.Topics.ByName[string(name)]; t != nil {
		return t, errs.OK
	}
	if !sh.Store.ValidTopicName(string(name)) {
		return nil, errs.InvalidName
	}
	if len(sh.Topics.ByName) >= limits.TopicsMax {
		return nil, errs.TooManyTopics
	}
	if sh.Keyspace.HoldsValue(string(name), sh.Store.Stamp.Cluster) {
		return nil, errs.WrongType
	}
	t := sh.Topics.Create(string(name))
	sh.Keyspace.AddHeader(t)
	return t, errs.OK
}
