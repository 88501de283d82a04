package kv

import (
	"cmp"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv/keyevent"
)

// This file has the hash commands that take their fields after the keyword FIELDS.

const errNumFields = "ERR numfields should be greater than 0 and match the provided number of fields"

// What the commands report for a field.
const (
	fieldMissing    = -2
	fieldPersistent = -1
	fieldUnchanged  = 0
	fieldChanged    = 1
	fieldDeleted    = 2
)

// cutFields splits the arguments at FIELDS, after which at least one follows.
func cutFields(args [][]byte) (options, counted [][]byte) {
	at := slices.IndexFunc(args[:len(args)-1], func(arg []byte) bool { return lower(arg) == "fields" })
	if at < 0 {
		fail(errNumFields)
	}
	return args[:at], args[at+1:]
}

// countedFields returns the arguments after their count, which counts groups of width arguments.
func countedFields(args [][]byte, width int, otherwise string) [][]byte {
	n, rest := intArg(args[0]), args[1:]
	if n < 1 || len(rest)%width != 0 || n != int64(len(rest)/width) {
		fail(otherwise)
	}
	return rest
}

// expire changes the expiry of a field. One that has passed deletes it.
func (h *hash) expire(name []byte, f field, expiry Expiry) (result int) {
	if h.fields.k.due(expiry) {
		h.remove(name)
		h.event = "hexpired"
		return fieldDeleted
	}
	if f.expiry != expiry || expiry.At != 0 && h.fields.k.Level >= feature.Level6 { // setting the same time aborts WATCH too
		f.expiry = expiry
		h.put(name, f)
		h.event = "hexpire"
		if expiry.At == 0 {
			h.event = "hpersist"
		}
	}
	return fieldChanged
}

// editFields calls edit for each of the names that is a field, and replies with the results.
func (k *Keyspace) editFields(key []byte, names [][]byte, edit func(h *hash, name []byte, f field) int) (reply Value) {
	h := k.openHash(key)
	k.reserve(len(names) * replyOverhead)
	h.trackEdits()
	h.edit(len(names), func() {
		reply = k.mapArgs(names, func(name []byte) Value {
			if f, found := h.get(name); found {
				return Int(edit(h, name, f))
			}
			return Int(fieldMissing)
		})
	})
	return reply
}

// cmdHExpire returns a command of the HEXPIRE family, whose time is in units of that many milliseconds.
func cmdHExpire(unit int64, absolute bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		options, counted := cutFields(args[3:])
		condition := parseExpireCondition(options)
		names := countedFields(counted, 1, errNumFields)
		expiry := k.expiryArg(args[0], args[2], fieldTimeMin, unit, absolute)
		return k.editFields(args[1], names, func(h *hash, name []byte, f field) int {
			if !condition.allows(f.expiry, expiry, absolute || k.Level < feature.Level6) {
				return fieldUnchanged
			}
			return h.expire(name, f, expiry)
		})
	}
}

// Like Valkey, HPERSIST, HGETDEL and the HTTL family do not check the keyword.

func cmdHPersist(k *Keyspace, args [][]byte) Value {
	return k.editFields(args[1], countedFields(args[3:], 1, errNumFields), func(h *hash, name []byte, f field) int {
		if f.expiry.At == 0 {
			return fieldPersistent
		}
		return h.expire(name, f, Expiry{})
	})
}

// cmdHTTL returns a command of the HTTL family, which rounds to units of that many milliseconds.
func cmdHTTL(unit int64, absolute bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		names := countedFields(args[3:], 1, errSyntax)
		h := k.openHash(args[1])
		k.allowSearches(names)
		k.reserve(len(names) * replyOverhead)
		return k.mapArgs(names, func(name []byte) Value {
			f, found := h.get(name)
			if !found {
				return Int(fieldMissing)
			}
			return k.ttlReply(f.expiry, unit, absolute)
		})
	}
}

// getAndExpire replies with the values of fields and then gives them an expiry. If that deletes them, a repeated name gets null.
// event, if set, replaces the keyspace notification of that.
func (h *hash) getAndExpire(names [][]byte, expiry Expiry, event string) Value {
	k, seen := h.fields.k, make(map[string]bool, len(names))
	k.allowSearches(names)
	var fields []field
	var found [][]byte
	reply := k.mapArgs(names, func(name []byte) Value {
		f, exists := h.get(name)
		repeated := seen[string(name)]
		if !exists || repeated && k.due(expiry) {
			k.reserve(0)
			return Null
		}
		if !repeated {
			seen[string(name)], fields, found = true, append(fields, f), append(found, name)
		}
		return h.valueReply(f)
	})
	h.edit(len(found), func() {
		for i, name := range found {
			h.expire(name, fields[i], expiry)
			h.event = cmp.Or(event, h.event)
		}
	})
	return reply
}

func cmdHGetDel(k *Keyspace, args [][]byte) Value {
	names := countedFields(args[3:], 1, errNumFields)
	return k.openHash(args[1]).getAndExpire(names, k.expiryAt(k.Wall), "hdel")
}

func cmdHGetEx(k *Keyspace, args [][]byte) Value {
	words, counted := cutFields(args[2:])
	options := parseSetOptions(words, "persist")
	names := countedFields(counted, 1, errNumFields)
	h := k.openHash(args[1])
	if options.expiry == "" {
		k.allowSearches(names)
		return k.mapArgs(names, h.reply)
	}
	return h.getAndExpire(names, k.optionalExpiry(args[0], &options, fieldTimeMin), "")
}

func cmdHSetEx(k *Keyspace, args [][]byte) Value {
	words, counted := cutFields(args[2:])
	options := parseSetOptions(words, "nx", "xx", "fnx", "fxx", "keepttl")
	pairs := countedFields(counted, 2, errNumFields)
	h := k.openHash(args[1])
	if !options.allows(h.fields.count > 0) {
		return Int(0)
	}
	expiry := k.optionalExpiry(args[0], &options, fieldTimeMin)
	if options.fieldCondition != "" {
		k.allowSearches(pairs[:len(pairs)/2])
		for pair := range slices.Chunk(pairs, 2) {
			if _, found := h.get(pair[0]); found != (options.fieldCondition == "fxx") {
				return Int(0)
			}
		}
	}
	h.edit(len(pairs)/2, func() {
		for pair := range slices.Chunk(pairs, 2) {
			switch {
			case options.expiry == "keepttl":
				old, _ := h.get(pair[0])
				h.set(pair[0], pair[1], old.expiry)
			case k.due(expiry):
				h.remove(pair[0])
			default:
				h.set(pair[0], pair[1], expiry)
			}
		}
	})
	k.notify(keyevent.Hash, "hset", h.fields.o)
	if options.timed {
		k.notify(keyevent.Hash, "hexpire", h.fields.o)
	}
	if k.due(expiry) {
		k.notifyRemoval(keyevent.Hash, "hexpired", h.fields.o)
	}
	return Int(1)
}
