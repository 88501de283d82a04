package compat

import "tercet.dev/tercet/compat/internal/commands/command"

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
