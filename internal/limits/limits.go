// Package limits declares the bounds that several packages share; a bound of one package is declared there. Each is enforced at the edge
// that meets the input first (server, compat, the transport) and asserted in the core (engine, wal). A test checks the manual against
// this package.
package limits

import "time"

// Names.
const (
	// NameBytesMax bounds a topic, consumer group or deployment name over HTTP.
	NameBytesMax = 256
	// KeyBytesMax bounds a Valkey key, group or consumer name.
	KeyBytesMax = 16 << 10
)

// Messages.
const (
	// MessageBytesMax bounds a message body that is stored in one piece. Larger bodies are stored in parts.
	MessageBytesMax = 1 << 20
	// StreamEntryBytesMax bounds the fields and values of one XADD entry, including a few bytes of overhead for each.
	StreamEntryBytesMax = 40 << 20
	// FieldsBytesMax bounds an XADD entry that is stored in one piece. Larger entries are stored in parts.
	FieldsBytesMax = 3 << 20
	// HeaderBytesMax bounds all application headers of one message together (names and values).
	HeaderBytesMax = 16 << 10
	// ContentTypeBytesMax bounds a content type.
	ContentTypeBytesMax = 1 << 10
	// BatchMessagesMax bounds the messages of one batch.
	BatchMessagesMax = 100
	// BulkMessagesMax replaces it for frames of at most BatchBytesMax, at a node that says so.
	BulkMessagesMax = 500
	// BatchBytesMax bounds a batch body, framing included, that is held in memory and stored as one log entry.
	BatchBytesMax = 3 << 20
	// LargeBatchBytesMax bounds the body of one batch request, framing included.
	LargeBatchBytesMax = 100 << 20
	// ReceiveMessagesMax bounds the messages of one receive.
	ReceiveMessagesMax = 10
	// ReceiveBatchMax bounds the messages of one receive in the compact framing, and the leases that one request acknowledges or changes.
	ReceiveBatchMax = 100
	// IdempotencyKeyBytesMax bounds an idempotency key.
	IdempotencyKeyBytesMax = 256
	// MessageKeyBytesMax bounds a message key or a concurrency key.
	MessageKeyBytesMax = 256
	// KeySettingsPerGroupMax bounds the message keys of a group that have settings of their own. A snoozed key does not count.
	KeySettingsPerGroupMax = 100_000
	// PriorityFirst is the priority that is delivered first.
	PriorityFirst = 1
	// PriorityDefault is the priority of a message that was sent without one.
	PriorityDefault = 3
	// PriorityLast is the priority that is delivered last.
	PriorityLast = 5
)

// Times.
const (
	// RetentionMin is the shortest retention of a message.
	RetentionMin = 60 * time.Second
	// VercelRetentionMax is the longest retention in Vercel Queues, and at a gateway.
	VercelRetentionMax = 7 * 24 * time.Hour
	// RetentionMax bounds a cluster's retentions, and every delay of a publish or a release.
	RetentionMax = 366 * 24 * time.Hour
	// RetentionDefault is the default retention.
	RetentionDefault = 24 * time.Hour
	// RetentionAfterDelay is the least time for which a delayed message is kept after it is due.
	RetentionAfterDelay = time.Minute
	// DelayMax bounds a message's delay at a gateway, and a group's initial delay.
	DelayMax = 7 * 24 * time.Hour
	// VisibilityMax bounds a lease or an extension, counted from the request.
	VisibilityMax = time.Hour
	// VisibilityDefault is the default lease.
	VisibilityDefault = 60 * time.Second
	// WaitMax bounds a long poll.
	WaitMax = 60 * time.Second
)

