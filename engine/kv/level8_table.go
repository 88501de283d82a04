package kv

import "tercet.dev/tercet/engine/feature"

// levelEightCommands are the string commands of Valkey 9.2. As in Redis, DELEX also runs without a condition.
var levelEightCommands = []Command{
	{Name: "delex", Run: cmdDelEx, Level: feature.Level8, Arity: -2, First: 1, Last: 1, Step: 1,
		Flags: "write fast", KeyFlags: "RM delete", Categories: "write string fast",
		Since: "9.2.0", Group: "string", Summary: "Deletes a string depending on its value.", Syntax: "key [IFEQ ifeq-value|IFNE ifne-value]"},
	{Name: "increx", Run: cmdIncrEx, Correct: correctIncrEx, Level: feature.Level8, Arity: -2, First: 1, Last: 1, Step: 1,
		Flags: "write denyoom fast", KeyFlags: "RW access update", Categories: "write string fast",
		Since: "9.2.0", Group: "string", Summary: "Adds to the number in a string, within bounds, and sets its expiry.",
		Syntax: "key [NX|XX] [BYINT integer|BYFLOAT float] [LBOUND lower] [UBOUND upper] [SATURATE] " +
			"[EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST] [ENX]"},
}
