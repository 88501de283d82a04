package keys

import (
	"cmp"

	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// level2 is the format below feature level 3, where the only keys are topics and strings in memory.
type level2 struct{}

func (f level2) apply(sh *shard.Shard, c proto.Command, res *proto.Result) error {
	switch c := c.(type) {
	case *proto.KeyDelete:
		for _, name := range c.Keys {
			if sh.DropKey(name) {
				res.Count++
			}
		}
	case *proto.KeyRename:
		f.rename(sh, c, res)
	case *proto.KeyCopy:
		return f.copy(sh, c, res)
	case *proto.KeyExpire:
		f.expire(sh, c, res)
	case *proto.StringSet:
		f.setString(sh, c, res)
	case *proto.StringGetDel:
		if f.getString(sh, c.Key, res) {
			sh.DropKey(c.Key)
		}
	case *proto.Flush:
		f.flush(sh)
	}
	return nil
}

func (f level2) copy(sh *shard.Shard, c *proto.KeyCopy, res *proto.Result) error {
	if c.From == c.To || sh.Keyspace.Exists(c.To) && !c.Replace {
		return nil
	}
	s := sh.Keyspace.Strings[c.From]
	if s == nil {
		return CopyStream(sh, c.From, c.To, res)
	}
	set := &proto.StringSet{Key: c.To, Value: s.Value, When: proto.Always}
	if s.ExpireAt != 0 {
		set.By = proto.Deadline{Set: true, Absolute: true, Ms: sh.Store.Stamp.Wall + s.ExpireAt - sh.Store.Stamp.Cluster}
	}
	f.setString(sh, set, res)
	return nil
}

func (level2) rename(sh *shard.Shard, c *proto.KeyRename, res *proto.Result) {
	switch {
	case !sh.Keyspace.Exists(c.From):
		res.Code = errs.TopicNotFound
		return
	case !sh.Store.ValidTopicName(c.To):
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
	if t := sh.Topics.ByName[c.From]; t != nil {
		sh.Keyspace.RenameStream(t, c.To)
	} else {
		sh.Keyspace.RenameString(sh.Keyspace.Strings[c.From], c.To)
	}
}

func (level2) expire(sh *shard.Shard, c *proto.KeyExpire, res *proto.Result) {
	t, s := sh.Topics.ByName[c.Key], sh.Keyspace.Strings[c.Key]
	var at int64
	switch {
	case t != nil:
		at = t.ExpireAt()
	case s != nil:
		at = s.ExpireAt
	default:
		return
	}
	var cluster, wall int64
	if c.By.Set {
		cluster, wall = proto.ResolveDeadline(c.By, sh.Store.Stamp)
		if !proto.ConditionHolds(c.When, at, cluster) {
			return
		}
		if cluster <= sh.Store.Stamp.Cluster {
			sh.DropKey(c.Key)
			res.Count = 1
			return
		}
	} else if at == 0 {
		return // PERSIST of a key that has no expiry
	}
	res.Count = 1
	if expiry := (kv.Expiry{At: cluster, Wall: wall}); t != nil {
		sh.Keyspace.ExpireStream(t, expiry)
	} else {
		sh.Keyspace.ExpireString(s, expiry)
	}
}

func (f level2) setString(sh *shard.Shard, c *proto.StringSet, res *proto.Result) {
	t, s := sh.Topics.ByName[c.Key], sh.Keyspace.Strings[c.Key]
	if c.Get && !f.getString(sh, c.Key, res) {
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
		at, wall = proto.ResolveDeadline(c.By, sh.Store.Stamp)
	} else if c.KeepTTL && s != nil {
		at, wall = s.ExpireAt, s.ExpireWall
	} else if c.KeepTTL && t != nil {
		at, wall = t.ExpireAt(), t.ExpireWall()
	}
	n := &keyspace.StringKey{Name: c.Key, Value: c.Value, ExpireAt: at, ExpireWall: wall}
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
	if at != 0 && at <= sh.Store.Stamp.Cluster {
		if s != nil {
			sh.Keyspace.DropString(s)
		}
		return
	}
	sh.Keyspace.PutString(n)
}

// getString puts the value of a string key into res, if the key exists. It sets an error code and returns false if the key holds a
// stream or the value exceeds the reply budget.
func (level2) getString(sh *shard.Shard, key string, res *proto.Result) bool {
	room, _ := sh.Store.ReplyBudget()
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

func (level2) flush(sh *shard.Shard) {
	for _, name := range order.SortedKeys(sh.Topics.ByName) {
		sh.DropTopic(sh.Topics.ByName[name])
	}
	for _, name := range order.SortedKeys(sh.Keyspace.Strings) {
		sh.Keyspace.DropString(sh.Keyspace.Strings[name])
	}
}

func (level2) answer(sh *shard.Shard, q *proto.Query, now int64) (*proto.StreamAnswer, error) {
	switch {
	case q.Kind == proto.QueryCall: // the command table refuses it
		return rows{}.answer(sh, q, now)
	case q.DB != 0:
		return nil, errs.Of(errs.Unsupported)
	}
	out := new(proto.StreamAnswer)
	return out, replayRead(sh.Keyspace, q, now, out)
}

// replayRead answers a read of a transaction in an old log. It fills the packed answer itself, with the Work that the
// releases charged.
func replayRead(ks *keyspace.State, q *proto.Query, now int64, out *proto.StreamAnswer) error {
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
		keys, _ := ks.SortedNames(true, &out.Work)
		for n := range keys {
			k := keys[(s.Cursor+uint64(n))%uint64(len(keys))]
			if info := ks.KeyInfo(k.Name, now); info.Type != proto.KeyNone {
				out.Keys = append(out.Keys, info)
				break
			}
		}
	}
	return nil
}

func (level2) stats(ks *keyspace.State) proto.Keyspace {
	k := proto.Keyspace{Keys: len(ks.Topics.ByName) + len(ks.Strings), Expiring: len(ks.ByExpiry), Expired: ks.Expired}
	k.DBs[0] = proto.DatabaseSize{Keys: k.Keys, Expiring: k.Expiring}
	looked, left := 0, 0.0
	for _, name := range ks.ByExpiry { // map order is fine: this statistic does not affect replicated state
		at := ks.Store.Stamp.Cluster
		if t := ks.Topics.ByName[name]; t != nil {
			at = t.ExpireAt()
		} else if s := ks.Strings[name]; s != nil {
			at = s.ExpireAt
		}
		left += float64(at - ks.Store.Stamp.Cluster)
		looked++
		if looked == SampleSize {
			break
		}
	}
	k.TTL = averageTTL(left, looked)
	return k
}