// Replication.
const (
	// EntryBytesTarget is the size at which the leader stops adding commands to a Raft entry.
	EntryBytesTarget = 512 << 10
	// EntryBytesMax bounds a Raft entry. A larger command is refused before it is proposed.
	EntryBytesMax = 4 << 20
	// FrameBytesMax bounds a frame between nodes. It is checked before memory is allocated.
	FrameBytesMax = 8 << 20
	// WALRecordBytesMax bounds one record of the write-ahead log.
	WALRecordBytesMax = 8 << 20
	// UnsyncedBytesMax is the amount of unsynced log data at which the leader pauses proposals.
	UnsyncedBytesMax = 32 << 20
	// UnsyncedAgeMax is the age of unsynced log data at which the leader pauses proposals.
	UnsyncedAgeMax = 500 * time.Millisecond
	// StallMax is the time without a completed disk sync, while data waits, after which a node stops its heartbeats and refuses requests.
	StallMax = 2 * time.Second
	// SessionSilenceMax is the cluster time after which a node's idle session with the leader expires.
	SessionSilenceMax = 10 * time.Minute
	// SessionOpenMax bounds the commands of one node's session that await their outcome.
	SessionOpenMax = 1 << 16
	// ConnectionRecordLife is the cluster time for which the results of a connector's connection outlive its last write.
	ConnectionRecordLife = 10 * time.Minute
	// ConnectionRecordsMax bounds the connections that have such a record.
	ConnectionRecordsMax = 1 << 16
	// ConnectionResultBytesMax bounds the results in one record.
	ConnectionResultBytesMax = 16 << 20
	// ConnectionResultsSharedBytes bounds those in all records.
	ConnectionResultsSharedBytes = 32 << 20
	// EarlierRepliesBytesMax bounds the replies to reads that a later write of their pipeline takes into such a record.
	EarlierRepliesBytesMax = 64 << 10
	// ConnectorBufferBytesMax bounds the unanswered commands and incomplete replies in a connector. It leaves room for
	// the copies of the largest command.
	ConnectorBufferBytesMax = 2 << 30
	// PipelineAheadBytesMax bounds the input that a node buffers for a client which has yet to read its replies.
	PipelineAheadBytesMax = 1 << 30
	// ConnectorHoldMax is how long a connector holds a command that no node can run, before it closes the connection.
	ConnectorHoldMax = 30 * time.Second
	// ConnectorScriptBytesMax bounds the sources that a connector keeps, for nodes that have all lost them.
	ConnectorScriptBytesMax = 16 << 20
	// ConnectionScriptsMax bounds the scripts that a connector restores for one connection.
	ConnectionScriptsMax = 1000
	// ReplayAgeMax is how long a node keeps a pub/sub message for subscribers that move.
	ReplayAgeMax = 10 * time.Second
	// ReplayBytesMax bounds those messages. A node with little memory keeps less.
	ReplayBytesMax = 16 << 20
)

// Groups.
const (
	// UnsettledPerGroupMax bounds the live leases of a group. Below feature level 3, waiting retries count too.
	UnsettledPerGroupMax = 100_000
	// UnsettledPerValkeyGroupMax is the same limit for a group made by XGROUP CREATE. A pending entry that a consumer holds is a live lease.
	UnsettledPerValkeyGroupMax = 1_000_000
	// UnsettledPerShardMax is the same limit for all groups together, not counting those below UnsettledAlways. That is about 0.5 GiB of
	// memory on each node.
	UnsettledPerShardMax = 4_000_000
	// UnsettledAlways is the number of leases that a group may hold even when UnsettledPerShardMax is reached.
	UnsettledAlways = 256
	// ScannedPerCommandMax bounds the retries and dead letters that one command skips or tests against a filter; the next command continues.
	ScannedPerCommandMax = 100_000
	// FoldPerCommandMax bounds the expired leases and messages that background clean-up handles per log entry.
	FoldPerCommandMax = 1000
	// GroupsPerTopicMax bounds the consumer groups of one topic.
	GroupsPerTopicMax = 4096
	// TopicsMax bounds the topics of one shard.
	TopicsMax = 1_000_000
	// ConsumersPerGroupMax bounds the Valkey consumers of one group.
	ConsumersPerGroupMax = 100_000
	// LargeValueBytesMax bounds a Valkey string, list element, member, hash field or hash value from feature level 4.
	LargeValueBytesMax = 64 << 20
	// ValueBytesMax is that bound at feature level 3.
	ValueBytesMax = 3 << 20
	// BulkWriteBytesMax bounds a write to a Valkey string, hash, list, set or sorted set, and a transaction without XADD, at feature level 3.
	BulkWriteBytesMax = 32 << 20
	// StringBytesMax bounds a Valkey string below feature level 3.
	StringBytesMax = 1 << 20
	// StringsBytesMax bounds all Valkey strings together below feature level 3. They are then kept in memory, and each counts 128 bytes plus its key and value.
	StringsBytesMax = 64 << 20
	// ExpirePerEntryMax bounds the expired keys other than streams that one log entry deletes. It grows by one for every 32 bytes of the entry.
	ExpirePerEntryMax = 500
	// RowBytesPerEntryMax bounds the stored data that the Valkey commands of one log entry, or of one transaction, change at feature level 3. Further
	// commands that add data are refused and can be retried.
	RowBytesPerEntryMax = 128 << 20
	// CopyBytesMax bounds a stream that COPY copies, and all copies made by one log entry together.
	CopyBytesMax = 16 << 20
	// CopyEntriesMax bounds the entries of a stream that COPY copies. Entries, pending entries, consumers and groups together may be twice that.
	CopyEntriesMax = 100_000
	// NoticePayloadBytesMax is the largest body that the notice of a dead letter includes.
	NoticePayloadBytesMax = 64 << 10
	// ReasonBytesMax bounds the error text of a release.
	ReasonBytesMax = 1 << 10
	// PastActionsMax bounds the cancelled, dropped and redriven messages whose errors and times a node remembers for their timelines.
	PastActionsMax = 4096
	// ReasonsPerGroupBytesMax bounds the error texts that one group stores. Beyond it, messages are released or parked without their text.
	ReasonsPerGroupBytesMax = 16 << 20
	// ParkedPerGroupMax applies below feature level 3 only: a group with this many dead letters receives no new messages.
	ParkedPerGroupMax = 100_000
	// ParkedRetentionMax bounds how long a dead letter is kept after it was parked, if that outlasts its retention.
	ParkedRetentionMax = 30 * 24 * time.Hour
	// ParkedUndeliveredSharedMax is the number of dead letters, in the groups without a limit of their own, beyond which
	// those that were never delivered are shed.
	ParkedUndeliveredSharedMax = 32_000_000
	// ParkedUndeliveredBytesDefault applies below feature level 11 only: it limits the bytes of those in one such group.
	ParkedUndeliveredBytesDefault = 1 << 30
	// ParkedUndeliveredSharedBytes likewise limits those of all such groups together.
	ParkedUndeliveredSharedBytes = 4 << 30
	// ParkedOverheadBytes is what each of them counts beyond its size.
	ParkedOverheadBytes = 128
	// ParkedForecast is how far ahead the warning about that limit counts the backlog's expiries.
	ParkedForecast = 6 * time.Hour
	// ParkedPerCommandMax bounds the dead letters that one redrive or drop command handles. An HTTP request runs as many commands as it needs.
	ParkedPerCommandMax = 1000
	// DeploymentsPerGroupMax bounds the deployments for which one group keeps a position.
	DeploymentsPerGroupMax = 4096
	// KeyLookAheadMax bounds the unacknowledged messages among which an ordered, fair or key-limited group chooses. Later messages wait.
	KeyLookAheadMax = 4_000_000
	// HandoffsMax bounds the handoffs of one message in one group. Further ones count as failed deliveries.
	HandoffsMax = 10_000
	// ExpiredLeasesMax is the number of expired leases in a row after which a worker makes a message a dead letter.
	ExpiredLeasesMax = 5
	// InterruptionsMax bounds the deliveries of one message that a worker's stop ends without their counting as failed.
	InterruptionsMax = 3
	// BufferedMax is how long after its request a message that was received ahead may wait for a slot.
	BufferedMax = 200 * time.Millisecond
	// BufferedDeliveriesMin is the lowest maxDeliveries with which a group lets workers receive ahead.
	BufferedDeliveriesMin = 5
)

