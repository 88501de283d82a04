package compat

import "tercet.dev/tercet/compat/internal/commands/render"

func help(lines ...string) func(c *conn, a [][]byte) {
	return func(c *conn, a [][]byte) { render.Help(&c.w, a[0], lines) }
}

var (
	aclHelp = []string{
		"CAT [<category>]", "    Name the ACL categories or, given one, its commands.",
		"DELUSER <username> [<username> ...]", "    Remove these users from every node.",
		"DRYRUN <username> <command> [<arg> ...]", "    Check a command against the user's permissions; nothing runs.",
		"GETUSER <username>", "    Show one user's flags, password hashes and permissions.",
		"GENPASS [<bits>]", "    Return a random secret in hexadecimal.",
		"LIST", "    Print each user as a line of an ACL file.",
		"LOAD", "    Read the ACL file again.",
		"LOG [<count> | RESET]", "    List or clear this node's recent denials.",
		"SAVE", "    Does nothing: users are durable once set.",
		"SETUSER <username> <attribute> [<attribute> ...]", "    Apply ACL rules to a user, which is added if it is new.",
		"USERS", "    Name every user.",
		"WHOAMI", "    Name the user that this connection runs as.",
	}
	clientHelp = []string{
		"CACHING (YES|NO)", "    Under OPTIN or OPTOUT, choose whether the next command's reads are tracked.",
		"CAPA <option> [options...]", "    Tell the server which optional features this client understands.",
		"GETNAME", "    Show the name given with SETNAME.",
		"GETREDIR", "    Show which client receives this connection's invalidations.",
		"ID", "    Show this connection's ID, which is unique in the cluster.",
		"INFO", "    Show this connection's line of CLIENT LIST.",
		"KILL <ip:port>", "    Disconnect the client at that address.",
		"KILL <option> <value> [<option> <value> [...]]", "    Disconnect the clients that match filters: ADDR, LADDR, ID, TYPE, USER, MAXAGE, SKIPME.",
		"LIST [options ...]", "    Describe the clients of all nodes, one per line.",
		"NO-EVICT (ON|OFF)", "    Accepted; clients are not evicted.",
		"NO-TOUCH (ON|OFF)", "    Accepted; access times are not kept.",
		"REPLY (ON|OFF|SKIP)", "    Turn replies on or off, or omit the next one.",
		"SETINFO <option> <value>", "    Set lib-name or lib-ver.",
		"SETNAME <name>", "    Label this connection in CLIENT LIST.",
		"TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]] [OPTIN] [OPTOUT] [NOLOOP]", "    Turn invalidation messages for a client-side cache on or off.",
		"TRACKINGINFO", "    Show this connection's TRACKING options.",
		"UNBLOCK <clientid> [TIMEOUT|ERROR]", "    End a client's blocking command, as a timeout or with an error.",
	}
	commandHelp = []string{
		"(no subcommand)", "    Describe every command, as INFO does.",
		"COUNT", "    Count the supported commands.",
		"LIST", "    Name the supported commands.",
		"INFO [<command-name> ...]", "    Show each command's arity, flags and key positions.",
		"DOCS [<command-name> ...]", "    Show each command's summary and arguments.",
		"GETKEYS <full-command>", "    Show which arguments of a command line are keys.",
		"GETKEYSANDFLAGS <full-command>", "    As GETKEYS, with how each key is accessed.",
	}
	configHelp = []string{"GET <pattern>", "    Show the settings whose names match a glob pattern.",
		"SET <name> <value>", "    Change at-least-once-pops or notify-keyspace-events on all nodes.",
		"    Other settings accept only their current value.",
		"RESETSTAT", "    Reset the statistics that INFO reports for this node."}
	slowlogHelp = []string{"GET [<count>]", "    Return nothing: see /metrics.", "LEN", "    Return 0.", "RESET", "    Does nothing."}
	latencyHelp = []string{"DOCTOR", "    Report where latency is measured.", "GRAPH <event>", "HISTOGRAM [COMMAND ...]", "HISTORY <event>", "LATEST", "RESET [<event> ...]", "    Report that there are no samples."}
	moduleHelp  = []string{"LIST", "    Return an empty list, because Tercet has no modules."}
	memoryHelp  = []string{"USAGE <key> [SAMPLES <count>]", "    Estimate the memory that the key uses."}
	objectHelp  = []string{"ENCODING <key>", "    Name the value's encoding.", "FREQ <key>", "IDLETIME <key>", "    Not tracked.", "REFCOUNT <key>", "    Return 1."}
	pubsubHelp  = []string{"CHANNELS [<pattern>]", "    Name the channels that have subscribers, optionally filtered by a glob pattern.", "NUMPAT", "    Count the subscribed patterns.",
		"NUMSUB [<channel> ...]", "    Count each channel's subscribers.", "SHARDCHANNELS [<pattern>]", "SHARDNUMSUB [<shardchannel> ...]", "    The same for shard channels."}
	clusterHelp = []string{"COUNTKEYSINSLOT <slot>", "GETKEYSINSLOT <slot> <count>", "INFO", "KEYSLOT <key>", "LINKS", "MYID", "MYSHARDID", "NODES", "REPLICAS <node-id>", "SHARDS", "SLOTS", "    As in Valkey, for one shard."}
)
