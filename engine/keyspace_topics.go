package engine

import (
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// From feature level 3, a topic and its header in the keyspace are kept in sync (I22). The engine updates the header when it creates
// or deletes a topic. topicMirror updates the topic when a command of internal/kv changes the header.

// addHeader writes the header of a new topic.
func (e *Engine) addHeader(t *topic) {
	if e.level >= levelThree && !e.mirroring {
		mustRead(e.writer().PutStream(keyOf(t.name), kv.Expiry{}))
	}
}

// deleteHeader deletes the header of a topic that has been removed from Engine.topics.
func (e *Engine) deleteHeader(t *topic) {
	if e.level >= levelThree && !e.mirroring {
		_, err := e.writer().Delete(keyOf(t.name))
		mustRead(err)
	}
}

// validTopicName reports whether a topic may have that name.
func (e *Engine) validTopicName(name string) bool {
	if e.level >= levelThree {
		_, name = kv.Split(name)
	}
	return len(name) > 0 && len(name) <= limits.KeyBytesMax
}

// hidden reports whether a topic is a stream of a database other than 0, which the HTTP protocol does not list.
func (e *Engine) hidden(name string) bool { return e.level >= levelThree && kv.Qualified(name) }

// topicMirror implements kv.Streams.
type topicMirror Engine

// follow runs f, which changes topics, without changing their headers.
func (m *topicMirror) follow(f func(e *Engine)) {
	m.mirroring = true
	f((*Engine)(m))
	m.mirroring = false
}

// DropStream implements kv.Streams.
func (m *topicMirror) DropStream(db int, key []byte) {
	m.follow(func(e *Engine) { e.dropKey(kv.Qualify(db, key)) })
}

// ExpireStream implements kv.Streams.
func (m *topicMirror) ExpireStream(db int, key []byte, expiry kv.Expiry) {
	e := (*Engine)(m)
	t := e.topics[kv.Qualify(db, key)]
	t.expireAt, t.expireWall = expiry.At, expiry.Wall
	e.expires(t.inc, t.name, t.expireAt)
	e.changedKey(t, nil)
}

// MoveStream implements kv.Streams.
func (m *topicMirror) MoveStream(from, to kv.Key) error {
	var res Result
	m.follow(func(e *Engine) {
		e.applyKeyRename(&KeyRename{From: kv.Qualify(from.DB, from.Name), To: kv.Qualify(to.DB, to.Name)}, &res)
	})
	return errorOf(res.Code)
}

// CopyStream implements kv.Streams.
func (m *topicMirror) CopyStream(from, to kv.Key) error {
	var res Result
	m.follow(func(e *Engine) {
		mustRead(e.applyKeyCopy(&KeyCopy{From: kv.Qualify(from.DB, from.Name), To: kv.Qualify(to.DB, to.Name), Replace: true}, &res))
	})
	return errorOf(res.Code)
}

// FlushStreams implements kv.Streams. It also reports the flush to WATCH and in Effects, because a flush does not call keyChanged.
func (m *topicMirror) FlushStreams(db int) {
	m.follow(func(e *Engine) {
		for _, name := range sortedWhere(e.topics, func(t *topic) bool { in, _ := kv.Split(t.name); return in == db }) {
			e.dropTopic(e.topics[name])
		}
	})
	(*Engine)(m).allKeysChanged(1 << db)
}

// allKeysChanged tells WATCH and the Effects that any key of some databases may have changed.
func (e *Engine) allKeysChanged(databases uint16) {
	for slot := range e.gone {
		e.gone[slot] = e.index
	}
	if e.fx != nil {
		e.fx.Flushed |= databases
	}
}

func errorOf(code errs.Code) error {
	if code == errs.OK {
		return nil
	}
	return errs.Of(code)
}
