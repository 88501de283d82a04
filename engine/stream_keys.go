package engine

import (
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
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

func (e *Engine) resetKeys() {
	e.strings, e.stringBytes = make(map[string]*stringKey), 0
	e.byExpiry = make(map[uint64]string)
	e.removedStrings, e.expiries = nil, nil
	e.scanList, e.scanVersion = nil, 0
}

func (s *stringKey) bytes() int64 { return int64(len(s.name)+len(s.value)) + 128 }

func (s *stringKey) appendRow(b []byte) []byte {
	b = append(b, rowVersion)
	b = codec.AppendBytes(b, s.name)
	b = binary.AppendUvarint(b, s.changed)
	b = codec.AppendVarint(b, s.expireAt)
	b = codec.AppendVarint(b, s.expireWall)
	return codec.AppendBytes(b, s.value)
}

func parseString(inc uint64, row []byte) (*stringKey, error) {
	r := newReader(row)
	if v := r.Byte(); v != rowVersion {
		return nil, rowError(rowString, v)
	}
	s := &stringKey{inc: inc, name: r.Text(), changed: r.Uvarint(), expireAt: r.Varint(), expireWall: r.Varint(), value: slices.Clone(r.Bytes())}
	return s, r.Err()
}

func (e *Engine) loadString(key, v []byte) error {
	inc, _ := keyPart(key, 0)
	s, err := parseString(inc, v)
	if err != nil {
		return err
	}
	e.strings[s.name] = s
	e.stringBytes += s.bytes()
	e.expires(inc, s.name, s.expireAt)
	return nil
}

// encodeStrings puts changed strings into a checkpoint.
func (e *Engine) encodeStrings(batch *pebble.Batch) {
	for _, name := range sortedWhere(e.strings, func(s *stringKey) bool { return s.dirty }) {
		s := e.strings[name]
		s.dirty = false
		e.put(batch, s.appendRow(nil), rowString, s.inc)
	}
}

// appendStrings appends all strings in their canonical form.
func (e *Engine) appendStrings(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(e.strings)))
	for _, name := range sortedKeys(e.strings) {
		b = binary.AppendUvarint(b, e.strings[name].inc)
		b = e.strings[name].appendRow(b)
	}
	return b
}

// expires schedules a key's expiry at cluster time at; 0 means never.
func (e *Engine) expires(inc uint64, name string, at int64) {
	if at == 0 {
		delete(e.byExpiry, inc)
		return
	}
	if len(e.expiries) > 2*len(e.byExpiry)+64 {
		e.rebuildExpiries()
	}
	e.byExpiry[inc] = name
	e.expiries.push(timer{at, inc})
}

// rebuildExpiries rebuilds the expiry heap without its stale timers.
func (e *Engine) rebuildExpiries() {
	e.expiries = e.expiries[:0]
	for inc, name := range e.byExpiry {
		if t := e.topics[name]; t != nil && t.inc == inc && t.expireAt != 0 {
			e.expiries.push(timer{t.expireAt, inc})
		} else if s := e.strings[name]; s != nil && s.inc == inc && s.expireAt != 0 {
			e.expiries.push(timer{s.expireAt, inc})
		}
	}
}

// expireKeys drops the keys that have expired by the current entry's timestamp.
func (e *Engine) expireKeys() {
	for len(e.expiries) > 0 && e.expiries[0].at <= e.stamp.Cluster {
		it := e.expiries[0]
		e.expiries.pop()
		name, ok := e.byExpiry[it.off]
		if !ok {
			continue
		}
		if t := e.topics[name]; t != nil && t.inc == it.off && t.expireAt == it.at {
			e.dropTopic(t)
			e.expired++
		} else if s := e.strings[name]; s != nil && s.inc == it.off && s.expireAt == it.at {
			e.dropString(s)
			e.expired++
		}
	}
}

