package proto

import (
	"math"
	"time"

	"tercet.dev/tercet/internal/contract/seal"
)

// QueryKind says what a Query asks for.
type QueryKind uint8

// The kinds of Query.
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
	// QueryStory returns the timeline of message ID in all groups of Topic.
	QueryStory QueryKind = 10
	// QueryDelayed lists the delayed messages of Topic by due time, which is returned in each message's LeaseUntil. To continue, set After
	// to Answer.Last.
	QueryDelayed QueryKind = 11
	// QueryDue tells a client of the virtual clock how far it may advance time. Answer.Next says when a message next becomes deliverable to
	// a long poll, and Answer.Groups lists the groups with long polls that have a deliverable or recently leased message. If Group is set,
	// only Answer.More is returned: whether a long poll waits, or has waited, on that group.
	QueryDue QueryKind = 12
	// QueryGrant returns a group's current lease on the message at offset From. Answer.Next is the lease's epoch, or 0 if there is none.
	// Answer.Story has the delivery count, the lease's times, and the current time in VisibleAt. Answer.More is set if the message was
	// delivered more than Max times since its last redrive.
	QueryGrant QueryKind = 13
	// QueryVerify reads message ID of Topic from disk, bypassing the caches, and returns only its size and checksum in Answer.Story.
	// Delayed messages are read through Pebble, which may serve them from memory.
	QueryVerify QueryKind = 14
	// QueryDelayedOf counts the delayed messages of Deployment in Topic, one page at a time. Answer.Topics holds the topic's name and the
	// page's count in Delayed. Answer.Next is the From of the next page, or 0 at the end.
	QueryDelayedOf QueryKind = 15
	// QueryGroupLimit sets Refusal if a limit keeps Group from receiving new messages.
	QueryGroupLimit QueryKind = 30
	// QueryNewestUndelivered finds the newest message of Deployment that Group has never received and could receive now. It returns the
	// message's metadata in Answer.Story.Message, or a nil Story if there is none. If a limit keeps the group from receiving new messages,
	// it sets Answer.Refusal instead.
	QueryNewestUndelivered QueryKind = 31
)

// DrainNone is the Query.DrainRate of a group that is not consuming at all.
const DrainNone = math.MaxUint64

// Query is a read of the applied state. It can be encoded, since a follower passes it to the leader.
type Query struct {
	Kind         QueryKind
	Topic, Group string
	// Max limits the number of items in the answer; 0 means one. In a query about Valkey keys, a nonzero Max instead makes a read that
	// needs too much work fail with errs.ReplyTooLarge. In QueryStreamRange, QueryStreamRead and QueryPendingRange, a Max above 4 Mi
	// replaces 4 MiB as the size at which the answer is cut.
	Max int
	// From is the first offset for QueryBrowse. For QueryDelayedOf it is Answer.Next of the previous page.
	From uint64
	// After is the name after which QueryTopics and QueryGroups start. For QueryDue it is the previous Answer.Last.
	After string
	// ID is the message of QueryMessage, QueryStory and QueryVerify.
	ID MessageID
	// Deployment restricts QueryPeek, QueryMessage and QueryGroup.
	Deployment string
	// Now is the caller's cluster time. The last applied entry's time is used if it is later.
	Now int64
	// Table and Key select the replicated configuration values for QueryDocuments.
	Table, Key string
	// Filter restricts QueryBrowse and QueryDelayed, Parked restricts QueryParked.
	Filter MessageFilter
	Parked ParkedFilter
	// DrainRate is the group's rate of first deliveries, in messages per 1000 seconds, or DrainNone. If it is set, QueryGroup estimates
	// GroupInfo.Expiring.
	DrainRate uint64
	// Wait is how long a QueryStreamRead that finds nothing blocks on the leader. The caller does the waiting, not the engine. When it is
	// set, a stream that was replaced by another type of key counts as empty.
	Wait time.Duration
	// Stream holds the additional arguments of stream and key queries.
	Stream *StreamQuery
	// DB is the database of QueryCall, QueryScan, QueryDBSize and QueryRandomKey. It must be 0 below feature level 3.
	DB uint8
}

