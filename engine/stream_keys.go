package engine

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/limits"
)

// This file implements Valkey's key commands (expiry, delete, rename) for topics and strings. From
// feature level 3 on it handles only topics; see keyspace.go.
//
// Expiry is deterministic: each Raft entry first drops the keys that have expired by its timestamp.
// A query compares deadlines with the reader's clock.

// stringKey is a key that holds a string.
type stringKey struct {
	name                 string
	inc                  uint64
	value                []byte
	changed              uint64
	expireAt, expireWall int64
	dirty                bool
}

func (ks *keyspaceState) resetKeys() {
	ks.strings, ks.stringBytes = make(map[string]*stringKey), 0
	ks.byExpiry = make(map[uint64]string)
	ks.removedStrings, ks.expiries = nil, nil
	ks.scanList, ks.scanVersion = nil, 0
}

func (s *stringKey) bytes() int64 { return int64(len(s.name)+len(s.value)) + 128 }

func (s *stringKey) appendRow(b []byte) []byte {
	b = append(b, store.RowVersion)
	b = codec.AppendBytes(b, s.name)
	b = binary.AppendUvarint(b, s.changed)
	b = codec.AppendVarint(b, s.expireAt)
	b = codec.AppendVarint(b, s.expireWall)
	return codec.AppendBytes(b, s.value)
}

func parseString(inc uint64, row []byte) (*stringKey, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowString, v)
	}
	s := &stringKey{inc: inc, name: r.Text(), changed: r.Uvarint(), expireAt: r.Varint(), expireWall: r.Varint(), value: slices.Clone(r.Bytes())}
	return s, r.Err()
}

func (ks *keyspaceState) loadString(key, v []byte) error {
	inc, _ := store.KeyPart(key, 0)
	s, err := parseString(inc, v)
	if err != nil {
		return err
	}
	ks.strings[s.name] = s
	ks.stringBytes += s.bytes()
	ks.scheduleExpiry(inc, s.name, s.expireAt)
	return nil
}

// encodeStrings puts changed strings into a checkpoint.
func (ks *keyspaceState) encodeStrings(batch *pebble.Batch) {
	for _, name := range order.SortedWhere(ks.strings, func(s *stringKey) bool { return s.dirty }) {
		s := ks.strings[name]
		s.dirty = false
		ks.Put(batch, s.appendRow(nil), store.RowString, s.inc)
	}
}

// appendStrings appends all strings in their canonical form.
func (ks *keyspaceState) appendStrings(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(ks.strings)))
	for _, name := range order.SortedKeys(ks.strings) {
		b = binary.AppendUvarint(b, ks.strings[name].inc)
		b = ks.strings[name].appendRow(b)
	}
	return b
}

// scheduleExpiry schedules a key's expiry at cluster time at; 0 means never.
func (ks *keyspaceState) scheduleExpiry(inc uint64, name string, at int64) {
	if at == 0 {
		delete(ks.byExpiry, inc)
		return
	}
	if len(ks.expiries) > 2*len(ks.byExpiry)+64 {
		ks.rebuildExpiries()
	}
	ks.byExpiry[inc] = name
	ks.expiries.Push(order.Timer{At: at, Off: inc})
}

// rebuildExpiries rebuilds the expiry heap without its stale timers.
func (ks *keyspaceState) rebuildExpiries() {
	ks.expiries = ks.expiries[:0]
	for inc, name := range ks.byExpiry {
		if t := ks.Topics.ByName[name]; t != nil && t.Inc == inc && t.ExpireAt != 0 {
			ks.expiries.Push(order.Timer{At: t.ExpireAt, Off: inc})
		} else if s := ks.strings[name]; s != nil && s.inc == inc && s.expireAt != 0 {
			ks.expiries.Push(order.Timer{At: s.expireAt, Off: inc})
		}
	}
}

