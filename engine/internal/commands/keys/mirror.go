package keys

import (
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// Mirror is the kv.Streams of the applied state: it updates a topic when a command of engine/kv changes the header row of its key.
type Mirror shard.Shard

// Follow runs f, which updates topics after a Valkey command has changed their keys' header rows. While f runs, changes to a topic are not
// written back to its header row.
func (m *Mirror) Follow(f func(sh *shard.Shard)) {
	m.Keyspace.Mirroring = true
	f((*shard.Shard)(m))
	m.Keyspace.Mirroring = false
}

// DropStream implements kv.Streams.
func (m *Mirror) DropStream(db int, key []byte) {
	m.Follow(func(sh *shard.Shard) { sh.DropKey(kv.Qualify(db, key)) })
}

// ExpireStream implements kv.Streams.
func (m *Mirror) ExpireStream(db int, key []byte, expiry kv.Expiry) {
	m.Keyspace.ExpireStream(m.Topics.ByName[kv.Qualify(db, key)], expiry)
}

// MoveStream implements kv.Streams.
func (m *Mirror) MoveStream(from, to kv.Key) (err error) {
	m.Follow(func(sh *shard.Shard) {
		err = RenameStream(sh, kv.Qualify(from.DB, from.Name), kv.Qualify(to.DB, to.Name))
	})
	return err
}

// RenameStream renames a topic, and deletes any topic that has the new name.
func RenameStream(sh *shard.Shard, from, to string) error {
	switch t := sh.Topics.ByName[from]; {
	case t == nil:
		return errs.Of(errs.TopicNotFound)
	case !sh.Store.ValidTopicName(to):
		return errs.Of(errs.InvalidName)
	case from != to:
		sh.DropKey(to)
		sh.Keyspace.RenameStream(t, to)
	}
	return nil
}

// CopyStream implements kv.Streams. It always exceeds a log entry's work budget, so that the leader reads the payloads in a transaction first.
func (m *Mirror) CopyStream(from, to kv.Key) error {
	if ks := m.Keyspace; ks.Meter == &ks.Budget {
		ks.Budget.Exceeded = true
		return errs.Of(errs.Overloaded)
	}
	var res proto.Result
	m.Follow(func(sh *shard.Shard) {
		store.MustRead(CopyStream(sh, kv.Qualify(from.DB, from.Name), kv.Qualify(to.DB, to.Name), &res))
	})
	return proto.ErrorOf(res.Code)
}

// FlushStreams implements kv.Streams. It also reports the flush to WATCH and in Effects, because a flush does not call KeyChanged.
func (m *Mirror) FlushStreams(db int) {
	m.Keyspace.BeforeFlush(db)
	m.Follow(func(sh *shard.Shard) {
		for _, name := range order.SortedWhere(sh.Topics.ByName, func(t *topic.Topic) bool { in, _ := kv.Split(t.Name); return in == db }) {
			sh.DropTopic(sh.Topics.ByName[name])
		}
	})
	(*shard.Shard)(m).Store.AllKeysChanged(1 << db)
}

// UsedAsStream implements kv.Streams.
func (m *Mirror) UsedAsStream(key kv.Key) (bool, error) {
	t := m.Topics.ByName[kv.Qualify(key.DB, key.Name)]
	return t == nil || t.Usage().Streamed, nil
}

// StreamBytes implements kv.Streams.
func (m *Mirror) StreamBytes(key kv.Key, now int64) (int, error) {
	t := m.Topics.ByName[kv.Qualify(key.DB, key.Name)]
	if t == nil {
		return 0, nil
	}
	return m.Topics.EstimateBytes(t, now-m.Store.Downtime)
}