// keyspaceSample is the number of keys sampled for the average TTL. It is small because sampling
// blocks Apply.
const keyspaceSample = 1000

// Keyspace holds statistics about all keys.
type Keyspace struct {
	// Keys counts the keys of all types and databases, and Expiring those with a TTL. TTL is the
	// average over a sample of up to 1,000 of them.
	Keys, Expiring int
	TTL            time.Duration
	// Expired counts the keys whose deadline has passed since this engine was opened.
	Expired uint64
	// DBs has the counts of each database.
	DBs [kv.Databases]DatabaseSize
}

// DatabaseSize counts the keys of one database, and those of them that expire.
type DatabaseSize struct{ Keys, Expiring int }

// Keyspace returns key statistics as of the last applied entry.
func (e *Engine) Keyspace() Keyspace {
	e.mu.RLock()
	defer e.mu.RUnlock()
	defer e.recoverPageFault(nil)
	if e.level >= levelThree {
		return e.rowFigures()
	}
	k := Keyspace{Keys: len(e.topics) + len(e.strings), Expiring: len(e.byExpiry), Expired: e.expired}
	k.DBs[0] = DatabaseSize{Keys: k.Keys, Expiring: k.Expiring}
	looked, left := 0, 0.0
	for _, name := range e.byExpiry { // map order is fine: this statistic does not affect replicated state
		at := e.stamp.Cluster
		if t := e.topics[name]; t != nil {
			at = t.expireAt
		} else if s := e.strings[name]; s != nil {
			at = s.expireAt
		}
		left += float64(at - e.stamp.Cluster)
		if looked++; looked == keyspaceSample {
			break
		}
	}
	k.TTL = averageTTL(left, looked)
	return k
}

// topicAt returns the topic of that name that exists at now.
func (e *Engine) topicAt(name string, now int64) *topic {
	if t := e.topics[name]; t != nil && (t.expireAt == 0 || t.expireAt > now) {
		return t
	}
	return nil
}

// stringAt returns the string of that name that exists at now.
func (e *Engine) stringAt(name string, now int64) *stringKey {
	if s := e.strings[name]; s != nil && (s.expireAt == 0 || s.expireAt > now) {
		return s
	}
	return nil
}

// wakeParked wakes the long-poll waiters of all of a topic's groups, under the topic's current
// name.
func (e *Engine) wakeParked(t *topic) {
	for _, g := range t.parked {
		e.announce(g)
		g.parked = false
	}
	t.parked = nil
}

func (e *Engine) dropString(s *stringKey) {
	e.noteKey(s.name)
	delete(e.strings, s.name)
	delete(e.byExpiry, s.inc)
	e.stringBytes -= s.bytes()
	e.removedStrings = append(e.removedStrings, s.inc)
	e.keyGone(s.name)
}

// keyGone records that a key was created or deleted.
func (e *Engine) keyGone(name string) {
	e.absent = e.index
	e.gone[goneSlot(name)] = e.index
	e.dirtRough.Add(128)
	if e.fx != nil {
		e.fx.Topics = true
	}
}

// noteKey adds a changed key to the entry's Effects.
func (e *Engine) noteKey(name string) {
	if e.fx != nil {
		e.fx.Keys = append(e.fx.Keys, name)
	}
}

// dropKey deletes the topic or string with this name and reports whether one existed.
func (e *Engine) dropKey(name string) bool {
	if t := e.topics[name]; t != nil {
		e.dropTopic(t)
		return true
	}
	if s := e.strings[name]; s != nil {
		e.dropString(s)
		return true
	}
	return false
}

func (e *Engine) exists(name string) bool { return e.topics[name] != nil || e.strings[name] != nil }

// goneSlot returns the name's hash bucket in state.gone.
func goneSlot(name string) uint64 { return xxhash.Sum64String(name) % goneSlots }

