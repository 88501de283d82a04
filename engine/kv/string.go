package kv

import (
	"bytes"
	"encoding/binary"
	"math"
	"strconv"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/kv/keyevent"
	"tercet.dev/tercet/internal/limits"
)

// A string is the body of its header up to inlineBytes. A longer one is a blob or, if written at feature level 3, one row,
// and the body is its length.

// StringBytesMax bounds a string or an element at feature level 3, so that it fits in a reply.
const StringBytesMax = limits.ValueBytesMax

// ValueBytesMax returns the bound on a string or an element at a feature level.
func ValueBytesMax(level uint32) int {
	if level < feature.Level4 {
		return StringBytesMax
	}
	return limits.LargeValueBytesMax
}

func (k *Keyspace) errTooLong() string {
	return "ERR string exceeds maximum allowed size (" + strconv.Itoa(ValueBytesMax(k.Level)>>20) + " MiB)"
}

func (k *Keyspace) stringRow(o *object) []byte { return append(k.prefix(o, 1), subString) }

func (k *Keyspace) stringBlob(o *object) blob { return k.blobAt(o.space, o.id, 0, stringLen(o)) }

// stringOf returns the contents of a string. A missing key is empty.
func (k *Keyspace) stringOf(o *object) []byte {
	switch {
	case o.id == 0:
		return o.body
	case o.extended:
		return k.readBlob(k.stringBlob(o))
	}
	return k.get(k.stringRow(o))
}

func (k *Keyspace) stringEquals(o *object, value []byte) bool {
	return o.kind == KindString && stringLen(o) == len(value) && bytes.Equal(k.stringOf(o), value)
}

func stringLen(o *object) int {
	if o.id == 0 {
		return len(o.body)
	}
	n, _ := binary.Uvarint(o.body)
	return int(n)
}

// setString changes the contents of a string or of a cleared object. The caller saves it.
func (k *Keyspace) setString(o *object, value []byte) {
	o.kind = KindString
	if len(value) <= inlineBytes {
		o.id, o.extended, o.body = 0, false, value
		return
	}
	if !k.needsBlob(len(value)) {
		k.ownID(&o.header)
		k.set(k.stringRow(o), bytes.Clone(value))
		o.body = binary.AppendUvarint(nil, uint64(len(value)))
		return
	}
	// Overwriting the old chunks keeps one version of a hot key in the write buffer.
	first, end := chunksOf(len(value)), chunksOf(stringLen(o))
	if !o.extended || end-first > deleteChunksMax {
		o.id, end = 0, 0
	}
	k.ownID(&o.header)
	o.extended, o.body = true, binary.AppendUvarint(nil, uint64(len(value)))
	b := k.stringBlob(o)
	for k.writeBlob(b, value); first < end; first++ {
		k.delete(b.row(first))
	}
}

// putString makes a key of any kind a string.
func (k *Keyspace) putString(o *object, value []byte, expiry Expiry) {
	if o.kind != KindString {
		k.checkOverwrite(o)
		k.clear(o)
	}
	k.setString(o, value)
	o.expiry = expiry
	k.save(o)
}

// assign is putString with the events of SET.
func (k *Keyspace) assign(o *object, value []byte, expiry Expiry) {
	k.putString(o, value, expiry)
	k.notifyString("set", o, expiry.At != 0)
}

// stringReply returns a string, or null for a missing key.
func (k *Keyspace) stringReply(o *object) Value {
	if o.kind != KindString {
		k.reserve(0)
		return Null
	}
	if o.extended {
		return k.blobReply(k.stringBlob(o))
	}
	return k.bulk(k.stringOf(o))
}

func (k *Keyspace) checkStringLen(offset int64, n int) {
	if offset > int64(ValueBytesMax(k.Level)-n) {
		fail(k.errTooLong())
	}
}

