package proto

// QueryKind says what a Query asks for.
type QueryKind uint8

// The queries of topics, groups and configuration. All kinds are declared in this file; their numbers travel between nodes.
const (
	// QueryPeek returns what a receive of Topic and Group would, without leasing anything.
	QueryPeek QueryKind = 1
	// QueryBrowse lists the stored messages of Topic from offset From, whether or not groups have consumed them.
	QueryBrowse QueryKind = 2
	// QueryTopic returns one topic's TopicInfo.
	QueryTopic QueryKind = 3
	// QueryGroup returns one group's GroupInfo. If Deployment is set or the group is bound to one, Ready counts only that deployment's
	// messages, in at most 2000 blocks.
	QueryGroup QueryKind = 4
	// QueryTopics lists topics by name after After.
	QueryTopics QueryKind = 5
	// QueryGroups lists the groups of Topic by name after After. If Deployment is "*", Ready counts all deployments, even in a group
	// that has a default one, and is at least 1 while the group has messages set aside.
	QueryGroups QueryKind = 6
	// QueryMessage returns what a ReceiveID with the same Topic, Group, Deployment and ID would, without leasing the message.
	// Answer.Refusal holds the error, if any. Limits on leases are ignored.
	QueryMessage QueryKind = 7
	// QueryDocuments lists the replicated configuration values in Table in key order, starting after After. If Key is set it returns only
	// that value, or nothing if it does not exist. A list leaves out the values whose revision is at most From.
	QueryDocuments QueryKind = 8
	// QueryParked lists a group's dead letters from offset From that match the Parked filter.
	QueryParked QueryKind = 9
	// QueryTimeline returns the timeline of message ID in all groups of Topic.
	QueryTimeline QueryKind = 10
	// QueryDelayed lists the delayed messages of Topic by due time, which is returned in each message's LeaseUntil. To continue, set After
	// to Answer.Last.
	QueryDelayed QueryKind = 11
	// QueryDue tells a client of the virtual clock how far it may advance time. Answer.Next says when a message next becomes deliverable to
	// a long poll, and Answer.Groups lists the groups with long polls that have a deliverable or recently leased message. If Group is set,
	// only Answer.More is returned: whether a long poll waits, or has waited, on that group.
	QueryDue QueryKind = 12
	// QueryGrant returns a group's current lease on the message at offset From. Answer.Next is the lease's epoch, or 0 if there is none.
	// Answer.Timeline has the delivery count, the lease's times, and the current time in VisibleAt. Answer.More is set if the message was
	// delivered more than Max times since its last redrive.
	QueryGrant QueryKind = 13
	// QueryVerify reads message ID of Topic from disk, bypassing the caches, and returns only its size and checksum in Answer.Timeline.
	// Delayed messages are read through Pebble, which may serve them from memory.
	QueryVerify QueryKind = 14
	// QueryDelayedOf counts the delayed messages of Deployment in Topic, one page at a time. Answer.Topics holds the topic's name and the
	// page's count in Delayed. Answer.Next is the From of the next page, or 0 at the end.
	QueryDelayedOf QueryKind = 15
	// QueryGroupLimit sets Refusal if a limit keeps Group from receiving new messages.
	QueryGroupLimit QueryKind = 30
	// QueryNewestUndelivered finds the newest message of Deployment that Group has never received and could receive now. It returns the
	// message's metadata in Answer.Timeline.Message, or a nil Timeline if there is none. If a limit keeps the group from receiving new messages,
	// it sets Answer.Refusal instead.
	QueryNewestUndelivered QueryKind = 31
	// QueryOverriddenGroups lists the groups of all topics that have settings imposed by push subscriptions, from Query.From on. Only their
	// Topic and Name are set.
	QueryOverriddenGroups QueryKind = 32
	// QueryGroupKeys returns, in Answer.Keys, a group's Max message keys with the most messages and its Max most blocked keys. Answer.Next is
	// the number of keys that have messages.
	QueryGroupKeys QueryKind = 40
	// QuerySeal returns the state of Topic in one cell, in Answer.Seal. It takes Query.Seal, or Group for that group's token buckets.
	QuerySeal QueryKind = 41

	// Releases up to 0.5.0 refuse the following kinds as bad requests.

	// QueryDeployments finds the messages that deployments have left. It takes Query.Inventory and returns Answer.Inventory.
	QueryDeployments QueryKind = 53
	// QueryAbandonedGroups is QueryOverriddenGroups for the groups that have had no consumer since their last subscription was deleted.
	QueryAbandonedGroups QueryKind = 54
	// QueryBacklogs is QueryGroups, except that Ready counts past a group's default deployment. It also sets Answer.Restorable.
	QueryBacklogs QueryKind = 55
	// QueryAllGroups lists the groups of all topics, sorted by topic and name, that follow the group After of Topic.
	QueryAllGroups QueryKind = 59

	// QueryOverlap counts the messages of Deployment that Group would deliver although another group has handled them, one page from
	// offset From at a time. It takes Query.Inventory.Overlap and returns Answer.Inventory.Overlap. Releases up to 0.6.0 refuse it.
	QueryOverlap QueryKind = 56

	// QueryLocate looks for the topic that has message ID, in one page of topics. Answer.Topics has its name. Otherwise
	// Answer.Next is the From of the next page, or 0 at the end. Releases up to 0.11.0 refuse it.
	QueryLocate QueryKind = 62

	// The next two kinds are for a node's own engine. They leave out the dead letters that it has not folded yet.

	// QueryAnnouncing lists the groups with a deadLetterTopic that need an Announced command, from Query.From on.
	// Their Parked counts only the unannounced dead letters.
	QueryAnnouncing QueryKind = 60
	// QueryUnannounced returns one such group, and its unannounced dead letters from offset From on, without loading
	// their payloads. One that was purged or has expired is Gone.
	QueryUnannounced QueryKind = 61
)

