package compat

import (
	"slices"
	"strconv"

	"tercet.dev/tercet/compat/advice"
)

// refuseFlush returns the error for FLUSHALL, or FLUSHDB in a database, or "" if the node allows it.
func (s *Server) refuseFlush(name string, db int) string {
	if s.opts.FlushAllowed || name == "flushdb" && db != 0 && slices.Contains(s.opts.FlushDatabases, db) {
		return ""
	}
	text := "ERR " + name + " is not allowed on this node: it was not started with --flush-allowed"
	if name == "flushdb" {
		name = advice.FlushDB + strconv.Itoa(db)
		text += " (" + advice.Remedy(name) + ")"
	}
	s.refusals.Add(name)
	return text
}

// noteUnknown lists an unknown command for doctor, unless any stranger could have sent it or a sentinel would refuse it too.
func noteUnknown(c *conn, args [][]byte) {
	if c.authenticated && !c.sentinelOnly {
		c.s.refusals.AddUnknown(args, "")
	}
}
