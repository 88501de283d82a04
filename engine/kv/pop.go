package kv

import "math"

// This file is what the pops of lists and sorted sets share.

// checkTimeout validates the timeout of a blocking command, in seconds.
func (k *Keyspace) checkTimeout(arg []byte) {
	switch ms := math.Ceil(floatArg(arg, "ERR timeout is not a float or out of range") * 1000); {
	case ms < 0:
		fail("ERR timeout is negative")
	case ms >= float64(math.MaxInt64-k.Wall):
		fail("ERR timeout is out of range")
	}
}

// multiPop returns LMPOP or ZMPOP, or their blocking form. ends are the names of the two ends. pop returns the elements that it
// removes from a key that exists.
func multiPop(kind Kind, blocking bool, ends [2]string, pop func(k *Keyspace, o *object, last bool, count int64) []Value) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		rest := args[1+btoi(blocking):]
		n := intFrom(rest[0], 1, errNumKeys)
		if n >= int64(len(rest)-1) {
			fail(errSyntax)
		}
		keys, last, options := rest[1:1+n], either(rest[1+n], ends[0], ends[1]), rest[2+n:]
		count := int64(1)
		if len(options) >= 2 && lower(options[0]) == "count" {
			count, options = intFrom(options[1], 1, "ERR count should be greater than 0"), options[2:]
		}
		if len(options) > 0 {
			fail(errSyntax)
		}
		if blocking {
			k.checkTimeout(args[1])
		}
		o := k.firstOf(keys, kind)
		if o == nil {
			return NullArray
		}
		name := k.bulk(o.name)
		return Array([]Value{name, Array(pop(k, o, last, count))})
	}
}

// blockingPop returns BLPOP, BRPOP, BZPOPMIN or BZPOPMAX.
func blockingPop(kind Kind, last bool, pop func(k *Keyspace, o *object, last bool, count int64) []Value) func(*Keyspace, [][]byte) Value {
	return func(k *Keyspace, args [][]byte) Value {
		k.checkTimeout(args[len(args)-1])
		o := k.firstOf(args[1:len(args)-1], kind)
		if o == nil {
			return NullArray
		}
		reply := []Value{k.bulk(o.name)}
		return Array(append(reply, pop(k, o, last, 1)...))
	}
}

// firstOf returns the first of keys that exists, or nil.
func (k *Keyspace) firstOf(keys [][]byte, kind Kind) *object {
	for _, key := range keys {
		if o := k.openAs(key, kind); o.kind != KindNone {
			return o
		}
	}
	return nil
}
