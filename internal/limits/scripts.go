package limits

import "time"

// Limits on running and replicating scripts.
const (
	// ScriptBytesMax bounds the source of a Lua script.
	ScriptBytesMax = 1 << 20
	// ScriptInstructionsMax bounds the instructions of one run of a script. Each step of a pattern match or a sort counts as one.
	ScriptInstructionsMax = 100_000_000
	// ScriptMemoryBytesMax bounds the memory that one run of a script allocates in total, garbage included.
	ScriptMemoryBytesMax = 256 << 20
	// ScriptTimeMax bounds one run of a script, including its commands.
	ScriptTimeMax = 2 * time.Second
	// ScriptCallDepthMax bounds the nested function calls of a script. Tail calls do not count.
	ScriptCallDepthMax = 2000
	// ScriptPCallDepthMax bounds the nested calls of pcall and xpcall in a script.
	ScriptPCallDepthMax = 32
	// ScriptEffectsBytesMax bounds what a script, or a transaction with one, adds to the log: its write commands, the names of the
	// keys it has read, the messages it publishes, and its reply.
	ScriptEffectsBytesMax = EntryBytesMax - 64<<10
	// ScriptRowBytesMax bounds the stored rows that a script changes.
	ScriptRowBytesMax = 64 << 20
	// ScriptCacheBytesMax bounds the sources in each of the two parts of a node's script cache. Each script counts 1 KiB more.
	ScriptCacheBytesMax = 4 << 20
	// ScriptBatchTime is the time after which the leader stops adding scripts to a log entry.
	ScriptBatchTime = 10 * time.Millisecond
)
