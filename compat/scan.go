package compat

import (
	"bytes"
	"strings"

	"tercet.dev/tercet/compat/internal/cluster/hashslot"
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto/query"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/errs"
)

// slotKeys counts the keys of a slot that the client's user may read, and returns up to limit. They are those of one
// instant, unless the names of all keys exceed a reply.
func (c *conn) slotKeys(slot int, limit int64) (keys []string, count int64, err error) {
	collect := func(key string) {
		if hashslot.Of([]byte(key)) != slot || !c.user.MayRead(key) {
			return
		}
		count++
		if count <= limit {
			keys = append(keys, strings.Clone(key))
		}
	}
	switch a, err := c.read(*callQuery(0, [][]byte{[]byte("keys"), []byte("*")})); errs.CodeOf(err) {
	case errs.OK:
		r := codec.Reader{Rest: a.Stream.Value}
		if head, n := kv.ReadHead(&r); head.Type == kv.TypeArray {
			for range n {
				name, _ := kv.ReadHead(&r)
				collect(argv.View(name.Bytes))
			}
			return keys, count, r.Err()
		}
	case errs.ReplyTooLarge, errs.MemoryLimit:
	default:
		return nil, 0, err
	}
	err = c.scanKeys(collect)
	return keys, count, err
}

// scanPageKeys is how many keys one query of scanKeys examines.
const scanPageKeys = 10000

// scanKeys visits the keys of database 0, page by page.
func (c *conn) scanKeys(visit func(key string)) error {
	for cursor := uint64(0); ; {
		page, err := query.With(c.read, query.Scan{Count: scanPageKeys, Cursor: cursor})
		if err != nil {
			return err
		}
		for _, key := range page.Keys {
			visit(key.Name)
		}
		cursor = page.Next
		if cursor == 0 {
			return nil
		}
	}
}

// randomKeyTries is how many keys RANDOMKEY tries to find one that the user may read.
const randomKeyTries = 16

func cmdRandomKey(c *conn, a [][]byte) {
	spec, null := command.Lookup("randomkey"), resp.Buffer{V3: c.w.V3}
	null.Null()
	for tries := 1; ; tries++ {
		op, _ := c.build(spec, a)
		c.bind(&op, spec, a)
		answer, err := c.read(*op.Query)
		c.formatAnswer(&answer, err, &op)
		if tries == randomKeyTries || c.user.AllKeys() || !bytes.HasSuffix(c.w.B, null.B) {
			return
		}
		c.w.B = c.w.B[:0]
	}
}
