package kv

import (
	"math"
	"strings"
	"time"
)

// EachKey calls visit with the index and the key flags of each key in args, which has the command's arity. It skips keys whose
// count is invalid: the command then fails without looking at any key.
func (c *Command) EachKey(args [][]byte, visit func(i int, flags string)) {
	flags, others, differ := strings.Cut(c.KeyFlags, "|")
	each := func(first, last, step int) {
		for i := first; i <= last; i += step {
			visit(i, flags)
			if differ {
				flags = others
			}
		}
	}
	if c.First != 0 {
		each(c.First, c.Last+len(args)*btoi(c.Last < 0), c.Step)
	}
	if c.NumKeys != 0 {
		step := 1 + c.NumKeysSkip
		if n, ok := parseInt(args[c.NumKeys]); ok && n > 0 && n <= int64((len(args)-1-c.NumKeys)/step) {
			each(c.NumKeys+1, c.NumKeys+int(n)*step, step)
		}
	}
	if c.Name == "sort" {
		if store, _ := sortKeys(args); store != 0 {
			each(store, store, 1)
		}
	}
}

// ReadsAnyKey reports whether the command reads keys that EachKey cannot name: SORT with a pattern in BY or GET.
func (c *Command) ReadsAnyKey(args [][]byte) bool {
	if c.Name != "sort" && c.Name != "sort_ro" {
		return false
	}
	_, patterns := sortKeys(args)
	return patterns
}

// sortKeys returns the index of SORT's destination, or 0, and whether it has a pattern for other keys.
func sortKeys(args [][]byte) (store int, patterns bool) {
	for i := 2; i+1 < len(args); i++ {
		switch lower(args[i]) {
		case "limit":
			i += 2
		case "by", "get":
			i++
			patterns = patterns || strings.Contains(string(args[i]), "*")
		case "store":
			i++
			store = i
		}
	}
	return store, patterns
}

// Wait says how a blocking command waits after Run has replied null, which means that its arguments are valid and that nothing
// has changed. The caller runs it again when one of keys holds the kind c.Awaits, and replies NullArray after the timeout.
// A timeout of 0 is forever. In a transaction or a script, the null reply is final.
func (c *Command) Wait(args [][]byte) (keys [][]byte, timeout time.Duration) {
	c.EachKey(args, func(i int, flags string) {
		if strings.Contains(flags, "delete") {
			keys = append(keys, args[i])
		}
	})
	at := len(args) - 1
	if c.NumKeys != 0 {
		at = c.NumKeys - 1
	}
	seconds, _ := parseFloat(args[at])
	const century = 100 * 365 * 24 * 3600
	return keys, time.Duration(math.Ceil(min(max(seconds, 0), century)*1000)) * time.Millisecond
}
