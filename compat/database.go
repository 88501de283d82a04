package compat

import (
	"tercet.dev/tercet/compat/internal/commands/argv"
	"tercet.dev/tercet/compat/internal/commands/command"
	"tercet.dev/tercet/compat/internal/commands/operation"
	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/engine/kv"
)

// Commands implemented in engine/kv pass the selected database number to the engine in a field. For all other commands, the number is
// encoded as a prefix of each key; see kv.Qualify.

const errSelectInCluster = "ERR SELECT is not allowed in cluster mode"

func cmdSelect(c *conn, a [][]byte) {
	db, text := c.parseSelect(a)
	if text == errSelectInCluster {
		c.s.refusals.Add("select")
	}
	if text != "" {
		c.w.Error(text)
		return
	}
	c.selectDB(db)
	c.w.OK()
}

// parseSelect returns the database that SELECT names, or the error.
func (c *conn) parseSelect(a [][]byte) (db uint8, text string) {
	n, ok := resp.ParseInt(a[1])
	switch {
	case !ok:
		return 0, argv.ErrNotInteger
	case n == 0:
		return 0, ""
	case c.s.opts.Cluster:
		return 0, errSelectInCluster
	case n < 0 || n >= c.s.databases():
		return 0, argv.ErrDBRange
	}
	return uint8(n), ""
}

// databases returns the number of selectable databases. With an upstream, SELECT is forwarded to it.
func (s *Server) databases() int64 {
	if s.opts.Cluster || s.opts.Upstream != nil {
		return 1
	}
	return kv.Databases
}

func (c *conn) selectDB(db uint8) {
	c.db = db
	c.desc.set(func(d *description) { d.db = db })
}

// build parses a command into an engine operation on the selected database. If the arguments are invalid, it writes the error reply and
// returns false.
func (c *conn) build(spec *command.Spec, args [][]byte) (operation.Op, bool) {
	h := &handlers[spec.ID]
	if h.call != nil {
		return h.build(c, args)
	}
	c.keyUses = spec.Keys(c.keyUses[:0], args)
	return h.build(c, argv.Qualify(c.db, args, c.keyUses))
}

// qualify returns the engine's name for a key of the selected database.
func (c *conn) qualify(key []byte) string { return kv.Qualify(int(c.db), key) }

func (c *conn) qualifyAll(keys [][]byte) []string {
	names := make([]string, len(keys))
	for i, key := range keys {
		names[i] = c.qualify(key)
	}
	return names
}