func cmdSet(k *Keyspace, args [][]byte) Value {
	options := parseSetOptions(args[3:], "nx", "xx", "ifeq", "ifne", "get", "keepttl")
	if options.condition == "ifne" && k.Level < feature.Level8 {
		fail(errSyntax)
	}
	compares := options.condition == "ifeq" || options.condition == "ifne"
	expiry := k.optionalExpiry(args[0], &options, keyTimeMin)
	var o *object
	if options.get || compares {
		o = k.openAs(args[1], KindString)
	} else {
		o = k.open(args[1])
	}
	done, skipped := OK, Null
	if options.get {
		done = k.stringReply(o)
		skipped = done
	}
	switch {
	case !options.allows(o.kind != KindNone), compares && k.stringEquals(o, options.equal) != (options.condition == "ifeq"):
		return skipped
	case options.expiry == "keepttl":
		expiry = o.expiry
	}
	k.putString(o, args[2], expiry)
	k.notifyString("set", o, options.timed)
	return done
}

func cmdSetNX(k *Keyspace, args [][]byte) Value {
	o := k.open(args[1])
	if o.kind != KindNone {
		return Int(0)
	}
	k.assign(o, args[2], Expiry{})
	return Int(1)
}

// cmdSetExpiring returns SETEX or PSETEX, which are SET with the given option.
func cmdSetExpiring(option string) func(*Keyspace, [][]byte) Value {
	unit, absolute := timeOption(option)
	return func(k *Keyspace, args [][]byte) Value {
		expiry := k.expiryArg(args[0], args[2], keyTimeMin, unit, absolute)
		k.assign(k.open(args[1]), args[3], expiry)
		return OK
	}
}

func cmdMSet(k *Keyspace, args [][]byte) Value {
	if len(args)%2 == 0 {
		failArity(args)
	}
	k.checkOverwrites(args[1:])
	for i := 1; i < len(args); i += 2 {
		k.assign(k.open(args[i]), args[i+1], Expiry{})
		k.closeObjects()
	}
	return OK
}

func cmdMSetNX(k *Keyspace, args [][]byte) Value {
	if len(args)%2 == 0 {
		failArity(args)
	}
	for i := 1; i < len(args); i += 2 {
		if k.open(args[i]).kind != KindNone {
			return Int(0)
		}
	}
	cmdMSet(k, args)
	return Int(1)
}

func cmdMSetEx(k *Keyspace, args [][]byte) Value {
	const errCount = "ERR invalid numkeys value or out of range"
	n := intFrom(args[1], 1, errCount)
	if n > math.MaxInt32 {
		fail(errCount)
	}
	if 2*n > int64(len(args)-2) {
		fail(errSyntax)
	}
	pairs, options := args[2:2+2*n], parseSetOptions(args[2+2*n:], "nx", "xx", "keepttl")
	expiry := k.optionalExpiry(args[0], &options, keyTimeMin)
	for i := 0; i < len(pairs) && options.condition != ""; i += 2 {
		if !options.allows(k.open(pairs[i]).kind != KindNone) {
			return Int(0)
		}
	}
	k.checkOverwrites(pairs)
	for i := 0; i < len(pairs); i += 2 {
		o := k.open(pairs[i])
		if options.expiry == "keepttl" {
			expiry = o.expiry
		}
		k.putString(o, pairs[i+1], expiry)
		k.notifyString("set", o, options.timed)
	}
	return Int(1)
}

func cmdDelIfEq(k *Keyspace, args [][]byte) Value {
	o := k.openAs(args[1], KindString)
	if !k.stringEquals(o, args[2]) {
		return Int(0)
	}
	k.remove(o)
	k.notify(keyevent.Generic, "del", o)
	return Int(1)
}

func cmdDelEx(k *Keyspace, args [][]byte) Value {
	if len(args) == 2 {
		return cmdDel(k, args)
	}
	if len(args) != 4 {
		failArity(args)
	}
	condition := lower(args[2])
	if condition != "ifeq" && condition != "ifne" {
		fail(errSyntax)
	}
	o := k.openAs(args[1], KindString)
	if o.kind == KindNone || k.stringEquals(o, args[3]) != (condition == "ifeq") {
		return Int(0)
	}
	k.remove(o)
	k.notify(keyevent.Generic, "del", o)
	return Int(1)
}

func cmdGet(k *Keyspace, args [][]byte) Value { return k.stringReply(k.openAs(args[1], KindString)) }

