package oldkeys

import (
	"math/rand/v2"
	"slices"
	"strconv"

	"tercet.dev/tercet/compat/internal/access/acl"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/internal/commands/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/proto"
)

// scanCountMax limits the keys that one query examines.
const scanCountMax = 10000

// keyTypes are the replies of TYPE for a key that exists.
var keyTypes = []string{"string", "list", "set", "zset", "hash", "stream"}

func buildScan(user *acl.User, a [][]byte) (operation.Op, error) {
	cursor, err := strconv.ParseUint(string(a[1]), 10, 64)
	if err != nil {
		return fail("ERR invalid cursor")
	}
	sq := &proto.StreamQuery{Cursor: cursor, Count: 10}
	none, pattern := false, "*"
	for i := 2; i < len(a); i += 2 {
		if i+1 == len(a) {
			return fail(argv.ErrSyntax)
		}
		switch v := a[i+1]; {
		case command.Is(a[i], "count"):
			n, ok := resp.ParseInt(v)
			if !ok {
				return fail(argv.ErrNotInteger)
			}
			if n < 1 {
				return fail(argv.ErrSyntax)
			}
			sq.Count = uint64(min(n, scanCountMax))
		case command.Is(a[i], "match"):
			sq.Match, pattern = string(v), string(v)
		case command.Is(a[i], "type"):
			sq.Type = command.Lower(v)
			none = !slices.Contains(keyTypes, sq.Type)
		default:
			return fail(argv.ErrSyntax)
		}
	}
	if sq.Match == "*" {
		sq.Match = ""
	}
	if none {
		// No key matches an unknown type, but the cursor must still advance.
		sq.Type = ""
	}
	return operation.Op{Query: &proto.Query{Kind: proto.QueryScan, Stream: sq}, Block: operation.NoBlock,
		Format: func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
			if !render.Failed(w, r) {
				w.Array(2)
				w.Uint(a.Stream.Next)
				if none {
					w.Array(0)
				} else {
					render.Strings(w, visibleKeys(a.Stream.Keys, user, pattern))
				}
			}
		}}, nil
}

// visibleKeys returns the names of the keys that match a glob pattern and that the user may read.
func visibleKeys(keys []proto.KeyInfo, user *acl.User, pattern string) (names []string) {
	for i := range keys {
		if name := keys[i].Name; (pattern == "*" || acl.Match(pattern, name)) && user.MayRead(name) {
			names = append(names, name)
		}
	}
	return names
}

// scanBytesMax bounds the result of ScanAll.
const scanBytesMax = 32 << 20

// ScanAll lists the keys of database 0 that keep selects, page by page. Next is nonzero if they are too many.
func ScanAll(keep func(key string) bool, ask func(proto.Query) (proto.Answer, error)) (proto.Answer, error) {
	all := &proto.StreamAnswer{}
	for size := 0; size <= scanBytesMax; {
		page, err := ask(proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Count: scanCountMax, Cursor: all.Next}})
		if err != nil {
			return page, err
		}
		for _, key := range page.Stream.Keys {
			if keep(key.Name) {
				all.Keys, size = append(all.Keys, key), size+len(key.Name)+16
			}
		}
		if all.Next = page.Stream.Next; all.Next == 0 {
			break
		}
	}
	return proto.Answer{Stream: all}, nil
}

// buildKeys builds KEYS. In a transaction it is a single SCAN query, and fails if that does not cover all keys.
func buildKeys(user *acl.User, a [][]byte) (operation.Op, error) {
	pattern := string(a[1])
	return operation.Op{Query: &proto.Query{Kind: proto.QueryScan, Stream: &proto.StreamQuery{Count: scanCountMax}}, Block: operation.NoBlock,
		Keeps: func(key string) bool { return acl.Match(pattern, key) && user.MayRead(key) },
		Format: func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
			switch {
			case render.Failed(w, r):
			case a.Stream.Next != 0:
				w.Error("ERR too many keys: use SCAN")
			default:
				render.Strings(w, visibleKeys(a.Stream.Keys, user, pattern))
			}
		}}, nil
}

func buildDBSize(_ [][]byte) (operation.Op, error) {
	return operation.Op{Query: &proto.Query{Kind: proto.QueryDBSize}, Block: operation.NoBlock, Format: func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		if !render.Failed(w, r) {
			w.Int(int64(a.Stream.Count))
		}
	}}, nil
}

// buildRandomKey builds a RANDOMKEY that picks one key and replies null if the user may not read it.
func buildRandomKey(user *acl.User, _ [][]byte) (operation.Op, error) {
	q := &proto.Query{Kind: proto.QueryRandomKey, Stream: &proto.StreamQuery{Cursor: rand.Uint64()}}
	return operation.Op{Query: q, Block: operation.NoBlock, Format: func(w *resp.Buffer, r *proto.Result, a *proto.Answer) {
		switch {
		case render.Failed(w, r):
		case len(a.Stream.Keys) == 0 || !user.MayRead(a.Stream.Keys[0].Name):
			w.Null()
		default:
			w.String(a.Stream.Keys[0].Name)
		}
	}}, nil
}
