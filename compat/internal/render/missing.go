package render

import (
	"strings"

	"tercet.dev/tercet/compat/command"
	"tercet.dev/tercet/compat/internal/argv"
)

// Alternative returns what to append to the error for a command, subcommand or configuration parameter
// of a feature that Tercet lacks, or "". name is in lower case.
func Alternative(name string) string {
	switch name {
	case "geoadd", "geodist", "geohash", "geopos", "geosearch", "geosearchstore",
		"georadius", "georadius_ro", "georadiusbymember", "georadiusbymember_ro":
		return "(Tercet has no geospatial commands: keep these keys on a Valkey server, behind --upstream)"
	case "dump", "restore", "restore-asking", "migrate":
		return "(Tercet has no DUMP format: use COPY within a cluster, and tercet valkey copy between servers)"
	case "function|dump", "function|restore":
		return "(Tercet has no DUMP format: use FUNCTION LIST WITHCODE and FUNCTION LOAD, or tercet valkey copy)"
	case "sync", "psync", "replconf", "replicaof", "slaveof":
		return "(Tercet has no Valkey replication: use tercet valkey copy to move data, and tercet backup to save it)"
	case "save", "bgsave", "bgrewriteaof":
		return "(Tercet has no RDB or AOF files: acknowledged writes are durable, and tercet backup makes backups)"
	case "notify-keyspace-events":
		return "(Tercet has no keyspace notifications: use CLIENT TRACKING with BCAST for changes, and XADD with DELAY for timers)"
	}
	return ""
}

// UnknownSubcommand returns the error for a subcommand that a known command lacks.
func UnknownSubcommand(parent string, name []byte) string {
	sub := argv.Clip(name, 128)
	return strings.TrimSpace("ERR unknown subcommand '" + sub + "'. Try " + strings.ToUpper(parent) + " HELP. " + Alternative(parent+"|"+command.Lower(sub)))
}
