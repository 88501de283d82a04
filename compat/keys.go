package compat

import (
	"math"
	"time"

	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
	"tercet.dev/tercet/internal/kv"
)

func buildDel(_ *conn, a [][]byte) (operation.Op, bool) {
	size := 0
	for _, k := range a[1:] {
		size += len(k) + 4
	}
	return operation.Op{Command: &engine.KeyDelete{Keys: argv.Strings(a[1:])}, Format: render.Count, Size: size}, true
}

func buildExists(_ *conn, a [][]byte) (operation.Op, bool) {
	return operation.KeysQuery(argv.Strings(a[1:]), func(w *resp.Buffer, keys []engine.KeyInfo) {
		n := int64(0)
		for i := range keys {
			if keys[i].Type != engine.KeyNone {
				n++
			}
		}
		w.Int(n)
	}), true
}

func buildType(_ *conn, a [][]byte) (operation.Op, bool) {
	return operation.KeysQuery(argv.Strings(a[1:2]), func(w *resp.Buffer, keys []engine.KeyInfo) {
		w.Simple(keys[0].Type.String())
	}), true
}

// buildTTL returns the builder for TTL, PTTL, EXPIRETIME or PEXPIRETIME.
func buildTTL(absolute, seconds bool) func(c *conn, a [][]byte) (operation.Op, bool) {
	return func(_ *conn, a [][]byte) (operation.Op, bool) {
		return operation.KeysQuery(argv.Strings(a[1:2]), func(w *resp.Buffer, keys []engine.KeyInfo) {
			k := &keys[0]
			n := k.TTL
			if absolute {
				n = k.ExpiresAt
			}
			switch {
			case k.Type == engine.KeyNone:
				w.Int(-2)
			case k.TTL < 0:
				w.Int(-1)
			case seconds:
				w.Int((n + 500) / 1000)
			default:
				w.Int(n)
			}
		}), true
	}
}

func errExpire(name string) string { return "ERR invalid expire time in '" + name + "' command" }

// deadline converts a client's expiry argument to an engine deadline. It reports false on overflow.
func deadline(n int64, absolute, seconds bool) (engine.Deadline, bool) {
	if seconds {
		if n > math.MaxInt64/1000 || n < math.MinInt64/1000 {
			return engine.Deadline{}, false
		}
		n *= 1000
	}
	if !absolute && n > math.MaxInt64-time.Now().UnixMilli() {
		return engine.Deadline{}, false
	}
	return engine.Deadline{Set: true, Absolute: absolute, Ms: n}, true
}

func buildExpire(name string, absolute, seconds bool) func(c *conn, a [][]byte) (operation.Op, bool) {
	return func(c *conn, a [][]byte) (operation.Op, bool) {
		var nx, xx, gt, lt bool
		for _, opt := range a[3:] {
			switch lower(opt) {
			case "nx":
				nx = true
			case "xx":
				xx = true
			case "gt":
				gt = true
			case "lt":
				lt = true
			default:
				return c.fail("ERR Unsupported option " + string(opt))
			}
		}
		switch {
		case nx && (xx || gt || lt):
			return c.fail("ERR NX and XX, GT or LT options at the same time are not compatible")
		case gt && lt:
			return c.fail("ERR GT and LT options at the same time are not compatible")
		}
		n, ok := c.integer(a[2])
		if !ok {
			return operation.Op{}, false
		}
		cmd := &engine.KeyExpire{Key: string(a[1])}
		if cmd.By, ok = deadline(n, absolute, seconds); !ok {
			return c.fail(errExpire(name))
		}
		switch {
		case nx:
			cmd.When = engine.IfAbsent
		// GT already fails for a key without an expiry, so GT with XX is the same as GT.
		case gt:
			cmd.When = engine.IfGreater
		case xx && lt:
			cmd.When = engine.IfSooner
		case xx:
			cmd.When = engine.IfPresent
		case lt:
			cmd.When = engine.IfLess
		}
		return operation.Op{Command: cmd, Format: render.CountOrZero, Size: len(a[1])}, true
	}
}

func buildPersist(_ *conn, a [][]byte) (operation.Op, bool) {
	return operation.Op{Command: &engine.KeyExpire{Key: string(a[1])}, Format: render.CountOrZero, Size: len(a[1])}, true
}

func buildRename(keep bool) func(c *conn, a [][]byte) (operation.Op, bool) {
	format := render.OK
	if keep {
		format = render.Count
	}
	return func(_ *conn, a [][]byte) (operation.Op, bool) {
		return operation.Op{Command: &engine.KeyRename{From: string(a[1]), To: string(a[2]), KeepTarget: keep}, Format: format, Size: len(a[1]) + len(a[2])}, true
	}
}

func buildCopy(c *conn, a [][]byte) (operation.Op, bool) {
	cmd := &engine.KeyCopy{From: string(a[1]), To: string(a[2])}
	for i := 3; i < len(a); i++ {
		switch {
		case is(a[i], "replace"):
			cmd.Replace = true
		case is(a[i], "db") && i+1 < len(a):
			i++
			n, ok := c.integer(a[i])
			if !ok {
				return operation.Op{}, false
			}
			if text := c.checkDB("copy", n); text != "" {
				return c.fail(text)
			}
			cmd.To = kv.Qualify(int(n), argv.PlainKey(string(a[2])))
		default:
			return c.fail(argv.ErrSyntax)
		}
	}
	if cmd.From == cmd.To {
		return c.fail("ERR source and destination objects are the same")
	}
	return operation.Op{Command: cmd, Format: render.CountOrZero, Size: len(a[1]) + len(a[2])}, true
}

func buildObject(what string) func(c *conn, a [][]byte) (operation.Op, bool) {
	return func(_ *conn, a [][]byte) (operation.Op, bool) {
		return operation.KeysQuery(argv.Strings(a[2:3]), func(w *resp.Buffer, keys []engine.KeyInfo) {
			switch {
			case keys[0].Type == engine.KeyNone:
				w.Null()
			case what == "encoding" && keys[0].Type == engine.KeyStream:
				w.String("stream")
			case what == "encoding":
				w.String("raw")
			case what == "freq":
				w.Error("ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.")
			case what == "refcount":
				w.Int(1)
			default:
				w.Int(0)
			}
		}), true
	}
}

func buildMemoryUsage(c *conn, a [][]byte) (operation.Op, bool) {
	if len(a) != 3 && (len(a) != 5 || !is(a[3], "samples")) {
		return c.fail(argv.ErrSyntax)
	}
	return operation.KeysQuery(argv.Strings(a[2:3]), func(w *resp.Buffer, keys []engine.KeyInfo) {
		if keys[0].Type == engine.KeyNone {
			w.Null()
			return
		}
		// Count memory only: a stream's entries are on disk.
		w.Int(int64(len(keys[0].Name)) + 512)
	}), true
}

func buildFlush(c *conn, a [][]byte) (operation.Op, bool) {
	if len(a) > 2 || len(a) == 2 && !is(a[1], "async") && !is(a[1], "sync") {
		return c.fail(argv.ErrSyntax)
	}
	if !c.s.opts.FlushAllowed {
		return c.fail("ERR " + lower(a[0]) + " is not allowed on this node: it was not started with --flush-allowed")
	}
	if is(a[0], "flushdb") {
		switch databases, err := c.s.cluster.HasLevel(kv.FirstLevel); {
		case err != nil:
			return c.fail(render.ErrorText(err))
		case databases:
			return c.callOperation(kv.Lookup([]byte("flushdb")), a[:1]), true
		}
	}
	return operation.Op{Command: &engine.Flush{}, Format: render.OK}, true
}
