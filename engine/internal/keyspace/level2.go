package keyspace

import (
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"sort"
	"sync"

	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/input/glob"
)

// Below feature level 3 the only keys are topics and strings, all in memory. This file has that
// format and its migration.

// memoryKeys is the part of State that is empty from feature level 3.
type memoryKeys struct {
	Strings        map[string]*StringKey
	StringBytes    int64
	removedStrings []uint64
	// scanMu guards scanList, the cached list of all keys for SCAN, and ScanVersion, the version that
	// it reflects.
	scanMu      sync.Mutex
	scanList    []KeyName
	ScanVersion uint64
}

// level2 is the format of the keys below feature level 3. It has no rows of engine/kv.
type level2 struct{ ks *State }

func (level2) hasRows() bool { return false }

func (f level2) holdsValue(name string, now int64) bool { return f.ks.StringAt(name, now) != nil }

func (f level2) version(name string, now int64) uint64 {
	if s := f.ks.StringAt(name, now); s != nil {
		return s.changed
	}
	if f.ks.Exists(name) {
		return math.MaxUint64 // the key has expired, but only the next log entry deletes it
	}
	return f.ks.Store.Gone[store.AbsentBucket(name)]
}

// StringKey is a key that holds a string.
type StringKey struct {
	Name                 string
	inc                  uint64
	Value                []byte
	changed              uint64
	ExpireAt, ExpireWall int64
	dirty                bool
}

// Bytes returns the size that the string counts against the limit on all strings. It is part of the replicated behaviour.
func (s *StringKey) Bytes() int64 { return int64(len(s.Name)+len(s.Value)) + 128 }

func (s *StringKey) appendRow(b []byte) []byte {
	b = append(b, store.RowVersion)
	b = codec.AppendBytes(b, s.Name)
	b = binary.AppendUvarint(b, s.changed)
	b = codec.AppendVarint(b, s.ExpireAt)
	b = codec.AppendVarint(b, s.ExpireWall)
	return codec.AppendBytes(b, s.Value)
}

func parseString(inc uint64, row []byte) (*StringKey, error) {
	r := store.ReadRow(store.RowString, row)
	s := &StringKey{inc: inc, Name: r.Text(), changed: r.Uvarint(), ExpireAt: r.Varint(), ExpireWall: r.Varint(), Value: slices.Clone(r.Bytes())}
	return s, r.Err()
}

// LoadString adds the string in a checkpoint row to memory.
func (ks *State) LoadString(key, v []byte) error {
	inc, _ := store.KeyPart(key, 0)
	s, err := parseString(inc, v)
	if err != nil {
		return err
	}
	ks.Strings[s.Name] = s
	ks.StringBytes += s.Bytes()
	ks.ScheduleExpiry(inc, s.Name, s.ExpireAt)
	return nil
}

// SaveStrings puts the deleted and changed strings into a checkpoint.
func (ks *State) SaveStrings(batch lsm.Batch) {
	for _, inc := range ks.removedStrings {
		_ = batch.Delete(ks.Store.Key(store.RowString, inc), nil) // a write to an in-memory batch cannot fail
	}
	ks.removedStrings = nil
	for _, name := range order.SortedWhere(ks.Strings, func(s *StringKey) bool { return s.dirty }) {
		s := ks.Strings[name]
		s.dirty = false
		ks.Store.Put(batch, s.appendRow(nil), store.RowString, s.inc)
	}
}

// AppendStrings appends all strings in their canonical form.
func (ks *State) AppendStrings(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(ks.Strings)))
	for _, name := range order.SortedKeys(ks.Strings) {
		b = binary.AppendUvarint(b, ks.Strings[name].inc)
		b = ks.Strings[name].appendRow(b)
	}
	return b
}

// StringAt returns the string of that name that exists at now.
func (ks *State) StringAt(name string, now int64) *StringKey {
	if s := ks.Strings[name]; s != nil && (s.ExpireAt == 0 || s.ExpireAt > now) {
		return s
	}
	return nil
}