// expireKeys drops the keys that have expired by the current entry's timestamp.
func (sh *shardState) expireKeys() {
	for len(sh.Keyspace.expiries) > 0 && sh.Keyspace.expiries[0].At <= sh.Stamp.Cluster {
		it := sh.Keyspace.expiries[0]
		sh.Keyspace.expiries.Pop()
		name, ok := sh.Keyspace.byExpiry[it.Off]
		if !ok {
			continue
		}
		if t := sh.Topics.ByName[name]; t != nil && t.Inc == it.Off && t.ExpireAt == it.At {
			sh.dropTopic(t)
			sh.Keyspace.expired++
		} else if s := sh.Keyspace.strings[name]; s != nil && s.inc == it.Off && s.expireAt == it.At {
			sh.Keyspace.dropString(s)
			sh.Keyspace.expired++
		}
	}
}

// keyspaceSample is the number of keys sampled for the average TTL. It is small because sampling
// blocks Apply.
const keyspaceSample = 1000

// describeKeyspace implements Engine.Keyspace.
func describeKeyspace(ks *keyspaceState) proto.Keyspace {
	ks.Mu.RLock()
	defer ks.Mu.RUnlock()
	defer ks.RecoverPageFault(nil)
	if ks.Level >= feature.Level3 {
		return keyspaceStats(ks)
	}
	k := proto.Keyspace{Keys: len(ks.Topics.ByName) + len(ks.strings), Expiring: len(ks.byExpiry), Expired: ks.expired}
	k.DBs[0] = proto.DatabaseSize{Keys: k.Keys, Expiring: k.Expiring}
	looked, left := 0, 0.0
	for _, name := range ks.byExpiry { // map order is fine: this statistic does not affect replicated state
		at := ks.Stamp.Cluster
		if t := ks.Topics.ByName[name]; t != nil {
			at = t.ExpireAt
		} else if s := ks.strings[name]; s != nil {
			at = s.expireAt
		}
		left += float64(at - ks.Stamp.Cluster)
		if looked++; looked == keyspaceSample {
			break
		}
	}
	k.TTL = averageTTL(left, looked)
	return k
}

// stringAt returns the string of that name that exists at now.
func (ks *keyspaceState) stringAt(name string, now int64) *stringKey {
	if s := ks.strings[name]; s != nil && (s.expireAt == 0 || s.expireAt > now) {
		return s
	}
	return nil
}

func (ks *keyspaceState) dropString(s *stringKey) {
	ks.NoteKey(s.name)
	delete(ks.strings, s.name)
	delete(ks.byExpiry, s.inc)
	ks.stringBytes -= s.bytes()
	ks.removedStrings = append(ks.removedStrings, s.inc)
	ks.KeyCreatedOrDeleted(s.name)
}

// dropKey deletes the topic or string with this name and reports whether one existed.
func (sh *shardState) dropKey(name string) bool {
	if t := sh.Topics.ByName[name]; t != nil {
		sh.dropTopic(t)
		return true
	}
	if s := sh.Keyspace.strings[name]; s != nil {
		sh.Keyspace.dropString(s)
		return true
	}
	return false
}

func (ks *keyspaceState) exists(name string) bool {
	return ks.Topics.ByName[name] != nil || ks.strings[name] != nil
}

// version returns what WATCH compares: the Raft index of the key's last change. For a missing key
// it is the last index at which any key in the same hash bucket was created or deleted.
func (ks *keyspaceState) version(name string, now int64) uint64 {
	if t := ks.Topics.TopicAt(name, now); t != nil {
		return t.Changed
	}
	if ks.Level >= feature.Level3 {
		return ks.versionOf(name, ks.stat(name, now))
	}
	if s := ks.stringAt(name, now); s != nil {
		return s.changed
	}
	if ks.exists(name) {
		return math.MaxUint64 // expired, but not dropped until the next entry
	}
	return ks.Gone[store.AbsentBucket(name)]
}