// version returns what WATCH compares: the Raft index of the key's last change. For a missing key
// it is the last index at which any key in the same hash bucket was created or deleted.
func (e *Engine) version(name string, now int64) uint64 {
	if t := e.topicAt(name, now); t != nil {
		return t.changed
	}
	if e.level >= levelThree {
		return e.versionOf(name, e.stat(name, now))
	}
	if s := e.stringAt(name, now); s != nil {
		return s.changed
	}
	if e.exists(name) {
		return math.MaxUint64 // expired, but not dropped until the next entry
	}
	return e.gone[goneSlot(name)]
}

func (e *Engine) applyKeyDelete(c *KeyDelete, res *Result) {
	for _, name := range c.Keys {
		if e.dropKey(name) {
			res.Count++
		}
	}
}

func (e *Engine) applyKeyRename(c *KeyRename, res *Result) {
	switch {
	case !e.exists(c.From):
		res.Code = errs.TopicNotFound
		return
	case !e.validTopicName(c.To):
		res.Code = errs.InvalidName
		return
	case c.KeepTarget && e.exists(c.To):
		return
	}
	res.Count = 1
	if c.From == c.To {
		return
	}
	e.dropKey(c.To)
	e.noteKey(c.From)
	e.noteKey(c.To)
	e.scanList = nil // the cached list has the old name under the same incarnation
	if t := e.topics[c.From]; t != nil {
		e.wakeParked(t)
		delete(e.topics, c.From)
		t.name, t.dirty, t.changed = c.To, true, e.index
		e.topics[c.To] = t
		e.expires(t.inc, t.name, t.expireAt)
		e.appended(t)
	} else {
		s := e.strings[c.From]
		delete(e.strings, c.From)
		e.stringBytes += int64(len(c.To) - len(c.From))
		s.name, s.dirty, s.changed = c.To, true, e.index
		e.strings[c.To] = s
		e.expires(s.inc, s.name, s.expireAt)
	}
	e.keyGone(c.From)
}

// appended notifies blocked readers that the topic may have new entries.
func (e *Engine) appended(t *topic) {
	if e.fx != nil && t.open == nil {
		e.fx.Appended = append(e.fx.Appended, t.name)
	}
}

// deadline converts a client's deadline into cluster time and Unix time.
func (e *Engine) deadline(d Deadline) (cluster, wall int64) { return d.resolve(e.stamp) }

func (d Deadline) resolve(now Stamp) (cluster, wall int64) {
	const far = int64(1) << 60
	ms := min(max(d.Ms, -far), far)
	if d.Absolute {
		return now.Cluster + ms - now.Wall, ms
	}
	return now.Cluster + ms, now.Wall + ms
}

// allows reports whether EXPIRE with this condition may replace the deadline old (0 for none) with
// at.
func (w When) allows(old, at int64) bool {
	switch w {
	case IfAbsent:
		return old == 0
	case IfPresent:
		return old != 0
	case IfGreater:
		return old != 0 && at > old
	case IfLess:
		return old == 0 || at < old
	case IfSooner:
		return old != 0 && at < old
	}
	return true
}

func (e *Engine) applyKeyExpire(c *KeyExpire, res *Result) {
	t, s := e.topics[c.Key], e.strings[c.Key]
	var at, wall *int64
	var inc uint64
	switch {
	case t != nil:
		at, wall, inc = &t.expireAt, &t.expireWall, t.inc
	case s != nil:
		at, wall, inc = &s.expireAt, &s.expireWall, s.inc
	default:
		return
	}
	var cluster, told int64
	if c.By.Set {
		cluster, told = e.deadline(c.By)
		if !c.When.allows(*at, cluster) {
			return
		}
		if cluster <= e.stamp.Cluster {
			e.dropKey(c.Key)
			res.Count = 1
			return
		}
	} else if *at == 0 {
		return // PERSIST of a key that has no expiry
	}
	res.Count = 1
	*at, *wall = cluster, told
	e.expires(inc, c.Key, cluster)
	e.changedKey(t, s)
}

