package proto

import (
	"math"
	"time"

	"tercet.dev/tercet/engine/proto/inventory"
	"tercet.dev/tercet/engine/proto/seal"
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
	// ID is the message of QueryMessage, QueryTimeline, QueryVerify and QueryLocate.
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
	// Seal holds the arguments of QuerySeal, and Inventory those of QueryDeployments and QueryOverlap. Either may be nil.
	Seal      *seal.Request
	Inventory *inventory.Request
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
	// Documents (configuration values) answer QueryDocuments, Parked (dead letters) QueryParked, and Timeline QueryTimeline.
	Documents []StoredDocument
	Parked    []ParkedMessage
	Timeline  *Timeline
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
	// Seal answers QuerySeal, and Inventory QueryDeployments and QueryOverlap.
	Seal      *seal.State
	Inventory *inventory.Page
	// Restorable says, for each group of a QueryBacklogs, whether it has no application and has set messages aside.
	Restorable []bool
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
	// Ready counts the live messages that are undelivered, or from feature level 10 not delivered since a redrive or RetryJob. Unsettled
	// counts the others that are not acknowledged, and Inflight those of them with a live lease.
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
	// RetryDue is set, from feature level 10, if a message that was delivered before could be delivered again now.
	RetryDue bool
	// ParkedUndelivered counts, from feature level 10, those among Parked that were never delivered.
	ParkedUndelivered int
	// ParkedUndeliveredBytes is the size of the unfinished messages that were parked before their first delivery.
	// ParkedUndeliveredPercent is their share of the group's limit, with an estimate of the backlog that expires soon.
	ParkedUndeliveredBytes, ParkedUndeliveredPercent uint64
	// ParkedExpiresAt is the earliest expiry of a dead letter in Unix ms. It is 0 if none expires, and below feature level 8.
	ParkedExpiresAt int64
}
