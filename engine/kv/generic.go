package kv

import (
	"bytes"
	"math"
	"strings"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv/keyevent"
)

// This file has the commands that work on keys of any type.

// refuse ends the command with err, unless that is nil.
func refuse(err error) {
	if err != nil {
		panic(abort{err: err})
	}
}

func (o *object) key() Key { return Key{o.db, o.name} }

func (k *Keyspace) del(key Key) bool {
	o := k.openIn(key.DB, key.Name)
	k.cancelHolds(key)
	if o.stored.kind == KindNone {
		return false
	}
	k.remove(o)
	if o.existed {
		k.notify(keyevent.Generic, "del", o)
	}
	return o.existed
}

// rename replaces to by from, which exists and is another key.
func (k *Keyspace) rename(from, to *object) {
	refuse(k.CheckSeal(to.key())) // it may be in another database
	k.checkOverwrite(to)
	switch {
	case from.kind == KindStream:
		refuse(k.Streams.MoveStream(from.key(), to.key()))
		k.changed = true
		k.move(from, to)
	case from.db == to.db || from.id == 0:
		k.move(from, to)
	default: // its rows are in the space of its database
		k.duplicate(from, to)
		k.remove(from)
	}
	if from.db == to.db {
		k.notify(keyevent.Generic, "rename_from", from)
		k.notify(keyevent.Generic, "rename_to", to)
	} else {
		k.notify(keyevent.Generic, "move_from", from)
		k.notify(keyevent.Generic, "move_to", to)
	}
}

// duplicate replaces to by a copy of from, which exists and is another key.
func (k *Keyspace) duplicate(from, to *object) {
	refuse(k.CheckSeal(to.key()))
	k.checkOverwrite(to)
	k.clear(to)
	if from.kind == KindStream {
		refuse(k.Streams.CopyStream(from.key(), to.key()))
		k.changed = true
	} else {
		k.copy(from, to)
	}
	to.kind, to.expiry = from.kind, from.expiry
	k.save(to)
}

// copyKey is duplicate with the event of COPY.
func (k *Keyspace) copyKey(from, to *object) {
	k.duplicate(from, to)
	k.notify(keyevent.Generic, "copy_to", to)
}

func (k *Keyspace) flushAll() {
	for db := range Databases {
		k.flush(db)
	}
}

func cmdDel(k *Keyspace, args [][]byte) Value {
	n := 0
	for _, name := range args[1:] {
		n += btoi(k.del(Key{k.DB, name}))
	}
	return Int(n)
}

func cmdExists(k *Keyspace, args [][]byte) Value {
	n := 0
	for _, name := range args[1:] {
		n += btoi(k.open(name).kind != KindNone)
	}
	return Int(n)
}

func cmdType(k *Keyspace, args [][]byte) Value {
	return Value{Type: TypeStatus, Bytes: []byte(k.open(args[1]).kind.String())}
}

// renameCommand returns RENAME or, with nx, RENAMENX.
func renameCommand(nx bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		from, to := k.open(args[1]), k.open(args[2])
		switch {
		case from.kind == KindNone:
			fail("ERR no such key")
		case nx && to.kind != KindNone:
			return Int(0)
		case !bytes.Equal(from.name, to.name):
			k.rename(from, to)
		}
		if nx {
			return Int(1)
		}
		return OK
	}
}

const errSameObject = "ERR source and destination objects are the same"

func dbArg(arg []byte) int {
	db := intArg(arg)
	if db < 0 || db >= Databases {
		fail("ERR DB index is out of range")
	}
	return int(db)
}

func cmdMove(k *Keyspace, args [][]byte) Value {
	db := dbArg(args[2])
	if db == k.DB {
		fail(errSameObject)
	}
	from, to := k.open(args[1]), k.openIn(db, args[1])
	if from.kind == KindNone || to.kind != KindNone {
		return Int(0)
	}
	k.rename(from, to)
	return Int(1)
}

func cmdCopy(k *Keyspace, args [][]byte) Value {
	db, replace := k.DB, false
	for i := 3; i < len(args); i++ {
		switch option := lower(args[i]); {
		case option == "replace":
			replace = true
		case option == "db" && i+1 < len(args):
			i++
			db = dbArg(args[i])
		default:
			fail(errSyntax)
		}
	}
	if db == k.DB && bytes.Equal(args[1], args[2]) {
		fail(errSameObject)
	}
	from, to := k.open(args[1]), k.openIn(db, args[2])
	if from.kind == KindNone || to.kind != KindNone && !replace {
		return Int(0)
	}
	k.copyKey(from, to)
	return Int(1)
}

type expireCondition struct{ nx, xx, gt, lt bool }

