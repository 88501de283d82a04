package keyspace

import (
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/internal/errs"
)

// From feature level 3, a topic and its header in the keyspace are kept in sync (invariant I22 in
// DESIGN.md). The engine updates the header when it creates or deletes a topic. keys.Mirror updates
// the topic when a command of engine/kv changes the header.

// AddHeader writes a new topic's keyspace header row, which makes the topic a Valkey key.
func (ks *State) AddHeader(t *topic.Topic) {
	if ks.format().hasRows() && !ks.Mirroring {
		store.MustRead(ks.Writer().PutStream(store.KeyOf(t.Name), kv.Expiry{}))
	}
}

// DeleteHeader deletes the keyspace header row of a topic that has been removed from Topics.
func (ks *State) DeleteHeader(t *topic.Topic) {
	if ks.format().hasRows() && !ks.Mirroring {
		k := ks.Writer()
		k.Events &^= keyevent.Generic // the topic has expired, or was deleted over HTTP
		_, err := k.Delete(store.KeyOf(t.Name))
		store.MustRead(err)
	}
}

// FindStream returns a key's topic, or nil and an error code if the key is missing or has another
// type.
func (ks *State) FindStream(key string) (*topic.Topic, errs.Code) {
	if ks.Documents.Sealed(key) {
		return nil, errs.Moved
	}
	if t := ks.Topics.ByName[key]; t != nil {
		return t, errs.OK
	}
	if ks.HoldsValue(key, ks.Store.Stamp.Cluster) {
		return nil, errs.WrongType
	}
	return nil, errs.TopicNotFound
}

// RenameStream gives a topic a free name. Its long polls are woken under the old one.
func (ks *State) RenameStream(t *topic.Topic, name string) {
	group.WakeAll(t)
	ks.Topics.Rename(t, name)
	ks.ScheduleExpiry(t.Inc, name, t.ExpireAt())
	ks.scanList = nil // it has the old name
}

// ExpireStream sets or removes the expiry of a topic.
func (ks *State) ExpireStream(t *topic.Topic, expiry kv.Expiry) {
	ks.Topics.Expire(t, expiry)
	ks.ScheduleExpiry(t.Inc, t.Name, t.ExpireAt())
}