// The stream and key queries. Query.Topic is the key and Query.Group the group. Other arguments are in Query.Stream, which may be nil.
// Errors are *errs.Error with the codes listed at CmdStreamAdd.
const (
	// QueryStreamRange is XRANGE and XREVRANGE, from Start to End inclusive. Answer.Stream.Reads has one element, which is empty for a
	// missing key.
	QueryStreamRange QueryKind = 64
	// QueryStreamRead is XREAD: one element of Answer.Stream.Reads for each of Streams, in their order, those without
	// entries included, with From.
	QueryStreamRead QueryKind = 65
	// QueryStreamLen is XLEN: Answer.Stream.Count.
	QueryStreamLen QueryKind = 66
	// QueryStreamInfo is XINFO STREAM: Answer.Stream.Info. Full adds the groups and consumers, and up to Count entries and pending entries
	// (0: all).
	QueryStreamInfo QueryKind = 67
	// QueryStreamGroups is XINFO GROUPS: Answer.Stream.Info.Groups.
	QueryStreamGroups QueryKind = 68
	// QueryStreamConsumers is XINFO CONSUMERS: Answer.Stream.Info.Groups has one element with Consumers.
	QueryStreamConsumers QueryKind = 69
	// QueryPending is XPENDING's summary: Answer.Stream.Pending.
	QueryPending QueryKind = 70
	// QueryPendingRange is XPENDING with a range: Start to End, Count, MinIdle, Consumer; Answer.Stream.Pending.Entries.
	// If Query.Max allows a long list, Answer.Stream.Count is its length unless it was cut.
	QueryPendingRange QueryKind = 71
	// QueryKeys answers about Keys, one element of Answer.Stream.Keys each: EXISTS, TYPE, the TTL family, WATCH.
	QueryKeys QueryKind = 72
	// QueryScan is SCAN and KEYS. It examines at most Count keys after Cursor and sets Answer.Stream.Keys and Next.
	QueryScan QueryKind = 73
	// QueryString is GET: Answer.Stream.Value, nil without a key.
	QueryString QueryKind = 74
	// QueryDBSize is DBSIZE: Answer.Stream.Count.
	QueryDBSize QueryKind = 75
	// QueryRandomKey is RANDOMKEY: the key at Cursor modulo their number; Answer.Stream.Keys has at most one.
	QueryRandomKey QueryKind = 76
	// QueryStreamParked lists a group's dead letters from Cursor on, at most Count: Answer.Stream.Parked and Next.
	QueryStreamParked QueryKind = 77
	// QueryCall runs a read-only Valkey command of engine/kv. Query.Stream.Keys is its argument vector, as in Call, and Answer.Stream.Value
	// is its encoded reply.
	QueryCall QueryKind = 78
	// QueryStreamRest loads the fields of Entries into the only element of Answer.Stream.Reads. It also finds entries that have left
	// their stream since their delivery, until a checkpoint deletes them and they become Deleted. It needs feature level 7.
	QueryStreamRest QueryKind = 79

	QueryStreamFirst = QueryStreamRange
)

// KeyQuery reports whether a query kind reads Valkey keys and is answered by package keys.
func KeyQuery(kind QueryKind) bool {
	switch kind {
	case QueryCall, QueryKeys, QueryString, QueryDBSize, QueryScan, QueryRandomKey:
		return true
	default:
		return false
	}
}
