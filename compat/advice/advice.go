// Package advice has what the Valkey port tells doctor and the console about its clients: the names of the metrics, and the remedies.
package advice

import "strings"

// RefusedMetric has the label command, and counts its calls. It exists only while there is something to report.
const RefusedMetric = "tercet_compat_recent_refusals"

// A refused command is named in lower case, as "name" or "name|subcommand". These qualify it.
const (
	// FlushDB is followed by the number of the database.
	FlushDB = "flushdb in database "
	// ConfigSet is followed by a parameter that CONFIG GET lists.
	ConfigSet = "config|set "
	// InScript follows the name.
	InScript = " in a script"
)

// Title returns the name of a refused command as users write it.
func Title(command string) string {
	name, detail, _ := strings.Cut(command, " ")
	return strings.TrimSpace(strings.ToUpper(strings.ReplaceAll(name, "|", " ")) + " " + detail)
}

// Remedy returns what an operator can do about a refused command.
func Remedy(command string) string {
	name, inScript := strings.CutSuffix(command, InScript)
	if text := Missing(name); text != "" {
		return text
	}
	switch db, flushes := strings.CutPrefix(name, FlushDB); {
	case inScript:
		return "change the script: scripts in Tercet cannot call it"
	case name == "flushall":
		return "it would delete the topics too: use FLUSHDB with --flush-databases, or else start every node with --flush-allowed"
	case flushes && db == "0":
		return "database 0 holds the topics: give the application another database, and add that to --flush-databases on every node"
	case flushes:
		return "if the application may delete all its keys, add " + db + " to --flush-databases on every node"
	case name == "select":
		return "cluster mode has only database 0: use that, or --valkey-mode standalone"
	case strings.HasPrefix(name, "config|"):
		return "turn off the application's configuration step: nodes take their settings from flags"
	case strings.Contains(name, "|"):
		return "turn off the feature that sends it"
	}
	return "turn off the feature that sends it, or pass it to a Valkey server with --upstream"
}

// Missing returns the alternative to a command or subcommand of a feature that Tercet lacks, or "".
func Missing(name string) string {
	switch name {
	case "geoadd", "geodist", "geohash", "geopos", "geosearch", "geosearchstore",
		"georadius", "georadius_ro", "georadiusbymember", "georadiusbymember_ro":
		return "Tercet has no geospatial commands: keep these keys on a Valkey server, behind --upstream"
	case "dump", "restore", "restore-asking", "migrate":
		return "Tercet has no DUMP format: use COPY within a cluster, and tercet valkey copy between servers"
	case "function|dump", "function|restore":
		return "Tercet has no DUMP format: use FUNCTION LIST WITHCODE and FUNCTION LOAD, or tercet valkey copy"
	case "sync", "psync", "replconf", "replicaof", "slaveof":
		return "Tercet has no Valkey replication: use tercet valkey copy to move data, and tercet backup to save it"
	case "save", "bgsave", "bgrewriteaof":
		return "Tercet has no RDB or AOF files: acknowledged writes are durable, and tercet backup makes backups"
	}
	return ""
}
