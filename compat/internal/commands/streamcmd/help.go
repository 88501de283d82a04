package streamcmd

import (
	"slices"

	"tercet.dev/tercet/engine/settings"
)

var (
	xgroupHelp = []string{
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

// tercetHelp lists Tercet's extensions of Valkey.
func tercetHelp() []string {
	return slices.Concat([]string{
		"GETGROUP <key> <group>", "    Return the settings of a group and how many entries it has parked.",
		"SETGROUP <key> <group> <setting> <value> [<setting> <value> ...]", "    Change the named settings of a group. 0 or an empty string turns one off. Settings are:",
	}, settingsHelp(settings.Groups), []string{
		"GETSTREAM <key>", "    Return the settings of a stream.",
		"SETSTREAM <key> <setting> <value> [<setting> <value> ...]", "    Change the named settings of a stream. 0 turns one off. Settings are:",
	}, settingsHelp(settings.Topics), tercetHelpRest)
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
