package kv

import (
	"math"
	"strings"
)

const (
	errSyntax     = "ERR syntax error"
	errNotInteger = "ERR value is not an integer or out of range"
	errNotFloat   = "ERR value is not a valid float"
	errPositive   = "ERR value is out of range, must be positive"
	errOverflow   = "ERR increment or decrement would overflow"
)

// lower returns an option in lower case, or "" for an argument that is too long to be one.
func lower(arg []byte) string {
	if len(arg) > 16 {
		return ""
	}
	return strings.Map(func(r rune) rune { return r + rune('a'-'A')*rune(btoi('A' <= r && r <= 'Z')) }, string(arg))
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
