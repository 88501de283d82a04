package kv

import "tercet.dev/tercet/engine/feature"

// levelFourCommands are the data commands of feature level 4. The key flags of HGETEX have update, which Valkey's lack, so that a
// user who may only read a key cannot delete its fields.
var levelFourCommands = []Command{
	{Name: "delifeq", Run: cmdDelIfEq, Level: feature.Level4, Arity: 3, First: 1, Last: 1, Step: 1, Flags: "write fast", KeyFlags: "RM delete", Categories: "write string fast",
		Since: "9.0.0", Group: "string", Summary: "Deletes a string if it has the given value.", Syntax: "key value"},
	{Name: "msetex", Run: cmdMSetEx, Level: feature.Level4, Overwrites: true, Arity: -4, NumKeys: 1, NumKeysSkip: 1, Flags: "write denyoom movablekeys", KeyFlags: "OW update", Categories: "write string slow", Tips: "request_policy:multi_shard response_policy:all_succeeded",
		Since: "9.1.0", Group: "string", Summary: "Sets several strings and their expiry.", Syntax: "numkeys key value [key value ...] [NX|XX] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]"},

	{Name: "bitcount", Run: cmdBitCount, Level: feature.Level4, Arity: -2, First: 1, Last: 1, Step: 1, Flags: "readonly", KeyFlags: "RO access", Categories: "read bitmap slow",
		Since: "2.6.0", Group: "bitmap", Summary: "Counts the bits of a string that are 1.", Syntax: "key [start [end [BYTE|BIT]]]"},
	{Name: "bitfield", Run: cmdBitfield(true), Level: feature.Level4, Arity: -2, First: 1, Last: 1, Step: 1, Flags: "write denyoom", KeyFlags: "RW access update variable_flags", Categories: "write bitmap slow",
		Since: "3.2.0", Group: "bitmap", Summary: "Reads, sets and increments integers at bit offsets of a string.", Syntax: "key [GET encoding offset|OVERFLOW WRAP|SAT|FAIL|SET encoding offset value|INCRBY encoding offset increment ...]"},
	{Name: "bitfield_ro", Run: cmdBitfield(false), Level: feature.Level4, Arity: -2, First: 1, Last: 1, Step: 1, Flags: "readonly fast", KeyFlags: "RO access", Categories: "read bitmap fast",
		Since: "6.0.0", Group: "bitmap", Summary: "Reads integers at bit offsets of a string.", Syntax: "key [GET encoding offset ...]"},
	{Name: "bitop", Run: cmdBitOp, Level: feature.Level4, Overwrites: true, Arity: -4, First: 2, Last: -1, Step: 1, Flags: "write denyoom", KeyFlags: "OW update|RO access", Categories: "write bitmap slow",
		Since: "2.6.0", Group: "bitmap", Summary: "Stores the result of a bitwise operation on strings.", Syntax: "AND|OR|XOR|NOT destkey key [key ...]"},
	{Name: "bitpos", Run: cmdBitPos, Level: feature.Level4, Arity: -3, First: 1, Last: 1, Step: 1, Flags: "readonly", KeyFlags: "RO access", Categories: "read bitmap slow",
		Since: "2.8.7", Group: "bitmap", Summary: "Finds the first bit of a string that is 1, or 0.", Syntax: "key bit [start [end [BYTE|BIT]]]"},
	{Name: "getbit", Run: cmdGetBit, Level: feature.Level4, Arity: 3, First: 1, Last: 1, Step: 1, Flags: "readonly fast", KeyFlags: "RO access", Categories: "read bitmap fast",
		Since: "2.2.0", Group: "bitmap", Summary: "Returns a bit of a string.", Syntax: "key offset"},
	{Name: "setbit", Run: cmdSetBit, Level: feature.Level4, Arity: 4, First: 1, Last: 1, Step: 1, Flags: "write denyoom", KeyFlags: "RW access update", Categories: "write bitmap slow",
		Since: "2.2.0", Group: "bitmap", Summary: "Sets a bit of a string and returns its previous value.", Syntax: "key offset value"},

	{Name: "pfadd", Run: cmdPFAdd, Level: feature.Level4, Arity: -2, First: 1, Last: 1, Step: 1, Flags: "write denyoom fast", KeyFlags: "RW insert", Categories: "write hyperloglog fast",
		Since: "2.8.9", Group: "hyperloglog", Summary: "Adds elements to a HyperLogLog.", Syntax: "key [element ...]"},
	{Name: "pfcount", Run: cmdPFCount, Level: feature.Level4, Arity: -2, First: 1, Last: -1, Step: 1, Flags: "readonly", KeyFlags: "RW access", Categories: "read hyperloglog slow",
		Since: "2.8.9", Group: "hyperloglog", Summary: "Estimates the number of different elements in HyperLogLogs.", Syntax: "key [key ...]"},
	{Name: "pfmerge", Run: cmdPFMerge, Level: feature.Level4, Arity: -2, First: 1, Last: -1, Step: 1, Flags: "write denyoom", KeyFlags: "RW access insert|RO access", Categories: "write hyperloglog slow",
		Since: "2.8.9", Group: "hyperloglog", Summary: "Adds the elements of HyperLogLogs to another.", Syntax: "destkey [sourcekey ...]"},

	{Name: "hexpire", Run: cmdHExpire(1000, false), Level: feature.Level4, Arity: -6, First: 1, Last: 1, Step: 1, Flags: "write fast", KeyFlags: "RW update", Categories: "write hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Makes fields of a hash expire after a number of seconds.", Syntax: "key seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]"},
	{Name: "hexpireat", Run: cmdHExpire(1000, true), Level: feature.Level4, Arity: -6, First: 1, Last: 1, Step: 1, Flags: "write fast", KeyFlags: "RW update", Categories: "write hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Makes fields of a hash expire at a Unix time in seconds.", Syntax: "key unix-time-seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]"},
	{Name: "hexpiretime", Run: cmdHTTL(1000, true), Level: feature.Level4, Arity: -5, First: 1, Last: 1, Step: 1, Flags: "readonly fast", KeyFlags: "RO access", Categories: "read hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Returns the Unix times in seconds at which fields of a hash expire.", Syntax: "key FIELDS numfields field [field ...]"},
	{Name: "hgetdel", Run: cmdHGetDel, Level: feature.Level4, LargeReply: true, Arity: -5, First: 1, Last: 1, Step: 1, Flags: "write fast", KeyFlags: "RW access delete", Categories: "write hash fast",
		Since: "9.1.0", Group: "hash", Summary: "Returns the values of fields and deletes them.", Syntax: "key FIELDS numfields field [field ...]"},
	{Name: "hgetex", Run: cmdHGetEx, Level: feature.Level4, LargeReply: true, Arity: -5, First: 1, Last: 1, Step: 1, Flags: "write fast", KeyFlags: "RW access update", Categories: "write hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Returns the values of fields and changes their expiry.", Syntax: "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST] FIELDS numfields field [field ...]"},
	{Name: "hpersist", Run: cmdHPersist, Level: feature.Level4, Arity: -5, First: 1, Last: 1, Step: 1, Flags: "write fast", KeyFlags: "RW update", Categories: "write hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Removes the expiry of fields of a hash.", Syntax: "key FIELDS numfields field [field ...]"},
	{Name: "hpexpire", Run: cmdHExpire(1, false), Level: feature.Level4, Arity: -6, First: 1, Last: 1, Step: 1, Flags: "write fast", KeyFlags: "RW update", Categories: "write hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Makes fields of a hash expire after a number of milliseconds.", Syntax: "key milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]"},
	{Name: "hpexpireat", Run: cmdHExpire(1, true), Level: feature.Level4, Arity: -6, First: 1, Last: 1, Step: 1, Flags: "write fast", KeyFlags: "RW update", Categories: "write hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Makes fields of a hash expire at a Unix time in milliseconds.", Syntax: "key unix-time-milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]"},
	{Name: "hpexpiretime", Run: cmdHTTL(1, true), Level: feature.Level4, Arity: -5, First: 1, Last: 1, Step: 1, Flags: "readonly fast", KeyFlags: "RO access", Categories: "read hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Returns the Unix times in milliseconds at which fields of a hash expire.", Syntax: "key FIELDS numfields field [field ...]"},
	{Name: "hpttl", Run: cmdHTTL(1, false), Level: feature.Level4, Arity: -5, First: 1, Last: 1, Step: 1, Flags: "readonly fast", KeyFlags: "RO access", Categories: "read hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Returns the milliseconds until fields of a hash expire.", Syntax: "key FIELDS numfields field [field ...]"},
	{Name: "hsetex", Run: cmdHSetEx, Level: feature.Level4, Arity: -6, First: 1, Last: 1, Step: 1, Flags: "write denyoom fast", KeyFlags: "RW insert", Categories: "write hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Sets fields of a hash and their expiry.", Syntax: "key [NX|XX] [FNX|FXX] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL] FIELDS numfields field value [field value ...]"},
	{Name: "httl", Run: cmdHTTL(1000, false), Level: feature.Level4, Arity: -5, First: 1, Last: 1, Step: 1, Flags: "readonly fast", KeyFlags: "RO access", Categories: "read hash fast",
		Since: "9.0.0", Group: "hash", Summary: "Returns the seconds until fields of a hash expire.", Syntax: "key FIELDS numfields field [field ...]"},
}