// PutString creates or replaces a string, whose name no topic has.
func (ks *State) PutString(s *StringKey) {
	if old := ks.Strings[s.Name]; old != nil {
		s.inc = old.inc
		delete(ks.ByExpiry, old.inc)
		ks.StringBytes -= old.Bytes()
	} else {
		ks.Store.Incarnations++
		s.inc = ks.Store.Incarnations
		ks.Store.KeyCreatedOrDeleted(s.Name)
	}
	ks.Strings[s.Name] = s
	ks.StringBytes += s.Bytes()
	ks.stringChanged(s)
	ks.Store.DirtyBytes.Add(s.Bytes())
}

// RenameString gives a string a free name.
func (ks *State) RenameString(s *StringKey, name string) {
	ks.Store.NoteKey(s.Name)
	ks.Store.KeyCreatedOrDeleted(s.Name)
	delete(ks.Strings, s.Name)
	ks.StringBytes += int64(len(name) - len(s.Name))
	s.Name, ks.Strings[name], ks.scanList = name, s, nil
	ks.stringChanged(s)
}

// ExpireString sets or removes the expiry of a string.
func (ks *State) ExpireString(s *StringKey, expiry kv.Expiry) {
	s.ExpireAt, s.ExpireWall = expiry.At, expiry.Wall
	ks.stringChanged(s)
	ks.Store.DirtyBytes.Add(64)
}

func (ks *State) stringChanged(s *StringKey) {
	s.changed, s.dirty = ks.Store.Index, true
	ks.Store.NoteKey(s.Name)
	ks.ScheduleExpiry(s.inc, s.Name, s.ExpireAt)
}

// DropString deletes a string. The next checkpoint deletes its row.
func (ks *State) DropString(s *StringKey) {
	ks.Store.NoteKey(s.Name)
	delete(ks.Strings, s.Name)
	delete(ks.ByExpiry, s.inc)
	ks.StringBytes -= s.Bytes()
	ks.removedStrings = append(ks.removedStrings, s.inc)
	ks.Store.KeyCreatedOrDeleted(s.Name)
}

// Exists reports whether a topic or a string has that name, below feature level 3.
func (ks *State) Exists(name string) bool {
	return ks.Topics.ByName[name] != nil || ks.Strings[name] != nil
}

// KeyInfo returns a key's type, expiry and version at cluster time now, below feature level 3.
func (ks *State) KeyInfo(name string, now int64) proto.KeyInfo {
	k := proto.KeyInfo{Name: name, TTL: -1, Version: ks.Version(name, now)}
	var at, wall int64
	if t := ks.Topics.ByNameAt(name, now); t != nil {
		k.Type, at, wall = proto.KeyStream, t.ExpireAt(), t.ExpireWall()
	} else if s := ks.StringAt(name, now); s != nil {
		k.Type, at, wall = proto.KeyString, s.ExpireAt, s.ExpireWall
	}
	if at != 0 {
		k.TTL, k.ExpiresAt = at-now, wall
	}
	return k
}

// KeyName is a key and its incarnation, a number assigned at creation. SCAN orders keys by incarnation, which is stable while a key exists.
type KeyName struct {
	inc  uint64
	Name string
}

// hasKey reports whether the key still exists and was not deleted and created again.
func (ks *State) hasKey(k KeyName) bool {
	if t := ks.Topics.ByName[k.Name]; t != nil {
		return t.Inc == k.inc
	}
	s := ks.Strings[k.Name]
	return s != nil && s.inc == k.inc
}

