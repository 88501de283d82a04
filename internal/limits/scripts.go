package limits

import "time"

// Limits on running and replicating scripts.
const (
	// ScriptBytesMax bounds the source of a Lua script.
	ScriptBytesMax = 1 << 20
	// ScriptWorkMax bounds the counted work of a script. The unit is one simple Lua instruction.
	ScriptWorkMax = 300_000_000
	// ScriptMemoryBytesMax bounds the Lua values that a script holds at one time.
	ScriptMemoryBytesMax = 640 << 20
	// ScriptReplyBytesMax bounds the strings in a script's reply.
	ScriptReplyBytesMax = 320 << 20
	// ScriptValuesMax bounds the results of one unpack and the arguments of one pcall.
	ScriptValuesMax = 1 << 20
	// ScriptCallDepthMax bounds the nested function calls of a script. Tail calls do not count.
	ScriptCallDepthMax = 2000
	// ScriptPCallDepthMax bounds the nested calls of pcall and xpcall in a script.
	ScriptPCallDepthMax = 32
	// ScriptCacheBytesMax bounds the sources in each of the two parts of a node's script cache. Each script counts 1 KiB more.
	ScriptCacheBytesMax = 4 << 20
	// ScriptBatchTime is the time after which the leader stops adding scripts to a log entry.
	ScriptBatchTime = 10 * time.Millisecond
)