func applyKeyDelete(sh *shardState, c *proto.KeyDelete, res *proto.Result) {
	for _, name := range c.Keys {
		if sh.dropKey(name) {
			res.Count++
		}
	}
}

func applyKeyRename(sh *shardState, c *proto.KeyRename, res *proto.Result) {
	switch {
	case !sh.Keyspace.exists(c.From):
		res.Code = errs.TopicNotFound
		return
	case !sh.ValidTopicName(c.To):
		res.Code = errs.InvalidName
		return
	case c.KeepTarget && sh.Keyspace.exists(c.To):
		return
	}
	res.Count = 1
	if c.From == c.To {
		return
	}
	sh.dropKey(c.To)
	sh.NoteKey(c.From)
	sh.NoteKey(c.To)
	sh.Keyspace.scanList = nil // the cached list has the old name under the same incarnation
	if t := sh.Topics.ByName[c.From]; t != nil {
		sh.Groups.WakeAllWaiters(t)
		delete(sh.Topics.ByName, c.From)
		t.Name, t.Dirty, t.Changed = c.To, true, sh.Index
		sh.Topics.ByName[c.To] = t
		sh.Keyspace.scheduleExpiry(t.Inc, t.Name, t.ExpireAt)
		sh.Keyspace.appended(t)
	} else {
		s := sh.Keyspace.strings[c.From]
		delete(sh.Keyspace.strings, c.From)
		sh.Keyspace.stringBytes += int64(len(c.To) - len(c.From))
		s.name, s.dirty, s.changed = c.To, true, sh.Index
		sh.Keyspace.strings[c.To] = s
		sh.Keyspace.scheduleExpiry(s.inc, s.name, s.expireAt)
	}
	sh.KeyCreatedOrDeleted(c.From)
}

// appended notifies blocked readers that the topic may have new entries.
func (ks *keyspaceState) appended(t *topic.Topic) {
	if ks.Effects != nil && t.Open == nil {
		ks.Effects.Appended = append(ks.Effects.Appended, t.Name)
	}
}

// deadline converts a client's deadline into cluster time and Unix time.
func deadline(st *store.Store, d proto.Deadline) (cluster, wall int64) {
	return proto.ResolveDeadline(d, st.Stamp)
}

func applyKeyExpire(sh *shardState, c *proto.KeyExpire, res *proto.Result) {
	t, s := sh.Topics.ByName[c.Key], sh.Keyspace.strings[c.Key]
	var at, wall *int64
	var inc uint64
	switch {
	case t != nil:
		at, wall, inc = &t.ExpireAt, &t.ExpireWall, t.Inc
	case s != nil:
		at, wall, inc = &s.expireAt, &s.expireWall, s.inc
	default:
		return
	}
	var cluster, told int64
	if c.By.Set {
		cluster, told = deadline(sh.Store, c.By)
		if !proto.ConditionHolds(c.When, *at, cluster) {
			return
		}
		if cluster <= sh.Stamp.Cluster {
			sh.dropKey(c.Key)
			res.Count = 1
			return
		}
	} else if *at == 0 {
		return // PERSIST of a key that has no expiry
	}
	res.Count = 1
	*at, *wall = cluster, told
	sh.Keyspace.scheduleExpiry(inc, c.Key, cluster)
	sh.Keyspace.changedKey(t, s)
}

// changedKey marks t or s, whichever is not nil, as changed by the current entry.
func (ks *keyspaceState) changedKey(t *topic.Topic, s *stringKey) {
	if t != nil {
		t.Changed, t.Dirty = ks.Index, true
		ks.NoteKey(t.Name)
	}
	if s != nil {
		s.changed, s.dirty = ks.Index, true
		ks.NoteKey(s.name)
	}
	ks.DirtyBytes.Add(64)
}

