package oldkeys

import (
	"math"
	"time"

	"tercet.dev/tercet/compat/internal/cluster/clusterstate"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

func buildDel(a [][]byte) (operation.Op, error) {
	size := 0
	for _, k := range a[1:] {
		size += len(k) + 4
	}
	return operation.Op{Command: &proto.KeyDelete{Keys: argv.Strings(a[1:])}, Format: render.Count, Size: size}, nil
}

func buildExists(a [][]byte) (operation.Op, error) {
	return operation.KeysQuery(argv.Strings(a[1:]), func(w *resp.Buffer, keys []proto.KeyInfo) {
		n := int64(0)
		for i := range keys {
			if keys[i].Type != proto.KeyNone {
				n++
			}
		}
		w.Int(n)
	}), nil
}

func buildType(a [][]byte) (operation.Op, error) {
	return operation.KeysQuery(argv.Strings(a[1:2]), func(w *resp.Buffer, keys []proto.KeyInfo) {
		w.Simple(keys[0].Type.String())
	}), nil
}

// buildTTL returns the builder for TTL, PTTL, EXPIRETIME or PEXPIRETIME.
func buildTTL(absolute, seconds bool) Builder {
	return func(a [][]byte) (operation.Op, error) {
		return operation.KeysQuery(argv.Strings(a[1:2]), func(w *resp.Buffer, keys []proto.KeyInfo) {
			k := &keys[0]
			n := k.TTL
			if absolute {
				n = k.ExpiresAt
			}
			switch {
			case k.Type == proto.KeyNone:
				w.Int(-2)
			case k.TTL < 0:
				w.Int(-1)
			case seconds:
				w.Int((n + 500) / 1000)
			default:
				w.Int(n)
			}
		}), nil
	}
}

func errExpire(name string) string { return "ERR invalid expire time in '" + name + "' command" }

// deadline converts a client's expiry argument to an engine deadline. It reports false on overflow.
func deadline(n int64, absolute, seconds bool) (proto.Deadline, bool) {
	if seconds {
		if n > math.MaxInt64/1000 || n < math.MinInt64/1000 {
			return proto.Deadline{}, false
		}
		n *= 1000
	}
	if !absolute && n > math.MaxInt64-time.Now().UnixMilli() {
		return proto.Deadline{}, false
	}
	return proto.Deadline{Set: true, Absolute: absolute, Ms: n}, true
}

func buildExpire(name string, absolute, seconds bool) Builder {
	return func(a [][]byte) (operation.Op, error) {
		var nx, xx, gt, lt bool
		for _, opt := range a[3:] {
			switch command.Lower(opt) {
			case "nx":
				nx = true
			case "xx":
				xx = true
			case "gt":
				gt = true
			case "lt":
				lt = true
			default:
				return fail("ERR Unsupported option " + string(opt))
			}
		}
		switch {
		case nx && (xx || gt || lt):
			return fail("ERR NX and XX, GT or LT options at the same time are not compatible")
		case gt && lt:
			return fail("ERR GT and LT options at the same time are not compatible")
		}
		n, ok := resp.ParseInt(a[2])
		if !ok {
			return fail(argv.ErrNotInteger)
		}
		cmd := &proto.KeyExpire{Key: string(a[1])}
		if cmd.By, ok = deadline(n, absolute, seconds); !ok {
			return fail(errExpire(name))
		}
		switch {
		case nx:
			cmd.When = proto.IfAbsent
		// GT already fails for a key without an expiry, so GT with XX is the same as GT.
		case gt:
			cmd.When = proto.IfGreater
		case xx && lt:
			cmd.When = proto.IfSooner
		case xx:
			cmd.When = proto.IfPresent
		case lt:
			cmd.When = proto.IfLess
		}
		return operation.Op{Command: cmd, Format: render.CountOrZero, Size: len(a[1])}, nil
	}
}

func buildPersist(a [][]byte) (operation.Op, error) {
	return operation.Op{Command: &proto.KeyExpire{Key: string(a[1])}, Format: render.CountOrZero, Size: len(a[1])}, nil
}

func buildRename(keep bool) Builder {
	format := render.OK
	if keep {
		format = render.Count
	}
	return func(a [][]byte) (operation.Op, error) {
		return operation.Op{Command: &proto.KeyRename{From: string(a[1]), To: string(a[2]), KeepTarget: keep}, Format: format, Size: len(a[1]) + len(a[2])}, nil
	}
}

func buildCopy(a [][]byte) (operation.Op, error) {
	cmd := &proto.KeyCopy{From: string(a[1]), To: string(a[2])}
	for i := 3; i < len(a); i++ {
		switch {
		case command.Is(a[i], "replace"):
			cmd.Replace = true
		case command.Is(a[i], "db") && i+1 < len(a):
			i++
			n, ok := resp.ParseInt(a[i])
			if !ok {
				return fail(argv.ErrNotInteger)
			}
			if n != 0 {
				return fail(clusterstate.LevelError("copy", kv.FirstLevel))
			}
		default:
			return fail(argv.ErrSyntax)
		}
	}
	if cmd.From == cmd.To {
		return fail("ERR source and destination objects are the same")
	}
	return operation.Op{Command: cmd, Format: render.CountOrZero, Size: len(a[1]) + len(a[2])}, nil
}

func buildObject(what string) Builder {
	return func(a [][]byte) (operation.Op, error) {
		return operation.KeysQuery(argv.Strings(a[2:3]), func(w *resp.Buffer, keys []proto.KeyInfo) {
			switch {
			case keys[0].Type == proto.KeyNone:
				w.Null()
			case what == "encoding" && keys[0].Type == proto.KeyStream:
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
		}), nil
	}
}

func buildMemoryUsage(a [][]byte) (operation.Op, error) {
	if len(a) != 3 && (len(a) != 5 || !command.Is(a[3], "samples")) {
		return fail(argv.ErrSyntax)
	}
	return operation.KeysQuery(argv.Strings(a[2:3]), func(w *resp.Buffer, keys []proto.KeyInfo) {
		if keys[0].Type == proto.KeyNone {
			w.Null()
			return
		}
		// Count memory only: a stream's entries are on disk.
		w.Int(int64(len(keys[0].Name)) + 512)
	}), nil
}

func buildFlush(a [][]byte) (operation.Op, error) {
	if len(a) > 2 || len(a) == 2 && !command.Is(a[1], "async") && !command.Is(a[1], "sync") {
		return fail(argv.ErrSyntax)
	}
	return operation.Op{Command: &proto.Flush{}, Format: render.OK}, nil
}