// changedKey marks t or s, whichever is not nil, as changed by the current entry.
func (e *Engine) changedKey(t *topic, s *stringKey) {
	if t != nil {
		t.changed, t.dirty = e.index, true
		e.noteKey(t.name)
	}
	if s != nil {
		s.changed, s.dirty = e.index, true
		e.noteKey(s.name)
	}
	e.dirtRough.Add(64)
}

func (e *Engine) applyStringSet(c *StringSet, res *Result) {
	t, s := e.topics[c.Key], e.strings[c.Key]
	if c.Get {
		if t != nil {
			res.Code = errs.WrongType
			return
		}
		if s != nil {
			if !e.givesValue(s) {
				res.Code = errs.ReplyTooLarge
				return
			}
			res.Stream = &StreamResult{Value: slices.Clone(s.value)}
			if res.Stream.Value == nil {
				res.Stream.Value = []byte{}
			}
		}
	}
	there := t != nil || s != nil
	switch {
	case c.When == IfAbsent && there, c.When == IfPresent && !there:
		return
	case len(c.Key) == 0 || len(c.Key) > limits.KeyBytesMax:
		res.Code = errs.InvalidName
		return
	}
	var at, wall int64
	if c.By.Set {
		at, wall = e.deadline(c.By)
	} else if c.KeepTTL && s != nil {
		at, wall = s.expireAt, s.expireWall
	} else if c.KeepTTL && t != nil {
		at, wall = t.expireAt, t.expireWall
	}
	n := &stringKey{name: c.Key, value: c.Value, changed: e.index, expireAt: at, expireWall: wall, dirty: true}
	grown := n.bytes()
	if s != nil {
		grown -= s.bytes()
	}
	if len(c.Value) > limits.StringBytesMax || e.stringBytes+grown > limits.StringsBytesMax {
		res.Code, res.Stream = errs.MemoryLimit, nil
		return
	}
	res.Count = 1
	if t != nil {
		e.dropTopic(t)
	}
	if at != 0 && at <= e.stamp.Cluster {
		if s != nil {
			e.dropString(s)
		}
		return
	}
	if s != nil {
		n.inc = s.inc
		delete(e.byExpiry, s.inc)
		e.stringBytes -= s.bytes()
	} else {
		e.incarnations++
		n.inc = e.incarnations
		e.keyGone(c.Key)
	}
	e.noteKey(n.name)
	e.strings[c.Key] = n
	e.stringBytes += n.bytes()
	e.expires(n.inc, n.name, at)
	e.dirtRough.Add(n.bytes())
}

// givesValue charges a string's value to the reply budget and reports whether it fits.
func (e *Engine) givesValue(s *stringKey) bool {
	room, _ := e.answerRoom()
	return room.take(uint64(len(s.value)), !room.given)
}

func (e *Engine) applyStringGetDel(c *StringGetDel, res *Result) {
	if e.topics[c.Key] != nil {
		res.Code = errs.WrongType
		return
	}
	if s := e.strings[c.Key]; s != nil {
		if !e.givesValue(s) {
			res.Code = errs.ReplyTooLarge
			return
		}
		res.Stream = &StreamResult{Value: append([]byte{}, s.value...)}
		e.dropString(s)
	}
}

func (e *Engine) applyFlush(*Flush, *Result) {
	for _, name := range sortedKeys(e.topics) {
		e.dropTopic(e.topics[name])
	}
	for _, name := range sortedKeys(e.strings) {
		e.dropString(e.strings[name])
	}
}

// stream returns a key's topic, or nil and an error code if the key is missing or has another type.
func (e *Engine) stream(key string) (*topic, errs.Code) {
	if t := e.topics[key]; t != nil {
		return t, errs.OK
	}
	if e.holdsValue(key, e.stamp.Cluster) {
		return nil, errs.WrongType
	}
	return nil, errs.TopicNotFound
}