func applyStringSet(sh *shardState, c *proto.StringSet, res *proto.Result) {
	t, s := sh.Topics.ByName[c.Key], sh.Keyspace.strings[c.Key]
	if c.Get {
		if t != nil {
			res.Code = errs.WrongType
			return
		}
		if s != nil {
			if !valueFits(sh.Store, s) {
				res.Code = errs.ReplyTooLarge
				return
			}
			res.Stream = &proto.StreamResult{Value: slices.Clone(s.value)}
			if res.Stream.Value == nil {
				res.Stream.Value = []byte{}
			}
		}
	}
	there := t != nil || s != nil
	switch {
	case c.When == proto.IfAbsent && there, c.When == proto.IfPresent && !there:
		return
	case len(c.Key) == 0 || len(c.Key) > limits.KeyBytesMax:
		res.Code = errs.InvalidName
		return
	}
	var at, wall int64
	if c.By.Set {
		at, wall = deadline(sh.Store, c.By)
	} else if c.KeepTTL && s != nil {
		at, wall = s.expireAt, s.expireWall
	} else if c.KeepTTL && t != nil {
		at, wall = t.ExpireAt, t.ExpireWall
	}
	n := &stringKey{name: c.Key, value: c.Value, changed: sh.Index, expireAt: at, expireWall: wall, dirty: true}
	grown := n.bytes()
	if s != nil {
		grown -= s.bytes()
	}
	if len(c.Value) > limits.StringBytesMax || sh.Keyspace.stringBytes+grown > limits.StringsBytesMax {
		res.Code, res.Stream = errs.MemoryLimit, nil
		return
	}
	res.Count = 1
	if t != nil {
		sh.dropTopic(t)
	}
	if at != 0 && at <= sh.Stamp.Cluster {
		if s != nil {
			sh.Keyspace.dropString(s)
		}
		return
	}
	if s != nil {
		n.inc = s.inc
		delete(sh.Keyspace.byExpiry, s.inc)
		sh.Keyspace.stringBytes -= s.bytes()
	} else {
		sh.Incarnations++
		n.inc = sh.Incarnations
		sh.KeyCreatedOrDeleted(c.Key)
	}
	sh.NoteKey(n.name)
	sh.Keyspace.strings[c.Key] = n
	sh.Keyspace.stringBytes += n.bytes()
	sh.Keyspace.scheduleExpiry(n.inc, n.name, at)
	sh.DirtyBytes.Add(n.bytes())
}

// valueFits charges a string's value to the reply budget and reports whether it fits.
func valueFits(st *store.Store, s *stringKey) bool {
	room, _ := st.ReplyBudget()
	return room.Charge(uint64(len(s.value)), !room.NonEmpty)
}

func applyStringGetDel(sh *shardState, c *proto.StringGetDel, res *proto.Result) {
	if sh.Topics.ByName[c.Key] != nil {
		res.Code = errs.WrongType
		return
	}
	if s := sh.Keyspace.strings[c.Key]; s != nil {
		if !valueFits(sh.Store, s) {
			res.Code = errs.ReplyTooLarge
			return
		}
		res.Stream = &proto.StreamResult{Value: append([]byte{}, s.value...)}
		sh.Keyspace.dropString(s)
	}
}

func applyFlush(sh *shardState, _ *proto.Flush, _ *proto.Result) {
	for _, name := range order.SortedKeys(sh.Topics.ByName) {
		sh.dropTopic(sh.Topics.ByName[name])
	}
	for _, name := range order.SortedKeys(sh.Keyspace.strings) {
		sh.Keyspace.dropString(sh.Keyspace.strings[name])
	}
}

// findStream returns a key's topic, or nil and an error code if the key is missing or has another type.
func (ks *keyspaceState) findStream(key string) (*topic.Topic, errs.Code) {
	if t := ks.Topics.ByName[key]; t != nil {
		return t, errs.OK
	}
	if ks.holdsValue(key, ks.Stamp.Cluster) {
		return nil, errs.WrongType
	}
	return nil, errs.TopicNotFound
}
