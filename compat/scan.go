package compat

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"strconv"

	"tercet.dev/tercet/compat/acl"
	"tercet.dev/tercet/compat/internal/argv"
	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/operation"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
)

// scanCountMax limits the keys that one SCAN call examines, and keysMax the keys that KEYS returns.
const (
	scanCountMax = 10000
	keysMax      = 1000000
)

// keyTypes are the replies of TYPE for a key that exists.
var keyTypes = []string{"string", "list", "set", "zset", "hash", "stream"}

func buildScan(c *conn, a [][]byte) (operation.Op, bool) {
	cursor, err := strconv.ParseUint(string(a[1]), 10, 64)
	if err != nil {
		return c.fail("ERR invalid cursor")
	}
	sq := &engine.StreamQuery{Cursor: cursor, Count: 10}
	none := false
	for i := 2; i < len(a); i += 2 {
		if i+1 == len(a) {
			return c.fail(argv.ErrSyntax)
		}
		switch v := a[i+1]; {
		case is(a[i], "count"):
			n, ok := c.integer(v)
			if !ok {
				return operation.Op{}, false
			}
			if n < 1 {
				return c.fail(argv.ErrSyntax)
			}
			sq.Count = uint64(min(n, scanCountMax))
		case is(a[i], "match"):
			sq.Match = string(v)
		case is(a[i], "type"):
			sq.Type = lower(v)
			none = !slices.Contains(keyTypes, sq.Type)
		default:
			return c.fail(argv.ErrSyntax)
		}
	}
	if sq.Match == "*" {
		sq.Match = ""
	}
	if none {
		// No key matches an unknown type, but the cursor must still advance.
		sq.Type = ""
	}
	user := c.user
	return operation.Op{Query: &engine.Query{Kind: engine.QueryScan, DB: c.db, Stream: sq}, Block: operation.NoBlock,
		Format: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			if !render.Failed(w, r) {
				w.Array(2)
				w.Uint(a.Stream.Next)
				if none {
					w.Array(0)
				} else {
					render.Strings(w, visibleKeys(a.Stream.Keys, user, "*"))
				}
			}
		}}, true
}

// visibleKeys returns the names of the keys that match a glob pattern and that the user may read.
func visibleKeys(keys []engine.KeyInfo, user *acl.User, pattern string) (names []string) {
	for i := range keys {
		if name := keys[i].Name; (pattern == "*" || acl.Match(pattern, name)) && user.MayRead(name) {
			names = append(names, name)
		}
	}
	return names
}

// eachKey calls visit for each key of the selected database that matches a glob pattern and that the client's user may read, until visit
// returns false. It runs a series of SCAN queries, so that it does not block other commands.
func (c *conn) eachKey(pattern string, visit func(name string) bool) error {
	q := engine.Query{Kind: engine.QueryScan, DB: c.db, Stream: &engine.StreamQuery{Count: scanCountMax}}
	for {
		a, err := c.read(&q)
		if err != nil {
			return err
		}
		for _, name := range visibleKeys(a.Stream.Keys, c.user, pattern) {
			if !visit(name) {
				return nil
			}
		}
		if q.Stream.Cursor = a.Stream.Next; a.Stream.Next == 0 {
			return nil
		}
	}
}

func cmdKeys(c *conn, a [][]byte) {
	var keys []string
	var noMemory error
	bytes, reserved, fits := 0, memory.LargeBytes, true
	err := c.eachKey(string(a[1]), func(name string) bool {
		keys, bytes = append(keys, name), bytes+len(name)+16
		fits = len(keys) <= keysMax && bytes <= c.s.limits.OutputBytes/2
		if fits && bytes > reserved { // the names are held twice while the reply is written
			reserved, noMemory = reserved+memory.LargeBytes, c.memory.Reserve(c.replies.Held(), 2*memory.LargeBytes)
		}
		return fits && noMemory == nil
	})
	switch err = cmp.Or(err, noMemory); {
	case err != nil:
		c.w.Error(render.ErrorText(err))
	case !fits:
		c.w.Error("ERR too many keys: use SCAN")
	default:
		render.Strings(&c.w, keys)
	}
}

// buildKeys builds KEYS inside a transaction, as a single SCAN query. It fails if that does not cover all keys.
func buildKeys(c *conn, a [][]byte) (operation.Op, bool) {
	pattern, user := string(a[1]), c.user
	return operation.Op{Query: &engine.Query{Kind: engine.QueryScan, DB: c.db, Stream: &engine.StreamQuery{Count: scanCountMax}}, Block: operation.NoBlock,
		Format: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
			switch {
			case render.Failed(w, r):
			case a.Stream.Next != 0:
				w.Error("ERR too many keys for KEYS in a transaction: use SCAN")
			default:
				render.Strings(w, visibleKeys(a.Stream.Keys, user, pattern))
			}
		}}, true
}

func buildDBSize(c *conn, _ [][]byte) (operation.Op, bool) {
	return operation.Op{Query: &engine.Query{Kind: engine.QueryDBSize, DB: c.db}, Block: operation.NoBlock, Format: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
		if !render.Failed(w, r) {
			w.Int(int64(a.Stream.Count))
		}
	}}, true
}

// randomKeyTries is how many keys RANDOMKEY tries to find one that the user may read.
const randomKeyTries = 16

func cmdRandomKey(c *conn, a [][]byte) {
	for tries := 1; ; tries++ {
		op, _ := buildRandomKey(c, a)
		answer, err := c.read(op.Query)
		if err != nil || tries == randomKeyTries || len(answer.Stream.Keys) == 0 || c.user.MayRead(answer.Stream.Keys[0].Name) {
			c.formatAnswer(&answer, err, &op)
			return
		}
	}
}

// buildRandomKey builds a RANDOMKEY that picks one key and replies null if the user may not read it. Transactions use it directly, without
// retries.
func buildRandomKey(c *conn, _ [][]byte) (operation.Op, bool) {
	user := c.user
	q := &engine.Query{Kind: engine.QueryRandomKey, DB: c.db, Stream: &engine.StreamQuery{Cursor: rand.Uint64()}}
	return operation.Op{Query: q, Block: operation.NoBlock, Format: func(w *resp.Buffer, r *engine.Result, a *engine.Answer) {
		switch {
		case render.Failed(w, r):
		case len(a.Stream.Keys) == 0 || !user.MayRead(a.Stream.Keys[0].Name):
			w.Null()
		default:
			w.String(a.Stream.Keys[0].Name)
		}
	}}, true
}
