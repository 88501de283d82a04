package engine

import (
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
)

// From feature level 3, a topic and its header in the keyspace are kept in sync (I22). The engine updates the header when it creates
// or deletes a topic. topicMirror updates the topic when a command of internal/kv changes the header.

// addHeader writes the header of a new topic.
func (ks *keyspaceState) addHeader(t *topic.Topic) {
	if ks.Level >= feature.Level3 && !ks.mirroring {
		store.MustRead(ks.writer().PutStream(store.KeyOf(t.Name), kv.Expiry{}))
	}
}

// deleteHeader deletes the header of a topic that has been removed from Engine.topics.
func (ks *keyspaceState) deleteHeader(t *topic.Topic) {
	if ks.Level >= feature.Level3 && !ks.mirroring {
		_, err := ks.writer().Delete(store.KeyOf(t.Name))
		store.MustRead(err)
	}
}

// topicMirror implements kv.Streams.
type topicMirror shardState

// follow runs f, which changes topics, without changing their headers.
func (m *topicMirror) follow(f func(sh *shardState)) {
	m.Keyspace.mirroring = true
	f((*shardState)(m))
	m.Keyspace.mirroring = false
}

// DropStream implements kv.Streams.
func (m *topicMirror) DropStream(db int, key []byte) {
	m.follow(func(sh *shardState) { sh.dropKey(kv.Qualify(db, key)) })
}

// ExpireStream implements kv.Streams.
func (m *topicMirror) ExpireStream(db int, key []byte, expiry kv.Expiry) {
	sh := (*shardState)(m)
	t := sh.Topics.ByName[kv.Qualify(db, key)]
	t.ExpireAt, t.ExpireWall = expiry.At, expiry.Wall
	sh.Keyspace.scheduleExpiry(t.Inc, t.Name, t.ExpireAt)
	sh.Topics.MarkChanged(t)
}

// MoveStream implements kv.Streams.
func (m *topicMirror) MoveStream(from, to kv.Key) error {
	var res proto.Result
	m.follow(func(sh *shardState) {
		applyKeyRename(sh, &proto.KeyRename{From: kv.Qualify(from.DB, from.Name), To: kv.Qualify(to.DB, to.Name)}, &res)
	})
	return proto.ErrorOf(res.Code)
}

// CopyStream implements kv.Streams.
func (m *topicMirror) CopyStream(from, to kv.Key) error {
	var res proto.Result
	m.follow(func(sh *shardState) {
		store.MustRead(applyKeyCopy(sh, &proto.KeyCopy{From: kv.Qualify(from.DB, from.Name), To: kv.Qualify(to.DB, to.Name), Replace: true}, &res))
	})
	return proto.ErrorOf(res.Code)
}

// FlushStreams implements kv.Streams. It also reports the flush to WATCH and in Effects, because a flush does not call keyChanged.
func (m *topicMirror) FlushStreams(db int) {
	m.follow(func(sh *shardState) {
		for _, name := range order.SortedWhere(sh.Topics.ByName, func(t *topic.Topic) bool { in, _ := kv.Split(t.Name); return in == db }) {
			sh.dropTopic(sh.Topics.ByName[name])
		}
	})
	(*shardState)(m).AllKeysChanged(1 << db)
}
