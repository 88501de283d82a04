package kv

import "strconv"

func cmdHSet(k *Keyspace, args [][]byte) Value {
	if len(args)%2 != 0 {
		failArity(args)
	}
	h := k.openDict(args[1], KindHash)
	h.allowEdits(len(args)/2 - 1)
	before := h.count
	for i := 2; i < len(args); i += 2 {
		h.put(args[i], args[i+1])
	}
	h.save()
	return Int(h.count - before)
}

func cmdHMSet(k *Keyspace, args [][]byte) Value {
	cmdHSet(k, args)
	return OK
}

func cmdHSetNX(k *Keyspace, args [][]byte) Value {
	h := k.openDict(args[1], KindHash)
	if h.has(args[2]) {
		return Int(0)
	}
	h.put(args[2], args[3])
	h.save()
	return Int(1)
}

// reply returns the value of a field, or null.
func (d *dict) reply(field []byte) Value {
	_, value, found := d.find(field)
	if reply := d.k.bulk(value); found {
		return reply
	}
	return Null
}

func cmdHGet(k *Keyspace, args [][]byte) Value { return k.openDict(args[1], KindHash).reply(args[2]) }

func cmdHMGet(k *Keyspace, args [][]byte) Value {
	k.allowSearches(args)
	return mapArgs(args[2:], k.openDict(args[1], KindHash).reply)
}

func cmdHGetAll(k *Keyspace, args [][]byte) Value {
	return Map(k.openDict(args[1], KindHash).replies(true, true))
}

func cmdHKeys(k *Keyspace, args [][]byte) Value {
	return Array(k.openDict(args[1], KindHash).replies(true, false))
}

func cmdHVals(k *Keyspace, args [][]byte) Value {
	return Array(k.openDict(args[1], KindHash).replies(false, true))
}

func cmdHStrLen(k *Keyspace, args [][]byte) Value {
	_, value, _ := k.openDict(args[1], KindHash).find(args[2])
	return Int(len(value))
}

// number returns the value of a field that is incremented. A missing one is 0.
func (d *dict) number(field []byte) []byte {
	if _, value, found := d.find(field); found {
		return value
	}
	return []byte("0")
}

func cmdHIncrBy(k *Keyspace, args [][]byte) Value {
	delta := intArg(args[3])
	h := k.openDict(args[1], KindHash)
	n, ok := parseInt(h.number(args[2]))
	if !ok {
		fail("ERR hash value is not an integer")
	}
	n = addInts(n, delta)
	h.put(args[2], strconv.AppendInt(nil, n, 10))
	h.save()
	return Int(n)
}

func cmdHIncrByFloat(k *Keyspace, args [][]byte) Value {
	delta := longDoubleArg(args[3], errNotFloat)
	if delta.IsInf() {
		fail("ERR value is NaN or Infinity")
	}
	h := k.openDict(args[1], KindHash)
	reply := k.bulk(addLongDoubles(longDoubleArg(h.number(args[2]), "ERR hash value is not a float"), delta))
	h.put(args[2], reply.Bytes)
	h.save()
	return reply
}

func cmdHRandField(k *Keyspace, args [][]byte) Value {
	r := parseRandomArgs(args, "withvalues")
	h := k.openDict(args[1], KindHash)
	return r.reply(&h.tree, func(e entry) Value { return k.bulk(h.name(e.key)) }, func(e entry) Value { return k.bulk(e.value) })
}
