package compat

import (
	"slices"

	"tercet.dev/tercet/compat/internal/render"
	"tercet.dev/tercet/internal/settings"
)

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
	configHelp  = []string{"GET <pattern>", "    Show the settings whose names match a glob pattern.", "RESETSTAT", "    Reset the statistics that INFO reports for this node."}
	slowlogHelp = []string{"GET [<count>]", "    Return nothing: see /metrics.", "LEN", "    Return 0.", "RESET", "    Does nothing."}
	latencyHelp = []string{"DOCTOR", "    Report where latency is measured.", "GRAPH <event>", "HISTOGRAM [COMMAND ...]", "HISTORY <event>", "LATEST", "RESET [<event> ...]", "    Report that there are no samples."}
	memoryHelp  = []string{"USAGE <key> [SAMPLES <count>]", "    Estimate the memory that the key uses."}
	objectHelp  = []string{"ENCODING <key>", "    Name the value's encoding.", "FREQ <key>", "IDLETIME <key>", "    Not tracked.", "REFCOUNT <key>", "    Return 1."}
	pubsubHelp  = []string{"CHANNELS [<pattern>]", "    Name the channels that have subscribers, optionally filtered by a glob pattern.", "NUMPAT", "    Count the subscribed patterns.",
		"NUMSUB [<channel> ...]", "    Count each channel's subscribers.", "SHARDCHANNELS [<pattern>]", "SHARDNUMSUB [<shardchannel> ...]", "    The same for shard channels."}
	clusterHelp = []string{"COUNTKEYSINSLOT <slot>", "GETKEYSINSLOT <slot> <count>", "INFO", "KEYSLOT <key>", "LINKS", "MYID", "MYSHARDID", "NODES", "REPLICAS <node-id>", "SHARDS", "SLOTS", "    As in Valkey, for one shard."}
	xgroupHelp  = []string{
		"CREATE <key> <groupname> <id|$> [option]", "    Create a new consumer group. Options are:", "    * MKSTREAM", "      Create the empty stream if it does not exist.",
		"    * ENTRIESREAD entries_read", "      Set the group's entries_read counter (internal use).",
		"CREATECONSUMER <key> <groupname> <consumer>", "    Create a new consumer in the specified group.",
		"DELCONSUMER <key> <groupname> <consumer>", "    Remove the specified consumer.",
		"DESTROY <key> <groupname>", "    Remove the specified group.",
		"SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]", "    Set the current group ID and entries_read counter.",
	}
	xinfoHelp = []string{
		"CONSUMERS <key> <groupname>", "    Show consumers of <groupname>.",
		"GROUPS <key>", "    Show the stream consumer groups.",
		"STREAM <key> [FULL [COUNT <count>]", "    Show information about the stream.",
	}
)

// tercetHelp answers TERCET HELP, which lists Tercet's extensions of Valkey.
func tercetHelp(c *conn, a [][]byte) {
	help(slices.Concat([]string{
		"GETGROUP <key> <group>", "    Return the settings of a group and how many entries it has parked.",
		"SETGROUP <key> <group> <setting> <value> [<setting> <value> ...]", "    Change the named settings of a group. 0 or an empty string turns one off. Settings are:",
	}, settingsHelp(settings.Groups), []string{
		"GETSTREAM <key>", "    Return the settings of a stream.",
		"SETSTREAM <key> <setting> <value> [<setting> <value> ...]", "    Change the named settings of a stream. 0 turns one off. Settings are:",
	}, settingsHelp(settings.Topics), tercetHelpRest)...)(c, a)
}

var tercetHelpRest = []string{
	"PARKED <key> <group> [FROM <cursor>] [COUNT <n>]", "    List parked entries: id, fields, deliveries, milliseconds since it was parked, last error.",
	"REDRIVE <key> <group> *|<id> [<id> ...]", "    Make parked entries deliverable again, at most 1000 at a time. Return their number.",
	"DROP <key> <group> *|<id> [<id> ...]", "    Acknowledge parked entries, at most 1000 at a time. Return their number.",
	"CANCEL <key> <message-id>", "    Drop an entry that was added with DELAY and is not in the stream yet. Return 1 if it was there.",
	"Extensions of Valkey commands:",
	"XADD <key> IDMP <producer> <id> * ...", "    Add once: a retry with the same producer and id returns the first entry's ID.",
	"XADD <key> IDMPAUTO <producer> * ...", "    The same, with an id derived from the fields.",
	"XADD <key> DELAY <seconds> * ...", "    Add later. The reply is a message id, since the entry has a stream ID only once it is there; with IDMP a",
	"    retry returns that message id, or the stream ID once there is one.",
	"XADD <key> RETENTION <seconds> ...", "    The entry expires after this time.",
	"XADD, XTRIM ... KEEPREF|DELREF|ACKED", "    Choose what trimming does to entries that groups still reference.",
	"XREADGROUP ... CLAIM <min-idle-ms> ...", "    Take over idle pending entries together with the new ones.",
	"XREAD, XREADGROUP ... MAXCOUNT <n> MAXSIZE <bytes>", "    Bound the reply over all streams.",
	"XNACK <key> <group> SILENT|FAIL|FATAL IDS <n> <id> ... [RETRYCOUNT <n>] [FORCE]", "    Release entries to the group at once.",
	"XACKDEL, XDELEX [KEEPREF|DELREF|ACKED] IDS <n> <id> ...", "    Acknowledge and delete, or delete, with a policy for references from groups.",
	"CLIENT CAPA stale", "    With READONLY and RESP3: replies from a node that does not lead carry the attribute stale.",
}
