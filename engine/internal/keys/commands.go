package keys

import (
	"cmp"
	"sync"

	"tercet.dev/tercet/engine/internal/keyspace"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/feature"
	"tercet.dev/tercet/internal/kv"
	"tercet.dev/tercet/internal/limits"
)

// Access runs Valkey key commands and queries, from feature level 3 on. It works on the engine's live keyspace, on a read-only snapshot, or
// on a private layer of uncommitted writes.
type Access struct {
	*kv.Keyspace
	// Sh is the shard if the commands run on its live keyspace, and otherwise nil. If it is set, the caller holds the shard's lock.
	Sh *shard.Shard
}

// view is the memory that a command or query on the live keyspace needs while it runs.
type view struct {
	keyspace kv.Keyspace
	budget   kv.Budget
}

var views = sync.Pool{New: func() any { return new(view) }}

// write applies a client's command of the current log entry. A returned error stops the engine.
func write(sh *shard.Shard, c proto.Command, res *proto.Result) error {
	v := views.Get().(*view)
	defer views.Put(v)
	k := sh.Keyspace.Fill(&v.keyspace, 0, sh.Store.Stamp.Cluster)
	k.Budget = sh.Keyspace.Meter
	return proto.RefuseWith(res, Access{k, sh}.Apply(c, res))
}

// Apply runs a key command. A rejection is returned as an error, not put in res.
func (k Access) Apply(c proto.Command, res *proto.Result) error {
	if k.Seals != nil {
		for _, name := range keysOf(c) {
			if err := k.CheckSeal(store.KeyOf(name)); err != nil {
				return err
			}
		}
	}
	switch c := c.(type) {
	case *proto.Call:
		return k.call(c, res)
	case *proto.BlockingCall:
		return k.call(&c.Call, res)
	case *proto.KeyDelete:
		return k.deleteKeys(c, res)
	case *proto.KeyRename:
		return k.renameKey(c, res)
	case *proto.KeyCopy:
		return k.copyKey(c, res)
	case *proto.KeyExpire:
		return k.expireKey(c, res)
	case *proto.StringSet:
		return k.setString(c, res)
	case *proto.StringGetDel:
		return k.getDelString(c, res)
	case *proto.Flush:
		return k.Flush()
	}
	return errs.Of(errs.BadRequest)
}

// keysOf returns the keys of a key command other than a Call, whose keys kv checks itself.
func keysOf(c proto.Command) []string {
	switch c := c.(type) {
	case *proto.KeyDelete:
		return c.Keys
	case *proto.KeyRename:
		return []string{c.From, c.To}
	case *proto.KeyCopy:
		return []string{c.From, c.To}
	case *proto.KeyExpire:
		return []string{c.Key}
	case *proto.StringSet:
		return []string{c.Key}
	case *proto.StringGetDel:
		return []string{c.Key}
	}
	return nil
}

// Admit rejects a command that may write much more than its own size, once the log entry or transaction has used up its write budget. That
// bounds the write buffer, which only a checkpoint between entries can empty.
func Admit(ks *keyspace.State) error {
	if ks.Rows.EntryBytes()-ks.RowBytesExempt > ks.Store.Config.EntryRowBytes {
		return errs.Of(errs.Overloaded)
	}
	return nil
}

func (k Access) admit() error {
	if k.Sh == nil {
		return nil
	}
	return Admit(k.Sh.Keyspace)
}

// room returns the size budget for a command's reply.
func (k Access) room() *proto.ReplyBudget {
	if k.Sh == nil {
		return &proto.ReplyBudget{}
	}
	room, _ := k.Sh.Store.ReplyBudget()
	return room
}

func (k Access) deleteKeys(c *proto.KeyDelete, res *proto.Result) error {
	for _, name := range c.Keys {
		existed, err := k.Delete(store.KeyOf(name))
		if err != nil {
			return err
		}
		if existed {
			res.Count++
		}
	}
	return nil
}

// existing reports, for each of two keys, whether it exists.
func (k Access) existing(a, b kv.Key) (first, second bool, err error) {
	sa, err := k.Stat(a)
	if err != nil {
		return false, false, err
	}
	sb, err := k.Stat(b)
	return sa.Kind != kv.KindNone, sb.Kind != kv.KindNone, err
}

