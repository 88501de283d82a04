package compat

import (
	"slices"
	"strings"

	"tercet.dev/tercet/internal/settings"
)

// help returns the handler of a HELP subcommand.
func help(lines ...string) func(c *conn, a [][]byte) {
	return func(c *conn, a [][]byte) {
		name := strings.ToUpper(string(a[0]))
		all := append([]string{name + " <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"}, lines...)
		all = append(all, "HELP", "    Print this help.")
		c.w.Array(len(all))
		for _, l := range all {
			c.w.Simple(l)
		}
	}
}

var (
	aclHelp = []string{
		"CAT [<category>]", "    List all commands that belong to <category>, or all command categories", "    when no category is specified.",
		"DELUSER <username> [<username> ...]", "    Delete a list of users.",
		"DRYRUN <username> <command> [<arg> ...]", "    Returns whether the user can execute the given command without executing the command.",
		"GETUSER <username>", "    Get the user's details.",
		"GENPASS [<bits>]", "    Generate a password.",
		"LIST", "    Show users details in config file format.",
		"LOAD", "    Reload users from the ACL file.",
		"LOG [<count> | RESET]", "    Show the ACL log entries of this node.",
		"SAVE", "    Does nothing: users are durable once set.",
		"SETUSER <username> <attribute> [<attribute> ...]", "    Create or modify a user with the specified attributes.",
		"USERS", "    List all the registered usernames.",
		"WHOAMI", "    Return the current connection username.",
	}
	clientHelp = []string{
		"CACHING (YES|NO)", "    Enable/disable tracking of the keys for next command in OPTIN/OPTOUT modes.",
		"CAPA <option> [options...]", "    Declare the client's capabilities.",
		"GETNAME", "    Return the name of the current connection.",
		"GETREDIR", "    Return the client ID we are redirecting to when tracking is enabled.",
		"ID", "    Return the ID of the current connection.",
		"INFO", "    Return information about the current client connection.",
		"KILL <ip:port>", "    Kill connection made from <ip:port>.",
		"KILL <option> <value> [<option> <value> [...]]", "    Kill connections by ADDR, LADDR, ID, TYPE, USER, MAXAGE, SKIPME.",
		"LIST [options ...]", "    Return information about the client connections of all nodes.",
		"NO-EVICT (ON|OFF)", "    Accepted; clients are not evicted.",
		"NO-TOUCH (ON|OFF)", "    Accepted; access times are not kept.",
		"REPLY (ON|OFF|SKIP)", "    Control the replies sent to the current connection.",
		"SETINFO <option> <value>", "    Set lib-name or lib-ver.",
		"SETNAME <name>", "    Assign the name <name> to the current connection.",
		"TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]] [OPTIN] [OPTOUT] [NOLOOP]", "    Control server assisted client side caching.",
		"TRACKINGINFO", "    Report tracking status for the current connection.",
		"UNBLOCK <clientid> [TIMEOUT|ERROR]", "    Unblock the specified blocked client.",
	}
	commandHelp = []string{
		"(no subcommand)", "    Return details about all commands.",
		"COUNT", "    Return the total number of commands in this server.",
		"LIST", "    Return a list of all commands in this server.",
		"INFO [<command-name> ...]", "    Return details about multiple commands.",
		"DOCS [<command-name> ...]", "    Return documentation details about multiple commands.",
		"GETKEYS <full-command>", "    Return the keys from a full command.",
		"GETKEYSANDFLAGS <full-command>", "    Return the keys and the access flags from a full command.",
	}
	configHelp  = []string{"GET <pattern>", "    Return parameters matching the glob-like <pattern> and their values.", "RESETSTAT", "    Reset the statistics that INFO reports for this node."}
	slowlogHelp = []string{"GET [<count>]", "    Return nothing: see /metrics.", "LEN", "    Return 0.", "RESET", "    Does nothing."}
	latencyHelp = []string{"DOCTOR", "    Report where latency is measured.", "GRAPH <event>", "HISTOGRAM [COMMAND ...]", "HISTORY <event>", "LATEST", "RESET [<event> ...]", "    Report that there are no samples."}
	memoryHelp  = []string{"USAGE <key> [SAMPLES <count>]", "    Estimate the memory that the key uses."}
	objectHelp  = []string{"ENCODING <key>", "    Return the kind of internal representation.", "FREQ <key>", "IDLETIME <key>", "REFCOUNT <key>", "    Return constants, for compatibility."}
	pubsubHelp  = []string{"CHANNELS [<pattern>]", "    Return the currently active channels matching a <pattern> (default: '*').", "NUMPAT", "    Return number of subscriptions to patterns.",
		"NUMSUB [<channel> ...]", "    Return the number of subscribers for the specified channels.", "SHARDCHANNELS [<pattern>]", "SHARDNUMSUB [<shardchannel> ...]", "    The same for shard channels."}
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