func parseExpireCondition(options [][]byte) (c expireCondition) {
	for _, option := range options {
		switch lower(option) {
		case "nx":
			c.nx = true
		case "xx":
			c.xx = true
		case "gt":
			c.gt = true
		case "lt":
			c.lt = true
		default:
			fail("ERR Unsupported option " + string(option[:min(len(option), 128)]))
		}
	}
	switch {
	case c.nx && (c.xx || c.gt || c.lt):
		fail("ERR NX and XX, GT or LT options at the same time are not compatible")
	case c.gt && c.lt:
		fail("ERR GT and LT options at the same time are not compatible")
	}
	return c
}

// allows reports whether an expiry may be replaced. byDate compares what EXPIRETIME reports instead of
// what TTL does: converting between the two is not exact.
func (c expireCondition) allows(from, to Expiry, byDate bool) bool {
	old, next := from.At, to.At
	if byDate {
		old, next = from.Wall, to.Wall
	}
	if old == 0 {
		return !c.xx && !c.gt
	}
	return !c.nx && (!c.gt || next > old) && (!c.lt || next < old)
}

// expireCommand returns a command of the EXPIRE family, whose time is in units of that many milliseconds.
func expireCommand(unit int64, absolute bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		condition := parseExpireCondition(args[3:])
		expiry := k.expiryArg(args[0], args[2], math.MinInt64/unit, unit, absolute)
		o := k.open(args[1])
		if o.kind == KindNone || !condition.allows(o.expiry, expiry, absolute && k.Level >= feature.Level6) {
			return Int(0)
		}
		o.expiry = expiry
		k.save(o)
		if o.kind == KindNone {
			k.cancelHolds(o.key())
		}
		k.notifyExpiry(o)
		return Int(1)
	}
}

func cmdPersist(k *Keyspace, args [][]byte) Value {
	o := k.open(args[1])
	if o.expiry.At == 0 {
		return Int(0)
	}
	o.expiry = Expiry{}
	k.save(o)
	k.notifyExpiry(o)
	return Int(1)
}

// ttlCommand returns a command of the TTL family, which rounds to units of that many milliseconds.
func ttlCommand(unit int64, absolute bool) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		o := k.open(args[1])
		if o.kind == KindNone {
			return Int(-2)
		}
		return k.ttlReply(o.expiry, unit, absolute)
	}
}

func (k *Keyspace) ttlReply(expiry Expiry, unit int64, absolute bool) Value {
	if expiry.At == 0 {
		return Int(-1)
	}
	ms := expiry.At - k.Now
	if absolute {
		ms = expiry.Wall
	}
	return Int(ms/unit + int64(btoi(2*(ms%unit) >= unit)))
}

func cmdDBSize(k *Keyspace, _ [][]byte) Value { return Int(int64(k.size(k.DB))) }

func cmdFlush(k *Keyspace, args [][]byte) Value {
	if len(args) > 2 || len(args) == 2 && lower(args[1]) != "async" && lower(args[1]) != "sync" {
		fail(errSyntax)
	}
	if string(args[0]) == "flushall" {
		k.flushAll()
	} else {
		k.flush(k.DB)
	}
	return OK
}

func failSubcommand(args [][]byte) {
	fail("ERR unknown subcommand '" + string(args[1][:min(len(args[1]), 128)]) + "'. Try " + strings.ToUpper(string(args[0])) + " HELP.")
}

func cmdObject(k *Keyspace, args [][]byte) Value {
	what := lower(args[1])
	if what != "encoding" && what != "freq" && what != "idletime" && what != "refcount" {
		failSubcommand(args)
	}
	switch o := k.open(args[2]); {
	case o.kind == KindNone:
		return Null
	case what == "freq":
		return Error("ERR An LFU maxmemory policy is not selected, access frequency not tracked.")
	case what == "idletime" && k.Level >= feature.Level5:
		return Error("ERR idle time not tracked: Tercet evicts no keys")
	case what != "encoding":
		return Int(btoi(what == "refcount"))
	case o.kind == KindStream:
		return Bulk([]byte("stream"))
	default:
		return Bulk([]byte(k.encoding(o)))
	}
}

// streamMemory is what a stream takes beside its name and its entries.
const streamMemory = 512

func cmdMemory(k *Keyspace, args [][]byte) Value {
	if lower(args[1]) != "usage" {
		failSubcommand(args)
	}
	if len(args) != 3 && (len(args) != 5 || lower(args[3]) != "samples" || intArg(args[4]) < 0) {
		fail(errSyntax)
	}
	switch o := k.open(args[2]); o.kind {
	case KindNone:
		return Null
	case KindStream:
		size := 0
		if k.Streams != nil && k.Level >= feature.Level7 { // a client session may record the reply
			var err error
			size, err = k.Streams.StreamBytes(Key{o.db, o.name}, k.Now)
			check(err)
		}
		return Int(len(o.name) + streamMemory + size)
	default:
		return Int(k.memoryUsage(o))
	}
}
