package limits

import "time"

// Limits on running and replicating scripts.
const (
	// ScriptEffectsBytesMax bounds what a script, or a transaction with one, adds to the log: its write commands, the names of the
	// keys it has read, the messages it publishes, and its reply.
	ScriptEffectsBytesMax = EntryBytesMax - 64<<10
	// ScriptRowBytesMax bounds the stored rows that a script changes.
	ScriptRowBytesMax = 64 << 20
	// ScriptCacheBytesMax bounds the sources in each of the two parts of a node's script cache. Each script counts 1 KiB more.
	ScriptCacheBytesMax = 4 << 20
	// ScriptBatchTime is after how long the leader stops adding scripts to a log entry.
	ScriptBatchTime = 10 * time.Millisecond
)
