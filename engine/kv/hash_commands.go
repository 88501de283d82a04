package kv

import (
	"strconv"

	"tercet.dev/tercet/engine/kv/keyevent"
)

func cmdHSet(k *Keyspace, args [][]byte) Value {
	if len(args)%2 != 0 {
		failArity(args)
	}
	h := k.openHash(args[1])
	h.event = "hset"
	return Int(h.edit(len(args)/2-1, func() {
		for i := 2; i < len(args); i += 2 {
			h.set(args[i], args[i+1], Expiry{})
		}
	}))
}

func cmdHMSet(k *Keyspace, args [][]byte) Value {
	cmdHSet(k, args)
	return OK
}

func cmdHSetNX(k *Keyspace, args [][]byte) Value {
	h := k.openHash(args[1])
	if _, found := h.get(args[2]); found {
		return Int(0)
	}
	h.set(args[2], args[3], Expiry{})
	h.save()
	k.notify(keyevent.Hash, "hset", h.fields.o)
	return Int(1)
}

func cmdHDel(k *Keyspace, args [][]byte) Value {
	h := k.openHash(args[1])
	removed := -h.edit(len(args)-2, func() {
		for _, name := range args[2:] {
			h.remove(name)
		}
	})
	if removed > 0 {
		k.notifyRemoval(keyevent.Hash, "hdel", h.fields.o)
	}
	return Int(removed)
}

func cmdHGet(k *Keyspace, args [][]byte) Value { return k.openHash(args[1]).reply(args[2]) }

func cmdHMGet(k *Keyspace, args [][]byte) Value {
	k.allowSearches(args)
	return k.mapArgs(args[2:], k.openHash(args[1]).reply)
}

func cmdHLen(k *Keyspace, args [][]byte) Value {
	h := k.openHash(args[1])
	return Int(h.fields.count - h.expired())
}

func cmdHExists(k *Keyspace, args [][]byte) Value {
	_, found := k.openHash(args[1]).get(args[2])
	return Int(btoi(found))
}

// hashReplies returns the names, the values or both of all fields.
func (k *Keyspace) hashReplies(key []byte, names, values bool) []Value {
	h := k.openHash(key)
	replies := k.Arena.newValues(k.capacity(h.fields.count * (btoi(names) + btoi(values))))
	h.each(func(name []byte, f field) {
		if names {
			replies = append(replies, k.bulk(name))
		}
		if values {
			replies = append(replies, h.valueReply(f))
		}
	})
	return replies
}

func cmdHGetAll(k *Keyspace, args [][]byte) Value { return Map(k.hashReplies(args[1], true, true)) }

func cmdHKeys(k *Keyspace, args [][]byte) Value { return Array(k.hashReplies(args[1], true, false)) }

func cmdHVals(k *Keyspace, args [][]byte) Value { return Array(k.hashReplies(args[1], false, true)) }

func cmdHStrLen(k *Keyspace, args [][]byte) Value {
	f, _ := k.openHash(args[1]).get(args[2])
	return Int(f.size)
}

// number returns the value and the expiry of a field that is incremented. A missing one is 0.
func (h *hash) number(name []byte) ([]byte, Expiry) {
	if f, found := h.get(name); found {
		return h.valueOf(f), f.expiry
	}
	return []byte("0"), Expiry{}
}

func cmdHIncrBy(k *Keyspace, args [][]byte) Value {
	delta := intArg(args[3])
	h := k.openHash(args[1])
	old, expiry := h.number(args[2])
	n, ok := parseInt(old)
	if !ok {
		fail("ERR hash value is not an integer")
	}
	n = addInts(n, delta)
	h.set(args[2], strconv.AppendInt(nil, n, 10), expiry)
	h.save()
	k.notify(keyevent.Hash, "hincrby", h.fields.o)
	return Int(n)
}

func cmdHIncrByFloat(k *Keyspace, args [][]byte) Value {
	delta := longDoubleArg(args[3], errNotFloat)
	if delta.IsInf() {
		fail("ERR value is NaN or Infinity")
	}
	h := k.openHash(args[1])
	old, expiry := h.number(args[2])
	reply := k.bulk(addLongDoubles(longDoubleArg(old, "ERR hash value is not a float"), delta))
	h.set(args[2], reply.Bytes, expiry)
	h.save()
	k.notify(keyevent.Hash, "hincrbyfloat", h.fields.o)
	return reply
}

func cmdHRandField(k *Keyspace, args [][]byte) Value {
	r := parseRandomArgs(args, "withvalues")
	h := k.openHash(args[1])
	return r.reply(h.sample(r.count),
		func(e entry) Value { return k.bulk(h.fields.name(e.key)) },
		func(e entry) Value { return h.valueReply(parseField(e)) })
}

// sample is tree.sample for the fields that have not expired.
func (h *hash) sample(count int64) []entry {
	k, expired := h.fields.k, h.expired()
	if expired == 0 {
		return h.fields.sample(count)
	}
	n := k.sampleSize(count, h.fields.count-expired)
	k.spend(h.fields.count * elementWork * 2)
	var live []entry
	h.fields.walk(0, h.fields.count, false, func(e entry) bool {
		if !k.due(parseField(e).expiry) {
			live = append(live, e)
		}
		return true
	})
	return k.choose(n, len(live), count < 0, func(rank int) entry { return live[rank] })
}
