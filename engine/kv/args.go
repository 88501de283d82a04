package kv

import (
	"math"
	"strconv"
)

const (
	errSyntax     = "ERR syntax error"
	errWrongType  = "WRONGTYPE Operation against a key holding the wrong kind of value"
	errNotInteger = "ERR value is not an integer or out of range"
	errNotFloat   = "ERR value is not a valid float"
	errPositive   = "ERR value is out of range, must be positive"
	errNumKeys    = "ERR numkeys should be greater than 0"
	errOverflow   = "ERR increment or decrement would overflow"
)

// lower returns an option in lower case, or "" for an argument that is too long to be one.
func lower(arg []byte) string {
	if len(arg) > 16 {
		return ""
	}
	var b [16]byte
	for i, c := range arg {
		b[i] = c + ('a'-'A')*byte(btoi('A' <= c && c <= 'Z'))
	}
	return string(b[:len(arg)])
}

func failArity(args [][]byte) {
	fail("ERR wrong number of arguments for '" + string(args[0]) + "' command")
}

func intArg(arg []byte) int64 { return intFrom(arg, math.MinInt64, errNotInteger) }

// intFrom returns an integer of at least least, or fails with the given error.
func intFrom(arg []byte, least int64, otherwise string) int64 {
	n, ok := parseInt(arg)
	if !ok || n < least {
		fail(otherwise)
	}
	return n
}

func floatArg(arg []byte, otherwise string) float64 {
	f, ok := parseFloat(arg)
	if !ok {
		fail(otherwise)
	}
	return f
}

// signedCountArg returns an integer whose absolute value is an int64 too.
func signedCountArg(arg []byte) int64 {
	n := intArg(arg)
	if n == math.MinInt64 {
		fail("ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807")
	}
	return n
}

// atMost returns the smaller of a client's count and a size.
func atMost(n int64, size int) int { return int(min(n, int64(size))) }

// indexRange converts the inclusive indexes of LRANGE, which count from the end if negative, to 0 <= from <= to <= size.
func indexRange(start, stop int64, size int) (from, to int) {
	if start < 0 {
		start = max(start+int64(size), 0)
	}
	if stop < 0 {
		stop += int64(size)
	}
	if start > stop || start >= int64(size) {
		return 0, 0
	}
	return int(start), atMost(stop, size-1) + 1
}

// popCountArg returns the optional count of SPOP, ZPOPMIN or ZPOPMAX, which is 1 if it is not given.
func popCountArg(args [][]byte) int64 {
	if len(args) > 3 {
		fail(errSyntax)
	}
	if len(args) == 2 {
		return 1
	}
	return intFrom(args[2], 0, errPositive)
}

// either reports whether arg is the second of two options.
func either(arg []byte, first, second string) bool {
	option := lower(arg)
	if option != first && option != second {
		fail(errSyntax)
	}
	return option == second
}

func (k *Keyspace) mapArgs(args [][]byte, reply func(arg []byte) Value) Value {
	values := k.Arena.newValues(len(args))[:len(args)]
	for i, arg := range args {
		values[i] = reply(arg)
	}
	return Array(values)
}

// parseInt accepts what Valkey accepts: the canonical decimal form of a 64-bit integer, without a plus sign or leading zeros.
func parseInt(b []byte) (int64, bool) {
	var canonical [20]byte
	if len(b) > len(canonical) {
		return 0, false
	}
	n, err := strconv.ParseInt(string(b), 10, 64)
	return n, err == nil && string(strconv.AppendInt(canonical[:0], n, 10)) == string(b)
}
