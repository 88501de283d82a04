package compat

import "tercet.dev/tercet/compat/internal/commands/command"

// cellBackend is an optional interface of a Backend whose cluster can be one of several cells.
type cellBackend interface {
	// RefuseValkey returns nil if the keyspace is in this cell. Otherwise the error's text is the reply to each command that uses data. It
	// is called for every command, so it must be cheap.
	RefuseValkey() error
}

// usesData reports whether a command works on keys, scripts or channels, as opposed to the connection or the node.
func usesData(spec *command.Spec) bool {
	switch spec.Group {
	case "connection", "cluster", "sentinel":
		return false
	case "server":
		return spec.Name == "dbsize" || spec.Name == "flushall" || spec.Name == "flushdb" || spec.Name == "memory|usage"
	case "transactions":
		return spec.Name == "watch"
	}
	return true
}
