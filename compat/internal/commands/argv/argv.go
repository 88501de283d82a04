// Package argv reads the arguments of a command.
package argv

import (
	"bytes"
	"slices"
	"unsafe"

	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
)

// Valkey's error texts for invalid arguments.
const (
	ErrSyntax     = "ERR syntax error"
	ErrNotInteger = "ERR value is not an integer or out of range"
	ErrDBRange    = "ERR DB index is out of range"
)

// View returns b as a string without copying. It is valid only as long as b, so use it only for values that are encoded at once.
func View(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

// Clip returns at most n bytes of b, stopping at a NUL byte.
func Clip(b []byte, n int) string {
	b, _, _ = bytes.Cut(b, []byte{0})
	return string(b[:min(n, len(b))])
}

// Strings copies arguments into strings.
func Strings(list [][]byte) []string {
	out := make([]string, len(list))
	for i, b := range list {
		out[i] = string(b)
	}
	return out
}

// Keys returns the arguments that are keys.
func Keys(spec *command.Spec, args [][]byte) (keys [][]byte) {
	for _, u := range spec.Keys(nil, args) {
		keys = append(keys, args[u.Index])
	}
	return keys
}

// Timeout parses a timeout in milliseconds. It returns the error text, if any.
func Timeout(b []byte) (ms int64, text string) {
	ms, ok := resp.ParseInt(b)
	switch {
	case !ok:
		return 0, "ERR timeout is not an integer or out of range"
	case ms < 0:
		return 0, "ERR timeout is negative"
	}
	return ms, ""
}

// PlainKey strips the database prefix from a qualified name.
func PlainKey(name string) string {
	_, key := kv.Split(name)
	return key
}

// Qualify returns args with the engine's names for the keys of a database. It does not change args.
func Qualify(db uint8, args [][]byte, keys []command.KeyUse) [][]byte {
	cloned := false
	for _, u := range keys {
		if key := args[u.Index]; db != 0 || kv.Qualified(key) {
			if !cloned {
				args, cloned = slices.Clone(args), true
			}
			args[u.Index] = []byte(kv.Qualify(int(db), key))
		}
	}
	return args
}

// queuedOverhead is the size charged for a queued command, and for each argument, in addition to its bytes.
const queuedOverhead = 48

// QueuedSize is the memory that a command takes in the queue of MULTI.
func QueuedSize(args [][]byte) int {
	size := queuedOverhead
	for _, a := range args {
		size += len(a) + queuedOverhead
	}
	return size
}
