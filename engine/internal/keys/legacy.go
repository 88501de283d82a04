package keys

import (
	"cmp"

	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// Delete applies DEL below feature level 3.
func Delete(sh *shard.Shard, c *proto.KeyDelete, res *proto.Result) {
	for _, name := range c.Keys {
		if sh.DropKey(name) {
			res.Count++
		}
	}
}

// Rename applies RENAME and RENAMENX below feature level 3.
func Rename(sh *shard.Shard, c *proto.KeyRename, res *proto.Result) {
	switch {
	case !sh.Keyspace.Exists(c.From):
		res.Code = errs.TopicNotFound
		return
	case !sh.ValidTopicName(c.To):
		res.Code = errs.InvalidName
		return
	case c.KeepTarget && sh.Keyspace.Exists(c.To):
		return
	}
	res.Count = 1
	if c.From == c.To {
		return
	}
	sh.DropKey(c.To)
	sh.NoteKey(c.From)
	sh.NoteKey(c.To)
	sh.Keyspace.ScanList = nil // the key list cached for SCAN has the old name
	if t := sh.Topics.ByName[c.From]; t != nil {
		sh.Groups.WakeAllWaiters(t)
		sh.Topics.MarkStreamed(t)
		delete(sh.Topics.ByName, c.From)
		t.Name, t.Dirty, t.Changed = c.To, true, sh.Index
		sh.Topics.ByName[c.To] = t
		sh.Keyspace.ScheduleExpiry(t.Inc, t.Name, t.ExpireAt)
		sh.Keyspace.Appended(t)
	} else {
		s := sh.Keyspace.Strings[c.From]
		delete(sh.Keyspace.Strings, c.From)
		sh.Keyspace.StringBytes += int64(len(c.To) - len(c.From))
		s.Name, s.Dirty, s.Changed = c.To, true, sh.Index
		sh.Keyspace.Strings[c.To] = s
		sh.Keyspace.ScheduleExpiry(s.Inc, s.Name, s.ExpireAt)
	}
	sh.KeyCreatedOrDeleted(c.From)
}

// Expire applies EXPIRE and PERSIST below feature level 3.
func Expire(sh *shard.Shard, c *proto.KeyExpire, res *proto.Result) {
	t, s := sh.Topics.ByName[c.Key], sh.Keyspace.Strings[c.Key]
	var at, wall *int64
	var inc uint64
	switch {
	case t != nil:
		at, wall, inc = &t.ExpireAt, &t.ExpireWall, t.Inc
	case s != nil:
		at, wall, inc = &s.ExpireAt, &s.ExpireWall, s.Inc
	default:
		return
	}
	var cluster, told int64
	if c.By.Set {
		cluster, told = proto.ResolveDeadline(c.By, sh.Stamp)
		if !proto.ConditionHolds(c.When, *at, cluster) {
			return
		}
		if cluster <= sh.Stamp.Cluster {
			sh.DropKey(c.Key)
			res.Count = 1
			return
		}
	} else if *at == 0 {
		return // PERSIST of a key that has no expiry
	}
	res.Count = 1
	*at, *wall = cluster, told
	sh.Keyspace.ScheduleExpiry(inc, c.Key, cluster)
	sh.Keyspace.ChangedKey(t, s)
}

// SetString applies SET below feature level 3.
func SetString(sh *shard.Shard, c *proto.StringSet, res *proto.Result) {
	t, s := sh.Topics.ByName[c.Key], sh.Keyspace.Strings[c.Key]
	if c.Get && !giveLegacyString(sh, c.Key, res) {
		return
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
		at, wall = proto.ResolveDeadline(c.By, sh.Stamp)
	} else if c.KeepTTL && s != nil {
		at, wall = s.ExpireAt, s.ExpireWall
	} else if c.KeepTTL && t != nil {
		at, wall = t.ExpireAt, t.ExpireWall
	}
	n := &keyspace.StringKey{Name: c.Key, Value: c.Value, Changed: sh.Index, ExpireAt: at, ExpireWall: wall, Dirty: true}
	grown := n.Bytes()
	if s != nil {
		grown -= s.Bytes()
	}
	if len(c.Value) > limits.StringBytesMax || sh.Keyspace.StringBytes+grown > limits.StringsBytesMax {
		res.Code, res.Stream = errs.MemoryLimit, nil
		return
	}
	res.Count = 1
	if t != nil {
		sh.DropTopic(t)
	}
	if at != 0 && at <= sh.Stamp.Cluster {
		if s != nil {
			sh.Keyspace.DropString(s)
		}
		return
	}
	if s != nil {
		n.Inc = s.Inc
		delete(sh.Keyspace.ByExpiry, s.Inc)
		sh.Keyspace.StringBytes -= s.Bytes()
	} else {
		sh.Incarnations++
		n.Inc = sh.Incarnations
		sh.KeyCreatedOrDeleted(c.Key)
	}
	sh.NoteKey(n.Name)
	sh.Keyspace.Strings[c.Key] = n
	sh.Keyspace.StringBytes += n.Bytes()
	sh.Keyspace.ScheduleExpiry(n.Inc, n.Name, at)
	sh.DirtyBytes.Add(n.Bytes())
}

// giveLegacyString puts the value of a string key into res, if the key exists. It sets an error code and returns false if the key holds a
// stream or the value exceeds the reply budget.
func giveLegacyString(sh *shard.Shard, key string, res *proto.Result) bool {
	room, _ := sh.ReplyBudget()
	switch s := sh.Keyspace.Strings[key]; {
	case sh.Topics.ByName[key] != nil:
		res.Code = errs.WrongType
	case s == nil:
	case !room.Charge(uint64(len(s.Value)), !room.NonEmpty):
		res.Code = errs.ReplyTooLarge
	default:
		res.Stream = &proto.StreamResult{Value: append([]byte{}, s.Value...)}
	}
	return res.Code == errs.OK
}

// GetDelString applies GETDEL below feature level 3.
func GetDelString(sh *shard.Shard, c *proto.StringGetDel, res *proto.Result) {
	if giveLegacyString(sh, c.Key, res) {
		sh.DropKey(c.Key)
	}
}

// Flush deletes all topics and strings, below feature level 3.
func Flush(sh *shard.Shard, _ *proto.Flush, _ *proto.Result) {
	for _, name := range order.SortedKeys(sh.Topics.ByName) {
		sh.DropTopic(sh.Topics.ByName[name])
	}
	for _, name := range order.SortedKeys(sh.Keyspace.Strings) {
		sh.Keyspace.DropString(sh.Keyspace.Strings[name])
	}
}

// AnswerLegacy runs a read-only query on Valkey keys below feature level 3.
func AnswerLegacy(ks *keyspace.State, q *proto.Query, now int64, out *proto.StreamAnswer) error {
	s := cmp.Or(q.Stream, &proto.StreamQuery{})
	switch q.Kind {
	case proto.QueryKeys:
		for _, name := range s.Keys {
			out.Keys = append(out.Keys, ks.KeyInfo(name, now))
		}
	case proto.QueryString:
		if ks.Topics.ByNameAt(q.Topic, now) != nil {
			return errs.Of(errs.WrongType)
		}
		if k := ks.StringAt(q.Topic, now); k != nil {
			out.Value = append([]byte{}, k.Value...)
		}
	case proto.QueryDBSize:
		out.Count = uint64(len(ks.Topics.ByName) + len(ks.Strings))
		for _, name := range ks.ByExpiry {
			if ks.Topics.ByNameAt(name, now) == nil && ks.StringAt(name, now) == nil {
				out.Count--
			}
		}
	case proto.QueryScan:
		return ks.ScanKeys(s, now, out)
	case proto.QueryRandomKey:
		keys, _ := ks.SortedNames(true, proto.AnswerWork(out))
		for n := 0; n < len(keys); n++ {
			k := keys[(s.Cursor+uint64(n))%uint64(len(keys))]
			if info := ks.KeyInfo(k.Name, now); info.Type != proto.KeyNone {
				out.Keys = append(out.Keys, info)
				break
			}
		}
	}
	return nil
}
