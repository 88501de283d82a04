package limits

import "time"

// Lua scripts.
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
)
