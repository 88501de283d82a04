package compat

import (
	"bytes"
	"cmp"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/memory"
	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine"
)

// scanCountMax limits the keys that one page of KEYS examines, and keysMax the keys that KEYS returns.
const (
	scanCountMax = 10000
	keysMax      = 1000000
)

// eachKey calls visit for each key of the selected database that matches a glob pattern and that the client's user may read, until visit
// returns false. It runs a series of SCAN queries, so that it does not block other commands.
func (c *conn) eachKey(pattern string, visit func(name string) bool) error {
	q := engine.Query{Kind: engine.QueryScan, DB: c.db, Stream: &engine.StreamQuery{Count: scanCountMax, Match: pattern}}
	for {
		a, err := c.read(&q)
		if err != nil {
			return err
		}
		for i := range a.Stream.Keys {
			name := a.Stream.Keys[i].Name
			if (pattern != "" || name == "") && c.user.MayRead(name) && !visit(name) { // an empty Match is no filter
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
	size, reserved, fits := 0, memory.LargeBytes, true
	err := c.eachKey(string(a[1]), func(name string) bool {
		keys, size = append(keys, name), size+len(name)+16
		fits = len(keys) <= keysMax && size <= c.s.limits.OutputBytes/2
		if fits && size > reserved { // the names are held twice while the reply is written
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

// randomKeyTries is how many keys RANDOMKEY tries to find one that the user may read.
const randomKeyTries = 16

func cmdRandomKey(c *conn, a [][]byte) {
	spec, null := command.Lookup("randomkey"), resp.Buffer{V3: c.w.V3}
	null.Null()
	for tries := 1; ; tries++ {
		op, _ := c.build(spec, a)
		c.bind(&op, spec, a)
		answer, err := c.read(op.Query)
		if c.formatAnswer(&answer, err, &op); tries == randomKeyTries || c.user.AllKeys() || !bytes.HasSuffix(c.w.B, null.B) {
			return
		}
		c.w.B = c.w.B[:0]
	}
}