func (k Access) renameKey(c *proto.KeyRename, res *proto.Result) error {
	from, to := store.KeyOf(c.From), store.KeyOf(c.To)
	switch source, target, err := k.existing(from, to); {
	case err != nil:
		return err
	case !source:
		return errs.Of(errs.TopicNotFound)
	case len(to.Name) > limits.KeyBytesMax:
		return errs.Of(errs.InvalidName)
	case c.KeepTarget && target:
		return nil
	}
	if res.Count = 1; c.From == c.To {
		return nil
	}
	return k.Rename(from, to)
}

func (k Access) copyKey(c *proto.KeyCopy, res *proto.Result) error {
	from, to := store.KeyOf(c.From), store.KeyOf(c.To)
	switch source, target, err := k.existing(from, to); {
	case err != nil || !source || c.From == c.To || !c.Replace && target:
		return err
	case len(to.Name) > limits.KeyBytesMax:
		return errs.Of(errs.InvalidName)
	case k.admit() != nil:
		return k.admit()
	}
	res.Count = 1
	return k.Copy(from, to)
}

// expiry converts a client's deadline. A deadline in the past never gives the zero Expiry, which means no expiry.
func (k Access) expiry(d proto.Deadline) kv.Expiry {
	if !d.Set {
		return kv.Expiry{}
	}
	at, wall := proto.ResolveDeadline(d, proto.Stamp{Cluster: k.Now, Wall: k.Wall})
	return kv.Expiry{At: cmp.Or(at, -1), Wall: wall}
}

func (k Access) expireKey(c *proto.KeyExpire, res *proto.Result) error {
	old, err := k.Stat(store.KeyOf(c.Key))
	expiry := k.expiry(c.By)
	was, next := old.Expiry.At, expiry.At
	if c.By.Absolute && k.Level >= feature.Level6 {
		was, next = old.Expiry.Wall, expiry.Wall
	}
	if err != nil || old.Kind == kv.KindNone || c.By.Set && !proto.ConditionHolds(c.When, was, next) || !c.By.Set && old.Expiry.At == 0 {
		return err
	}
	res.Count = 1
	return k.SetExpiry(store.KeyOf(c.Key), expiry)
}

// giveString puts the value of a string key into res, if the key exists. It fails if the value exceeds the reply budget.
func (k Access) giveString(key kv.Key, res *proto.Result) error {
	value, err := k.String(key)
	if value == nil {
		return err
	}
	if room := k.room(); !room.Charge(uint64(len(value)), !room.NonEmpty) {
		return errs.Of(errs.ReplyTooLarge)
	}
	res.Stream = &proto.StreamResult{Value: codec.Clone(value)}
	return nil
}

func (k Access) setString(c *proto.StringSet, res *proto.Result) error {
	key, expiry := store.KeyOf(c.Key), k.expiry(c.By)
	if c.Get {
		if err := k.giveString(key, res); err != nil {
			return err
		}
	}
	if c.When != proto.Always || c.KeepTTL {
		old, err := k.Stat(key)
		if err != nil || c.When == proto.IfAbsent && old.Kind != kv.KindNone || c.When == proto.IfPresent && old.Kind == kv.KindNone {
			return err
		}
		if c.KeepTTL && !c.By.Set {
			expiry = old.Expiry
		}
	}
	switch {
	case len(key.Name) > limits.KeyBytesMax:
		return errs.Of(errs.InvalidName)
	case len(c.Value) > kv.ValueBytesMax(k.Level):
		return errs.Of(errs.MemoryLimit)
	}
	res.Count = 1
	return k.PutString(key, c.Value, expiry)
}

func (k Access) getDelString(c *proto.StringGetDel, res *proto.Result) error {
	key := store.KeyOf(c.Key)
	if err := k.giveString(key, res); err != nil || res.Stream == nil {
		return err
	}
	_, err := k.Delete(key)
	return err
}

// RunOp applies a key command or answers a key query of an Exec. An error is fatal.
func (k Access) RunOp(op proto.ExecOp) (r proto.ExecResult, err error) {
	if op.Query == nil {
		err = k.Apply(op.Command, &r.Result)
	} else {
		out := &proto.StreamAnswer{}
		if err = k.Answer(op.Query, out); err == nil {
			r.Answer = &proto.Answer{Stream: out}
		}
	}
	return r, proto.RefuseWith(&r.Result, err)
}
