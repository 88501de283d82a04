package engine

import (
	"bytes"
	"cmp"
	"math"
	"time"

	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// This file applies and answers the key commands that have a Kind or QueryKind of their own, from feature level 3 on.

// byLevel returns an applier that is old below feature level 3 and apply from then on. apply returns a refusal as an error.
func byLevel[C Command](old func(*Engine, C, *Result) error, apply func(*Engine, C, *Result) error) applier {
	return decoded(func(e *Engine, c C, res *Result) error {
		if e.level < levelThree {
			return old(e, c, res)
		}
		return refuseWith(res, apply(e, c, res))
	})
}

// refuseWith puts the error of a command on the rows into res, or returns it if it is fatal.
func refuseWith(res *Result, err error) error {
	if code := errs.CodeOf(err); code == errs.Internal {
		return err
	} else if err != nil {
		*res = Result{Code: code}
	}
	return nil
}

// admit refuses a command that may write much more than its own size, once the entry or the transaction has written its share. That
// keeps the write buffer bounded, which only a checkpoint between two entries can empty.
func (e *Engine) admit() error {
	if e.rows.EntryBytes()-e.rowBytesExempt > e.o.entryRowBytes {
		return errs.Of(errs.Overloaded)
	}
	return nil
}

func (e *Engine) deleteKeys(c *KeyDelete, res *Result) error {
	k := e.writer()
	for _, name := range c.Keys {
		existed, err := k.Delete(keyOf(name))
		if err != nil {
			return err
		}
		if existed {
			res.Count++
		}
	}
	return nil
}

func (e *Engine) hasKeyNow(name string) bool {
	return e.stat(name, e.stamp.Cluster).Kind != kv.KindNone
}

func (e *Engine) renameKey(c *KeyRename, res *Result) error {
	from, to := keyOf(c.From), keyOf(c.To)
	switch {
	case !e.hasKeyNow(c.From):
		return errs.Of(errs.TopicNotFound)
	case len(to.Name) > limits.KeyBytesMax:
		return errs.Of(errs.InvalidName)
	case c.KeepTarget && e.hasKeyNow(c.To):
		return nil
	}
	if res.Count = 1; c.From == c.To {
		return nil
	}
	return e.writer().Rename(from, to)
}

func (e *Engine) copyKey(c *KeyCopy, res *Result) error {
	to := keyOf(c.To)
	switch {
	case !e.hasKeyNow(c.From) || c.From == c.To || !c.Replace && e.hasKeyNow(c.To):
		return nil
	case len(to.Name) > limits.KeyBytesMax:
		return errs.Of(errs.InvalidName)
	case e.admit() != nil:
		return e.admit()
	}
	res.Count = 1
	return e.writer().Copy(keyOf(c.From), to)
}

// expiry converts a client's deadline. One that has passed is not the zero Expiry.
func (e *Engine) expiry(d Deadline) kv.Expiry {
	if !d.Set {
		return kv.Expiry{}
	}
	at, wall := e.deadline(d)
	return kv.Expiry{At: cmp.Or(at, -1), Wall: wall}
}

func (e *Engine) expireKey(c *KeyExpire, res *Result) error {
	old, expiry := e.stat(c.Key, e.stamp.Cluster), e.expiry(c.By)
	if old.Kind == kv.KindNone || c.By.Set && !c.When.allows(old.Expiry.At, expiry.At) || !c.By.Set && old.Expiry.At == 0 {
		return nil
	}
	res.Count = 1
	return e.writer().SetExpiry(keyOf(c.Key), expiry)
}

// giveString puts the value of a string, if it exists, into res.
func (e *Engine) giveString(key kv.Key, res *Result) error {
	value, err := e.writer().String(key)
	if value == nil {
		return err
	}
	if room, _ := e.answerRoom(); !room.take(uint64(len(value)), !room.given) {
		return errs.Of(errs.ReplyTooLarge)
	}
	res.Stream = &StreamResult{Value: bytes.Clone(value)}
	return nil
}

func (e *Engine) setString(c *StringSet, res *Result) error {
	key, expiry := keyOf(c.Key), e.expiry(c.By)
	if c.Get {
		if err := e.giveString(key, res); err != nil {
			return err
		}
	}
	if c.When != Always || c.KeepTTL {
		old := e.stat(c.Key, e.stamp.Cluster)
		if c.When == IfAbsent && old.Kind != kv.KindNone || c.When == IfPresent && old.Kind == kv.KindNone {
			return nil
		}
		if c.KeepTTL && !c.By.Set {
			expiry = old.Expiry
		}
	}
	switch {
	case len(key.Name) > limits.KeyBytesMax:
		return errs.Of(errs.InvalidName)
	case len(c.Value) > kv.StringBytesMax:
		return errs.Of(errs.MemoryLimit)
	}
	res.Count = 1
	return e.writer().PutString(key, c.Value, expiry)
}

func (e *Engine) getDelString(c *StringGetDel, res *Result) error {
	key := keyOf(c.Key)
	if err := e.giveString(key, res); err != nil || res.Stream == nil {
		return err
	}
	_, err := e.writer().Delete(key)
	return err
}

func (e *Engine) flushKeys(*Flush, *Result) error { return e.writer().Flush() }

// keyTypes maps the kinds of internal/kv to the public ones.
var keyTypes = [...]KeyType{kv.KindString: KeyString, kv.KindList: KeyList, kv.KindSet: KeySet, kv.KindZSet: KeySortedSet, kv.KindHash: KeyHash, kv.KindStream: KeyStream}

// describe returns what a key is at now. name is qualified.
func (e *Engine) describe(name string, s kv.Stat, now int64) KeyInfo {
	info := KeyInfo{Name: name, Type: keyTypes[s.Kind], TTL: -1, Version: e.versionOf(name, s)}
	if s.Kind == kv.KindStream {
		info.Version = e.topics[name].changed
	}
	if s.Expiry.At != 0 {
		info.TTL, info.ExpiresAt = s.Expiry.At-now, s.Expiry.Wall
	}
	return info
}

// answerRows answers the queries about keys. It reports false for any other.
func (e *Engine) answerRows(q *Query, s *StreamQuery, now int64, out *StreamAnswer) (answered bool, err error) {
	db := int(q.DB)
	list := func(key []byte, stat kv.Stat) {
		info := e.describe(kv.Qualify(db, key), stat, now)
		info.Name = string(key)
		out.Keys = append(out.Keys, info)
	}
	switch q.Kind {
	case QueryKeys:
		for _, name := range s.Keys {
			out.Keys = append(out.Keys, e.describe(name, e.stat(name, now), now))
		}
	case QueryString:
		out.Value, err = e.keyspaceAt(db, now).String(keyOf(q.Topic))
		out.Value = bytes.Clone(out.Value)
	case QueryDBSize:
		out.Count, _, err = e.keyspaceAt(db, now).Count(db)
	case QueryScan:
		room := answerRoom{left: answerBytes - 2*limits.KeyBytesMax}
		step := kv.ScanStep{Cursor: s.Cursor, Count: cmp.Or(s.Count, math.MaxUint64), Match: s.Match, Kind: s.Type}
		out.Next, out.work, err = e.keyspaceAt(db, now).Scan(step, func(key []byte, stat kv.Stat) bool {
			list(key, stat)
			return room.take(uint64(len(key))+32, false)
		})
	case QueryRandomKey:
		k := e.keyspaceAt(db, now)
		k.Seed = s.Cursor
		var key []byte
		if key, err = k.RandomKey(); key != nil {
			list(key, e.stat(kv.Qualify(db, key), now))
		}
	default:
		return false, nil
	}
	return true, err
}

// rowFigures is Engine.Keyspace from feature level 3 on.
func (e *Engine) rowFigures() Keyspace {
	out := Keyspace{Expired: e.expired}
	if e.Err() != nil {
		return out
	}
	k := e.keyspaceAt(0, e.stamp.Cluster)
	sampled, left := 0, 0.0
	for db := range out.DBs {
		keys, expiring, err := k.Count(db)
		mustRead(err)
		out.DBs[db] = DatabaseSize{Keys: int(keys), Expiring: int(expiring)}
		out.Keys, out.Expiring = out.Keys+int(keys), out.Expiring+int(expiring)
		if expiring == 0 || sampled >= keyspaceSample {
			continue
		}
		k.DB = db
		_, _, err = k.Scan(kv.ScanStep{Count: keyspaceSample}, func(_ []byte, s kv.Stat) bool {
			if s.Expiry.At != 0 {
				sampled, left = sampled+1, left+float64(s.Expiry.At-k.Now)
			}
			return true
		})
		mustRead(err)
	}
	out.TTL = averageTTL(left, sampled)
	return out
}

// averageTTL divides a sum of milliseconds by a number of keys.
func averageTTL(sum float64, keys int) time.Duration {
	return time.Duration(min(sum/float64(max(keys, 1)), float64(math.MaxInt64/time.Millisecond/2))) * time.Millisecond
}
