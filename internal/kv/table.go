package kv

var table = []Command{
	{Name: "decr", Write: decr, Arity: 2, First: 1, Last: 1, Step: 1, Flags: "write denyoom fast", KeyFlags: "RW access update", Categories: "write string fast",
		Since: "1.0.0", Group: "string", Summary: "Subtracts 1 from the integer in a string.", Syntax: "key"},
	{Name: "decrby", Write: decrBy, Arity: 3, First: 1, Last: 1, Step: 1, Flags: "write denyoom fast", KeyFlags: "RW access update", Categories: "write string fast",
		Since: "1.0.0", Group: "string", Summary: "Subtracts a number from the integer in a string.", Syntax: "key decrement"},
	{Name: "getset", Write: getSet, LargeReply: true, Arity: 3, First: 1, Last: 1, Step: 1, Flags: "write denyoom fast", KeyFlags: "RW access update", Categories: "write string fast",
		Since: "1.0.0", Group: "string", Summary: "Sets a string and returns its previous value.", Syntax: "key value"},
	{Name: "incr", Write: incr, Arity: 2, First: 1, Last: 1, Step: 1, Flags: "write denyoom fast", KeyFlags: "RW access update", Categories: "write string fast",
		Since: "1.0.0", Group: "string", Summary: "Adds 1 to the integer in a string.", Syntax: "key"},
	{Name: "incrby", Write: incrBy, Arity: 3, First: 1, Last: 1, Step: 1, Flags: "write denyoom fast", KeyFlags: "RW access update", Categories: "write string fast",
		Since: "1.0.0", Group: "string", Summary: "Adds a number to the integer in a string.", Syntax: "key increment"},
	{Name: "mget", Read: mget, LargeReply: true, Arity: -2, First: 1, Last: -1, Step: 1, Flags: "readonly fast", KeyFlags: "RO access", Categories: "read string fast", Tips: "request_policy:multi_shard",
		Since: "1.0.0", Group: "string", Summary: "Returns the values of several strings.", Syntax: "key [key ...]"},
	{Name: "psetex", Write: setExpiring(1), Overwrites: true, Arity: 4, First: 1, Last: 1, Step: 1, Flags: "write denyoom", KeyFlags: "OW update", Categories: "write string slow",
		Since: "2.6.0", Group: "string", Summary: "Sets a string that expires after a number of milliseconds.", Syntax: "key milliseconds value"},
	{Name: "setex", Write: setExpiring(1000), Overwrites: true, Arity: 4, First: 1, Last: 1, Step: 1, Flags: "write denyoom", KeyFlags: "OW update", Categories: "write string slow",
		Since: "2.0.0", Group: "string", Summary: "Sets a string that expires after a number of seconds.", Syntax: "key seconds value"},
	{Name: "setnx", Write: setNX, Arity: 3, First: 1, Last: 1, Step: 1, Flags: "write denyoom fast", KeyFlags: "OW insert", Categories: "write string fast",
		Since: "1.0.0", Group: "string", Summary: "Sets a string unless the key exists.", Syntax: "key value"},
	{Name: "strlen", Read: strLen, Arity: 2, First: 1, Last: 1, Step: 1, Flags: "readonly fast", KeyFlags: "RO", Categories: "read string fast",
		Since: "2.2.0", Group: "string", Summary: "Returns the length of a string in bytes.", Syntax: "key"},
}
