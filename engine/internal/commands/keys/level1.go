package keys

import (
	"cmp"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
	"tercet.dev/tercet/internal/limits"
)

// This file applies the command kinds of feature level 1 to rows. The Valkey port sends a Call instead,
// so they serve older nodes, replay and the exported API.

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
	res.Count = 1
	if c.From == c.To {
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
