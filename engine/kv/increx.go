package kv

import (
	"math"
	"math/big"
)

// INCREX computes with long doubles also for integers: their 64 bits hold the sum or difference of any two exactly.

type incrementOptions struct {
	setOptions
	by, lower, upper *big.Float
	// onlyFirstExpiry is ENX.
	float, saturate, onlyFirstExpiry bool
}

var (
	longDoubleMax = new(big.Float).SetMantExp(new(big.Float).SetUint64(math.MaxUint64), longDoubleExpMax-longDoubleBits)
	longDoubleMin = new(big.Float).Neg(longDoubleMax)
)

func longDoubleOf(n int64) *big.Float { return new(big.Float).SetInt64(n) }

func parseIncrementOptions(args [][]byte) (o incrementOptions) {
	var shared [][]byte
	given := map[string][]byte{}
	has := func(option string) bool { _, ok := given[option]; return ok }
	for len(args) > 0 {
		option, words := lower(args[0]), 2
		switch option {
		case "nx", "xx", "persist", "saturate", "enx":
			words = 1
		}
		if len(args) < words || has(option) {
			fail(errSyntax)
		}
		switch option {
		case "nx", "xx", "persist", "ex", "px", "exat", "pxat":
			shared = append(shared, args[:words]...)
		case "byint", "byfloat", "lbound", "ubound", "saturate", "enx":
		default:
			fail(errSyntax)
		}
		given[option], args = args[words-1], args[words:]
	}
	o.setOptions = parseSetOptions(shared, "nx", "xx", "persist")
	o.float, o.saturate, o.onlyFirstExpiry = has("byfloat"), has("saturate"), has("enx")
	if o.float && has("byint") || o.onlyFirstExpiry && has("persist") {
		fail(errSyntax)
	}
	number := func(option, name string, otherwise *big.Float) *big.Float {
		if !has(option) {
			return otherwise
		}
		return o.parse(given[option], name)
	}
	by, lowest, highest := "byint", longDoubleOf(math.MinInt64), longDoubleOf(math.MaxInt64)
	if o.float {
		by, lowest, highest = "byfloat", longDoubleMin, longDoubleMax
	}
	o.by, o.lower, o.upper = number(by, "Increment", longDoubleOf(1)), number("lbound", "LBOUND", lowest), number("ubound", "UBOUND", highest)
	switch {
	case o.by.IsInf():
		fail("ERR BYFLOAT increment cannot be Infinity")
	case o.lower.Cmp(o.upper) > 0:
		fail("ERR LBOUND can't be greater than UBOUND")
	case o.onlyFirstExpiry && !o.timed:
		fail("ERR ENX flag requires an expiration")
	}
	return o
}

// parse reads a number of the increment's type. name is for the error.
func (o *incrementOptions) parse(text []byte, name string) *big.Float {
	if o.float {
		return longDoubleArg(text, "ERR "+name+" is not a valid float")
	}
	return longDoubleOf(intFrom(text, math.MinInt64, "ERR "+name+" is not an integer or out of range"))
}

// reply returns the reply with a key's value and its change. It fails if the type cannot hold them.
func (o *incrementOptions) reply(k *Keyspace, value, change *big.Float) Value {
	var items []Value
	for _, f := range []*big.Float{value, change} {
		n, accuracy := f.Int64()
		switch {
		case o.float && (f.IsInf() || f.MantExp(nil) > longDoubleExpMax):
			fail("ERR applied increment would be Infinity")
		case o.float:
			text := formatLongDouble(f)
			k.reserve(len(text))
			items = append(items, Value{Type: TypeDouble, Bytes: text})
		case accuracy != big.Exact:
			fail("ERR applied increment would overflow")
		default:
			items = append(items, Int(n))
		}
	}
	return Array(items)
}

func cmdIncrEx(k *Keyspace, args [][]byte) Value {
	options := parseIncrementOptions(args[2:])
	expiry := k.optionalExpiry(args[0], &options.setOptions, keyTimeMin)
	o, old := k.openAs(args[1], KindString), longDoubleOf(0)
	if o.kind != KindNone {
		old = options.parse(k.stringOf(o), "value")
	}
	if old.IsInf() {
		fail("ERR value cannot be Infinity")
	}
	sum := new(big.Float).Add(old, options.by)
	next := sum
	if sum.Cmp(options.lower) < 0 {
		next = options.lower
	} else if sum.Cmp(options.upper) > 0 {
		next = options.upper
	}
	if !options.allows(o.kind != KindNone) || next != sum && !options.saturate {
		unchanged := options.reply(k, old, longDoubleOf(0))
		if o.kind == KindNone && options.condition == "xx" {
			unchanged.Items[0] = Null // see correctIncrEx
		}
		return unchanged
	}
	reply := options.reply(k, next, new(big.Float).Sub(next, old))
	if options.expiry == "" || options.onlyFirstExpiry && o.expiry.At != 0 {
		expiry = o.expiry
	}
	event, timed := "incrby", expiry != o.expiry
	if options.float {
		event = "incrbyfloat"
	}
	k.putString(o, formatLongDouble(next), expiry)
	k.notifyString(event, o, timed)
	return reply
}

// correctIncrEx reports a key that XX did not find as 0, like its change.
func correctIncrEx(reply Value) Value {
	if len(reply.Items) == 2 && reply.Items[0].IsNull() {
		return Array([]Value{reply.Items[1], reply.Items[1]})
	}
	return reply
}