// Delays.
const (
	// MaturePerEntryMax bounds the delayed messages that one log entry makes visible.
	MaturePerEntryMax = 1000
	// DropPerEntryMax bounds the messages that one log entry checks at the start of a topic with dropAcknowledged.
	DropPerEntryMax = 1000
	// DelayedChangesMax bounds the rescheduled messages of one topic that are still delayed. All topics together may have twice as many, and a
	// topic must leave as many of those free as it uses.
	DelayedChangesMax = 100_000
)

// Large messages.
const (
	// LargeMessageBytesMax bounds the body of a message that is uploaded in parts.
	LargeMessageBytesMax = 100 << 20
	// PartBytes is the size of each part of a large message except the last.
	PartBytes = 256 << 10
	// PartBytesBesideOthers is the rate, per second and CPU, at which a node delivers large messages while other clients publish.
	PartBytesBesideOthers = 64 << 20
	// UploadsPerNodeMax bounds the large messages that one node is receiving at a time.
	UploadsPerNodeMax = 32
	// UploadIdleMax is the cluster time without a new part after which an upload is aborted.
	UploadIdleMax = 60 * time.Second
)

// Valkey clients.
const (
	// ClientNameBytesMax bounds a Valkey connection's name, library name and library version.
	ClientNameBytesMax = 1 << 10
	// RememberedBytesMax bounds the channels, patterns, watched keys, tracked prefixes and tracked key hashes of one Valkey connection.
	RememberedBytesMax = 4 << 20
	// BroadcastBytesMax bounds the channel name of a PUBLISH, and below feature level 5 the message together with it.
	BroadcastBytesMax = 4 << 20
)

// Nodes.
const (
	// JoinTokenLifeMax bounds the lifetime of a join token.
	JoinTokenLifeMax = 7 * 24 * time.Hour
)

// Documents: replicated configuration.
const (
	// DocumentBytesMax bounds a document: one item of replicated configuration, such as a token or a push subscription.
	DocumentBytesMax = 64 << 10
	// DocumentKeyBytesMax bounds a document's key.
	DocumentKeyBytesMax = 1 << 10
	// DocumentTableBytesMax bounds the name of a table of documents.
	DocumentTableBytesMax = 256
	// DocumentsPerTableMax bounds the documents of one table.
	DocumentsPerTableMax = 10_000
	// SealsMax bounds the topics of one cell that have a seal. Those of deleted topics are evicted.
	SealsMax = 100_000
	// DocumentTablesMax bounds the tables of documents.
	DocumentTablesMax = 64
)