// cmdMGet replies null for a key of another type, as for a missing one.
func cmdMGet(k *Keyspace, args [][]byte) Value {
	return k.mapArgs(args[1:], func(key []byte) Value { return k.stringReply(k.open(key)) })
}

func cmdGetSet(k *Keyspace, args [][]byte) Value {
	o := k.openAs(args[1], KindString)
	old := k.stringReply(o)
	k.assign(o, args[2], Expiry{})
	return old
}

func cmdGetDel(k *Keyspace, args [][]byte) Value {
	o := k.openAs(args[1], KindString)
	old := k.stringReply(o)
	if o.kind != KindNone {
		k.remove(o)
		k.notify(keyevent.Generic, "del", o)
	}
	return old
}

func cmdGetEx(k *Keyspace, args [][]byte) Value {
	options := parseSetOptions(args[2:], "persist")
	expiry := k.optionalExpiry(args[0], &options, keyTimeMin)
	o := k.openAs(args[1], KindString)
	reply := k.stringReply(o)
	if o.kind != KindNone && options.expiry != "" && o.expiry != expiry {
		o.expiry = expiry
		k.save(o)
		k.notifyExpiry(o)
	} else if o.kind != KindNone && options.timed {
		k.notifyExpiry(o)
	}
	return reply
}

func cmdStrLen(k *Keyspace, args [][]byte) Value {
	return Int(stringLen(k.openAs(args[1], KindString)))
}

func cmdAppend(k *Keyspace, args [][]byte) Value {
	o := k.openAs(args[1], KindString)
	k.checkStringLen(int64(stringLen(o)), len(args[2]))
	s := k.bufferOf(o)
	s.write(s.size, args[2])
	s.save()
	k.notify(keyevent.String, "append", o)
	return Int(s.size)
}

func cmdGetRange(k *Keyspace, args [][]byte) Value {
	start, end := intArg(args[2]), intArg(args[3])
	s := k.openBuffer(args[1])
	if start < 0 && end < 0 && start > end {
		return Bulk(nil)
	}
	if end < 0 {
		end = max(end+int64(s.size), 0)
	}
	from, to := indexRange(start, end, s.size)
	k.reserve(to - from)
	return Bulk(s.read(from, to))
}

func cmdSetRange(k *Keyspace, args [][]byte) Value {
	offset := intArg(args[2])
	if offset < 0 {
		fail("ERR offset is out of range")
	}
	o := k.openAs(args[1], KindString)
	if len(args[3]) == 0 {
		return Int(stringLen(o))
	}
	k.checkStringLen(offset, len(args[3]))
	s := k.bufferOf(o)
	s.write(int(offset), args[3])
	s.save()
	k.notify(keyevent.String, "setrange", o)
	return Int(s.size)
}

func cmdIncr(k *Keyspace, args [][]byte) Value { return k.increment(args[1], 1) }

func cmdDecr(k *Keyspace, args [][]byte) Value { return k.increment(args[1], -1) }

func cmdIncrBy(k *Keyspace, args [][]byte) Value { return k.increment(args[1], intArg(args[2])) }

func cmdDecrBy(k *Keyspace, args [][]byte) Value {
	n := intArg(args[2])
	if n == math.MinInt64 {
		fail("ERR decrement would overflow")
	}
	return k.increment(args[1], -n)
}

func (k *Keyspace) increment(key []byte, delta int64) Value {
	o := k.openAs(key, KindString)
	var n int64
	if o.kind != KindNone {
		n = intArg(k.stringOf(o))
	}
	n = addInts(n, delta)
	k.putString(o, strconv.AppendInt(nil, n, 10), o.expiry)
	k.notify(keyevent.String, "incrby", o)
	return Int(n)
}

func cmdIncrByFloat(k *Keyspace, args [][]byte) Value {
	o := k.openAs(args[1], KindString)
	old := []byte("0")
	if o.kind != KindNone {
		old = k.stringOf(o)
	}
	reply := k.bulk(addLongDoubles(longDoubleArg(old, errNotFloat), longDoubleArg(args[2], errNotFloat)))
	k.putString(o, reply.Bytes, o.expiry)
	k.notify(keyevent.String, "incrbyfloat", o)
	return reply
}
