package kv

import (
	"math"
	"slices"
)

// setOptions are the options of SET, GETEX, MSETEX, HGETEX and HSETEX.
type setOptions struct {
	// condition is nx, xx, ifeq or ifne, fieldCondition fnx or fxx, and expiry ex, px, exat, pxat, keepttl or persist.
	condition, fieldCondition, expiry string
	// equal is the argument of ifeq or ifne, and time that of expiry if timed.
	equal, time []byte
	timed, get  bool
}

// parseSetOptions accepts ex, px, exat, pxat and the given others.
func parseSetOptions(args [][]byte, others ...string) (o setOptions) {
	choose := func(choice *string, option string) {
		if *choice != "" && *choice != option {
			fail(errSyntax)
		}
		*choice = option
	}
	for i := 0; i < len(args); i++ {
		switch option, more := lower(args[i]), i+1 < len(args); {
		case (option == "ex" || option == "px" || option == "exat" || option == "pxat") && more:
			choose(&o.expiry, option)
			i++
			o.time, o.timed = args[i], true
		case !slices.Contains(others, option):
			fail(errSyntax)
		case option == "nx", option == "xx":
			choose(&o.condition, option)
		case option == "fnx", option == "fxx":
			choose(&o.fieldCondition, option)
		case (option == "ifeq" || option == "ifne") && more && o.condition == "":
			i++
			o.condition, o.equal = option, args[i]
		case option == "get":
			o.get = true
		case option == "keepttl", option == "persist":
			choose(&o.expiry, option)
		default:
			fail(errSyntax)
		}
	}
	return o
}

// allows reports whether nx or xx, if given, holds for a key.
func (o *setOptions) allows(exists bool) bool {
	return (o.condition != "nx" || !exists) && (o.condition != "xx" || exists)
}

// timeOption returns the unit of the option ex, px, exat or pxat in milliseconds, and whether it is a Unix time.
func timeOption(option string) (unit int64, absolute bool) {
	unit = 1
	if option[0] == 'e' {
		unit = 1000
	}
	return unit, len(option) == len("exat")
}

// The lowest time that the options ex, px, exat and pxat accept for a key, and for a field of a hash.
const keyTimeMin, fieldTimeMin = 1, 0

// expiryArg parses an expiry time of at least least, in units of that many milliseconds. It is a Unix time if absolute is set.
func (k *Keyspace) expiryArg(command, arg []byte, least, unit int64, absolute bool) Expiry {
	n, base := intArg(arg), k.Wall*int64(btoi(!absolute))
	if n < least || n > (math.MaxInt64-base)/unit {
		fail("ERR invalid expire time in '" + string(command) + "' command")
	}
	return k.expiryAt(base + n*unit)
}

// optionalExpiry returns the expiry that the options set, if any. least is keyTimeMin or fieldTimeMin.
func (k *Keyspace) optionalExpiry(command []byte, o *setOptions, least int64) Expiry {
	if !o.timed {
		return Expiry{}
	}
	unit, absolute := timeOption(o.expiry)
	return k.expiryArg(command, o.time, least, unit, absolute)
}