// SortedNames returns the keys sorted in order of creation. Unless whole is set, it may return a stale cached list, which can include
// deleted keys and lack newer ones (which would sort last). Rebuilding the list adds its length to work.
func (ks *State) SortedNames(whole bool, work *int) (keys []KeyName, isWhole bool) {
	ks.scanMu.Lock()
	defer ks.scanMu.Unlock()
	// The cached key list is validated by the index of the last log entry that created or deleted a key. If that is the entry being
	// applied, later commands may change the keys without changing the index, so the cache cannot be trusted.
	changing := ks.Store.Applying && ks.Store.Absent == ks.Store.Index
	whole = whole || ks.Store.Applying // Apply must not use the cached list, which differs between replicas
	isWhole = ks.ScanVersion == ks.Store.Absent && len(ks.scanList) == len(ks.Topics.ByName)+len(ks.Strings) && !changing
	if isWhole || !whole && len(ks.scanList) <= 2*(len(ks.Topics.ByName)+len(ks.Strings)) && ks.scanList != nil {
		return ks.scanList, isWhole
	}
	list := make([]KeyName, 0, len(ks.Topics.ByName)+len(ks.Strings))
	*work += cap(list)
	for name, t := range ks.Topics.ByName {
		list = append(list, KeyName{t.Inc, name})
	}
	for name, s := range ks.Strings {
		list = append(list, KeyName{s.inc, name})
	}
	slices.SortFunc(list, func(a, b KeyName) int { return cmp.Compare(a.inc, b.inc) })
	if !changing {
		ks.scanList, ks.ScanVersion = list, ks.Store.Absent
	}
	return list, true
}

// scanWork limits the pattern-matching steps of one SCAN call, because SCAN blocks Apply.
const scanWork = 1 << 22

// ScanKeys answers SCAN, or KEYS if s.Count is 0, below feature level 3. The cursor is the creation number of the last key visited.
func (ks *State) ScanKeys(s *proto.StreamQuery, now int64, out *proto.StreamAnswer) error {
	keys, whole := ks.SortedNames(s.Count == 0, &out.Work)
	count := cmp.Or(s.Count, math.MaxUint64)
	room := proto.ReplyBudget{Left: proto.AnswerBytes}
	last, steps := s.Cursor, 0
	defer func() { out.Work += steps }()
	behind := func() int { return sort.Search(len(keys), func(i int) bool { return keys[i].inc > last }) }
	for i := behind(); ; i++ {
		if i == len(keys) && !whole {
			keys, whole = ks.SortedNames(true, &out.Work)
			i = behind()
		}
		if i == len(keys) {
			return nil
		}
		k := keys[i]
		if !ks.hasKey(k) {
			continue // deleted keys do not count towards the page size
		}
		if count == 0 || steps >= scanWork {
			out.Next = last
			return nil
		}
		count--
		steps++
		info := proto.KeyInfo{}
		if s.Match == "" || glob.MatchCounting(s.Match, k.Name, &steps) {
			info = ks.KeyInfo(k.Name, now)
		}
		if info.Type != proto.KeyNone && (s.Type == "" || s.Type == info.Type.String()) {
			if !room.Charge(uint64(len(k.Name))+32, len(out.Keys) == 0) {
				out.Next = last
				return nil
			}
			out.Keys = append(out.Keys, info)
		}
		last = k.inc
	}
}

// MigrateKeys converts the in-memory keys of feature level 2 into the stored rows of level 3. Keys
// keep their versions, so the migration does not abort a WATCH.
func (ks *State) MigrateKeys() {
	k := ks.Writer()
	k.OnChange = nil
	for _, name := range order.SortedKeys(ks.Strings) {
		s := ks.Strings[name]
		k.Version = s.changed
		store.MustRead(k.PutString(kv.Key{Name: []byte(name)}, s.Value, kv.Expiry{At: s.ExpireAt, Wall: s.ExpireWall}))
		delete(ks.ByExpiry, s.inc)
		ks.removedStrings = append(ks.removedStrings, s.inc)
	}
	ks.Strings, ks.StringBytes, ks.scanList = make(map[string]*StringKey), 0, nil
	k.Version = ks.Store.Index
	var renamed []*topic.Topic
	for _, inc := range order.SortedKeys(ks.Topics.ByInc) {
		t := ks.Topics.ByInc[inc]
		store.MustRead(k.PutStream(kv.Key{Name: []byte(t.Name)}, kv.Expiry{At: t.ExpireAt(), Wall: t.ExpireWall()}))
		if kv.Qualified(t.Name) {
			group.WakeAll(t)
			renamed = append(renamed, t)
		}
	}
	ks.Topics.QualifyNames()
	for _, t := range renamed {
		ks.ScheduleExpiry(t.Inc, t.Name, t.ExpireAt())
	}
}
