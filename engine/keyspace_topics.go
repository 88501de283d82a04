package engine

import (
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// From feature level 3, a topic and its header in the keyspace are kept in sync (I22). The engine updates the header when it creates
// or deletes a topic. topicMirror updates the topic when a command of internal/kv changes the header.

// addHeader writes the header of a new topic.
func (ks *keyspaceState) addHeader(t *topic) {
	if ks.level >= feature.Level3 && !ks.mirroring {
		mustRead(ks.writer().PutStream(keyOf(t.name), kv.Expiry{}))
	}
}

// deleteHeader deletes the header of a topic that has been removed from Engine.topics.
func (ks *keyspaceState) deleteHeader(t *topic) {
	if ks.level >= feature.Level3 && !ks.mirroring {
		_, err := ks.writer().Delete(keyOf(t.name))
		mustRead(err)
	}
}

// validTopicName reports whether a topic may have that name.
func (st *storeState) validTopicName(name string) bool {
	if st.level >= feature.Level3 {
		_, name = kv.Split(name)
	}
	return len(name) > 0 && len(name) <= limits.KeyBytesMax
}

// hidden reports whether a topic is a stream of a database other than 0, which the HTTP protocol does not list.
func (st *storeState) hidden(name string) bool {
	return st.level >= feature.Level3 && kv.Qualified(name)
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
	t := sh.Topics.topics[kv.Qualify(db, key)]
	t.expireAt, t.expireWall = expiry.At, expiry.Wall
	sh.Keyspace.scheduleExpiry(t.inc, t.name, t.expireAt)
	sh.Topics.markChanged(t)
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
		mustRead(applyKeyCopy(sh, &proto.KeyCopy{From: kv.Qualify(from.DB, from.Name), To: kv.Qualify(to.DB, to.Name), Replace: true}, &res))
	})
	return proto.ErrorOf(res.Code)
}

// FlushStreams implements kv.Streams. It also reports the flush to WATCH and in Effects, because a flush does not call keyChanged.
func (m *topicMirror) FlushStreams(db int) {
	m.follow(func(sh *shardState) {
		for _, name := range order.SortedWhere(sh.Topics.topics, func(t *topic) bool { in, _ := kv.Split(t.name); return in == db }) {
			sh.dropTopic(sh.Topics.topics[name])
		}
	})
	(*shardState)(m).allKeysChanged(1 << db)
}

// allKeysChanged tells WATCH and the Effects that any key of some databases may have changed.
func (st *storeState) allKeysChanged(databases uint16) {
	for slot := range st.gone {
		st.gone[slot] = st.index
	}
	if st.fx != nil {
		st.fx.Flushed |= databases
	}
}