// Answer is the result of a Query. Which fields are set depends on the query's kind.
type Answer struct {
	// Messages have their payloads loaded. Their receipts have epoch 0 in a peek, and are unset in a browse.
	Messages []Delivery
	Topics   []TopicInfo
	Groups   []GroupInfo
	// Next is the offset at which a truncated browse continues, or 0 at the end. For QueryDue it is the milliseconds until the next timer
	// plus 1, or 0 if there is none.
	Next uint64
	// More is set if a list was truncated. Query again with After set to its last name.
	More bool
	// Documents (configuration values) answer QueryDocuments, Parked (dead letters) QueryParked, and Story (a timeline) QueryStory.
	Documents []StoredDocument
	Parked    []ParkedMessage
	Story     *Story
	// Last is the After for the next page of a QueryDelayed, if More is set. For QueryDue, pass it as After in follow-up queries so that
	// they count leases from the same start time.
	Last string
	// Refusal is the error result that a ReceiveID would get, for QueryMessage and QueryGroupLimit. It is nil on success.
	Refusal *Result
	// Stream is the answer to stream and key queries.
	Stream *StreamAnswer
	// Keys is the answer to QueryGroupKeys.
	Keys []GroupKey
	// Lapsed is the latest expiry, in key time, that a read of keys found to have passed, or 0. An
	// entry with an earlier timestamp can still extend that key's life. It is not encoded.
	Lapsed int64
	// Seal answers the internal query of cells. DecodeAnswer does not know the query, and leaves it nil.
	Seal *seal.State
}

// TopicInfo describes a topic.
type TopicInfo struct {
	Name        string
	Incarnation uint64
	// First is the lowest offset that may still be stored, Next the one the next message gets.
	First, Next uint64
	// Dead counts the messages from First to Next that have expired or were removed; the others are live. It is 0 below feature level 3.
	Dead uint64
	Last StreamID
	// Published and Bytes count all messages ever published, and their stored size.
	Published, Bytes uint64
	Groups           int
	// OldestAt is the publish time of the oldest live message in Unix ms, or 0 if there is none.
	OldestAt int64
	// Delayed counts messages that are not visible yet.
	Delayed  uint64
	Settings TopicSettings
}

// GroupInfo describes a consumer group.
type GroupInfo struct {
	Topic, Name string
	Incarnation uint64
	// Position is the stream ID of the last message that the group's cursor has passed, and Offset is the cursor: the next offset to read.
	Position StreamID
	Offset   uint64
	// Ready counts the live, undelivered messages. Unsettled counts those delivered but not acknowledged, and Inflight those of them with a
	// live lease.
	Ready     uint64
	Unsettled int
	Inflight  int
	// Delivered, Redelivered and Acknowledged are totals since the group was created.
	Delivered, Redelivered, Acknowledged uint64
	// OldestAt is the publish time of the group's oldest unacknowledged message in Unix ms, or 0 if there is none.
	OldestAt int64
	// AgeMax is the highest age at delivery, in milliseconds since publishing, of the messages delivered in the last one to two minutes, or
	// 0.
	AgeMax int64
	// CountMax is the highest delivery count among the messages that are unacknowledged or were acknowledged in the last one to two
	// minutes, or 0.
	CountMax int64
	// Parked counts the dead letters. They are not included in Unsettled.
	Parked int
	// Expiring estimates how many undelivered messages will expire before the group reaches them at Query.DrainRate. It is 0 if no rate was
	// given, and omits deployments that the group does not receive.
	Expiring uint64
	// Settings are the effective settings. Layers is nil unless the group has an override from push subscriptions.
	Settings GroupSettings
	Layers   *SettingsLayers
	// Lost counts the messages that left the group unacknowledged, in all deployments regardless of Query.Deployment.
	Lost Lost
	// LostAt is the approximate time, in Unix ms, of the group's last message loss that no operator requested. It is 0 if this node has
	// seen none since it started.
	LostAt int64
	// RateLimited is set while messages wait for the group's delivery rate or key rate.
	RateLimited bool
	// ParkedUndeliveredBytes is the size of the unfinished messages that were parked before their first delivery.
	// ParkedUndeliveredPercent is their share of the group's limit, with an estimate of the backlog that expires soon.
	ParkedUndeliveredBytes, ParkedUndeliveredPercent uint64
}
