// Package wire defines the formats that the HTTP server and its clients share: header names, media types, the JSON documents of /v1, and
// the compact framing of message batches.
//
// This package is part of Tercet's implementation. Applications should use server/client or server/node.
package wire

import (
	"encoding/json"
	"time"

	"tercet.dev/tercet/engine/settings"
)

// Header names in canonical form, so that they can index an http.Header directly.
const (
	HeaderRetention      = "Vqs-Retention-Seconds"
	HeaderDelay          = "Vqs-Delay-Seconds"
	HeaderIdempotencyKey = "Vqs-Idempotency-Key"
	HeaderDeployment     = "Vqs-Deployment-Id"
	HeaderRouting        = "Vqs-Routing"
	HeaderMaxMessages    = "Vqs-Max-Messages"
	HeaderVisibility     = "Vqs-Visibility-Timeout-Seconds"
	HeaderMaxConcurrency = "Vqs-Max-Concurrency"
	HeaderCursorFallback = "Vqs-Cursor-Fallback"

	HeaderMessageID     = "Vqs-Message-Id"
	HeaderReceipt       = "Vqs-Receipt-Handle"
	HeaderDeliveryCount = "Vqs-Delivery-Count"
	HeaderTimestamp     = "Vqs-Timestamp"
	HeaderExpiresAt     = "Vqs-Expires-At"

	HeaderDurability = "Tercet-Durability"
	HeaderWait       = "Tercet-Wait-Seconds"
	HeaderZones      = "Tercet-Zones"
	HeaderPosition   = "Tercet-Position"
	HeaderTerm       = "Tercet-Term"
	HeaderWarning    = "Tercet-Warning"

	HeaderRequestID = "X-Request-Id"
)

// FollowDeployment is the deployment of the messages that are sent with Vqs-Routing: follow. A receive with that header asks for it, and an
// application's current deployment gets its pushes.
const FollowDeployment = "tercet-follow"

// HandedOver is the suffix of a receipt handle that was pushed, or whose message follows. A consumer of any deployment may
// acknowledge, extend or release a message with such a handle.
const HandedOver = "~"

// Media types.
const (
	MediaJSON      = "application/json"
	MediaNDJSON    = "application/x-ndjson"
	MediaMultipart = "multipart/mixed"
	// MediaBatch is the compact framing (see Reader).
	MediaBatch = "application/vnd.tercet.batch"
	// MediaOctets is the content type of a message that was sent without one.
	MediaOctets = "application/octet-stream"
)

// TimeFormat is how times are written: UTC with milliseconds.
const TimeFormat = "2006-01-02T15:04:05.000Z"

// AppendTime appends a Unix time in milliseconds in TimeFormat. It avoids Time.AppendFormat, which for a delivery's two timestamps would
// cost as much as all its other headers.
func AppendTime(b []byte, ms int64) []byte {
	t := time.UnixMilli(ms).UTC()
	year, month, day := t.Date()
	if year < 0 || year > 9999 {
		return t.AppendFormat(b, TimeFormat)
	}
	hour, minute, second := t.Clock()
	b = appendDigits(b, 4, year, '-')
	b = appendDigits(b, 2, int(month), '-')
	b = appendDigits(b, 2, day, 'T')
	b = appendDigits(b, 2, hour, ':')
	b = appendDigits(b, 2, minute, ':')
	b = appendDigits(b, 2, second, '.')
	return appendDigits(b, 3, t.Nanosecond()/int(time.Millisecond), 'Z')
}

// appendDigits appends v as n zero-padded digits, followed by the byte end.
func appendDigits(b []byte, n, v int, end byte) []byte {
	at := len(b)
	b = append(b, "0000"[:n]...)
	for i := at + n - 1; i >= at; i-- {
		b[i] = byte('0' + v%10)
		v /= 10
	}
	return append(b, end)
}

// Error is the body of every error response.
type Error struct {
	Error string `json:"error"`
	// Code is the stable identifier to branch on.
	Code string `json:"code"`
	// Outcome is "none" if the request had no effect and never will, and "unknown" if it may have had one.
	Outcome   string `json:"outcome"`
	Hint      string `json:"hint"`
	RequestID string `json:"requestId"`

	// CurrentInflight is the group's number of messages in flight, and MaxConcurrency its limit. They are set for the error codes
	// concurrency_limit and unsettled_limit.
	CurrentInflight int `json:"currentInflight,omitempty"`
	MaxConcurrency  int `json:"maxConcurrency,omitempty"`
	// OriginalMessageID is the ID of the message that a duplicate repeats. It is set for the error code duplicate.
	OriginalMessageID string `json:"originalMessageId,omitempty"`
	// CoalescedCount is the number of messages that an acknowledgement must cover. It is set for the error code
	// concurrency_coalesced_pending.
	CoalescedCount int `json:"coalescedCount,omitempty"`
	// MessageExpiresAt is when the message expires, and RequestedExpiresAt when the extended lease would have ended. They are set for the
	// error code extend_past_expiry.
	MessageExpiresAt   string `json:"messageExpiresAt,omitempty"`
	RequestedExpiresAt string `json:"requestedExpiresAt,omitempty"`
}

// Sent is the response to a send.
type Sent struct {
	MessageID string `json:"messageId"`
	// Duplicate is set if an earlier message has the idempotency key, so that this one was not stored.
	Duplicate bool `json:"duplicate,omitempty"`
}

// BatchResult is one element of Batch.
type BatchResult struct {
	// Status is "sent" or "failed".
	Status    string `json:"status"`
	MessageID string `json:"messageId,omitempty"`
	Duplicate bool   `json:"duplicate,omitempty"`
	// StatusCode is the HTTP status of a message that failed. It and the fields below are set only if Status is "failed".
	StatusCode int    `json:"statusCode,omitempty"`
	Code       string `json:"code,omitempty"`
	Error      string `json:"error,omitempty"`
	Hint       string `json:"hint,omitempty"`
	Retryable  bool   `json:"retryable,omitempty"`
}

// Batch is the JSON response to a batch: one result per message, in order.
type Batch struct {
	Results []BatchResult `json:"results"`
}

// Extend is the body of a visibility change.
type Extend struct {
	VisibilityTimeoutSeconds int64 `json:"visibilityTimeoutSeconds"`
	// Release ends the lease, and VisibilityTimeoutSeconds is then the delay before redelivery. Reason is stored as the message's last
	// error.
	Release bool   `json:"release,omitempty"`
	Reason  string `json:"reason,omitempty"`
}

// Leases is the body of a request that acknowledges, extends or releases several leases. An acknowledgement sets only ReceiptHandles.
type Leases struct {
	ReceiptHandles []string `json:"receiptHandles"`
	// VisibilityTimeoutSeconds is the new duration of every listed lease. Release and Reason also apply to all of them, as in Extend.
	VisibilityTimeoutSeconds *int64 `json:"visibilityTimeoutSeconds,omitempty"`
	Release                  bool   `json:"release,omitempty"`
	Reason                   string `json:"reason,omitempty"`
}

// Settled is the response to a request that acknowledges, extends or releases several leases.
type Settled struct {
	Succeeded int             `json:"succeeded"`
	Failed    []SettleFailure `json:"failed"`
}

// SettleFailure says why one lease was not changed. Code is the error code that a request for that lease alone would return.
type SettleFailure struct {
	ReceiptHandle string `json:"receiptHandle"`
	Code          string `json:"code"`
	Error         string `json:"error"`
}

// Message is one line of an NDJSON receive. Body is base64 on the wire.
type Message struct {
	MessageID     string `json:"messageId"`
	ReceiptHandle string `json:"receiptHandle"`
	DeliveryCount uint32 `json:"deliveryCount"`
	HandoffCount  uint32 `json:"handoffCount,omitempty"`
	// Attempt is as in HeaderAttempt.
	Attempt   uint32 `json:"attempt,omitempty"`
	Timestamp string `json:"timestamp"`
	// ExpiresAt is omitted if the message never expires.
	ExpiresAt   string `json:"expiresAt,omitempty"`
	ContentType string `json:"contentType"`
	// Headers are the application and trace headers the message was sent with; several of one name are joined with commas.
	Headers map[string]string `json:"headers,omitempty"`
	Body    []byte            `json:"body"`
}

// Node is the response to GET /v1/node.
type Node struct {
	ID           string `json:"id"`
	Zone         string `json:"zone"`
	Role         string `json:"role"`
	Incarnation  string `json:"incarnation"`
	AppliedIndex uint64 `json:"appliedIndex"`
	// StateHash is the hash of the replicated state at AppliedIndex, 16 hexadecimal digits.
	StateHash string `json:"stateHash"`
	Version   string `json:"version"`
	Draining  bool   `json:"draining"`
}

// Cluster is the response to GET /v1/cluster.
type Cluster struct {
	ClusterID  string   `json:"clusterId"`
	Term       uint64   `json:"term"`
	Leader     string   `json:"leader"`
	Durability string   `json:"durability"`
	InSync     []string `json:"inSync"`
	// Level is the feature level. Features of a higher level stay off, so that nodes of older releases remain compatible.
	Level uint32        `json:"featureLevel"`
	Nodes []ClusterNode `json:"nodes"`
	// Health is "ok", "degraded", "electing" or "no_quorum". Unless it is "ok", Hint gives the cause and the remedy. A
	// gateway reports neither.
	Health string `json:"health,omitempty"`
	Hint   string `json:"hint,omitempty"`
	// IntendedZones is how many zones durability "all" requires.
	IntendedZones int `json:"intendedZones,omitempty"`
	// VirtualTime is the cluster's date, if its clock is virtual.
	VirtualTime time.Time `json:"virtualTime,omitzero"`
}

// Zones is the body of PUT /v1/cluster/zones.
type Zones struct {
	Zones int `json:"zones"`
}

// ClusterNode is one member in Cluster.
type ClusterNode struct {
	ID          string `json:"id"`
	Zone        string `json:"zone"`
	Incarnation string `json:"incarnation"`
	HTTP        string `json:"http"`
	Peer        string `json:"peer"`
	Valkey      string `json:"valkey"`
	Role        string `json:"role"`
	InSync      bool   `json:"inSync"`
	MatchIndex  uint64 `json:"matchIndex"`
	// DiskFree is the free space that the member last reported, or 0 if unknown.
	DiskFree int64 `json:"diskFree"`
	// DiskFull is set when DiskFree is below the member's reserve.
	DiskFull bool `json:"diskFull,omitempty"`
	// Divergence, if not empty, says how the member's replica differs from others.
	Divergence string `json:"divergence,omitempty"`
	// LevelMax is the highest feature level that the member's release supports, or 0 if unknown.
	LevelMax uint32 `json:"featureLevelMax"`
	// Unreachable is set when the responding node cannot reach the member. Role is then the last one known.
	Unreachable bool `json:"unreachable,omitempty"`
	// LacksRevocation is set until the member has confirmed a revocation that it missed.
	LacksRevocation bool `json:"lacksRevocation,omitempty"`
	// Repair, if not empty, describes an unfinished repair of the member's store or log. RepairAttempts counts its starts.
	Repair         string `json:"repair,omitempty"`
	RepairAttempts int    `json:"repairAttempts,omitempty"`
	// SlowDisk, if not empty, compares the member's slow disk with the others'.
	SlowDisk string `json:"slowDisk,omitempty"`
	// CatchUp is set while the member is far behind and reachable.
	CatchUp CatchUp `json:"catchUp,omitzero"`
}

// CatchUp is a member's progress in catching up.
type CatchUp struct {
	// Step is "copy" or "verify" of a snapshot, or "replay" of the log.
	Step string `json:"step"`
	// DoneBytes and TotalBytes measure that step. TotalBytes can grow, and is 0 while it is unknown.
	DoneBytes  int64 `json:"doneBytes"`
	TotalBytes int64 `json:"totalBytes"`
}

// Member names a node in a membership request.
type Member struct {
	ID string `json:"id"`
}

// Advance is the body of POST /v1/clock/advance.
type Advance struct {
	Seconds int64 `json:"seconds"`
	// WaitSeconds is how long the virtual clock pauses, each time messages become due, for consumers to acknowledge or release them
	// (default 2).
	WaitSeconds *int64 `json:"waitSeconds,omitempty"`
}

// Topics is the response to GET /v1/topics. Next, when set, is the ?after= of the next page.
type Topics struct {
	Topics []Topic `json:"topics"`
	Next   string  `json:"next,omitempty"`
}

// Topic describes a topic.
type Topic struct {
	Name string `json:"name"`
	// FirstOffset is the lowest offset that may still be stored, NextOffset the one the next message gets.
	FirstOffset uint64 `json:"firstOffset"`
	NextOffset  uint64 `json:"nextOffset"`
	// Stored counts the visible messages that have neither expired nor been removed.
	Stored uint64 `json:"stored"`
	// StoredBytes is the approximate size of the topic's visible and delayed messages and dead letters. A gateway does not report it.
	StoredBytes uint64 `json:"storedBytes,omitempty"`
	// Published and PublishedBytes count everything ever published.
	Published      uint64 `json:"published"`
	PublishedBytes uint64 `json:"publishedBytes"`
	Groups         int    `json:"groups"`
	// Delayed counts messages that are not visible yet.
	Delayed uint64 `json:"delayed"`
	// OldestAt is when the oldest stored message was published.
	OldestAt string        `json:"oldestAt,omitempty"`
	Settings TopicSettings `json:"settings"`
}

// TopicRetention is the part of TopicSettings that a publisher may read.
type TopicRetention struct {
	RetentionDefaultSeconds int64 `json:"retentionDefaultSeconds"`
	RetentionMaxSeconds     int64 `json:"retentionMaxSeconds"`
}

// TopicSettings are a topic's configuration. 0 means that the cluster's default or limit applies.
type TopicSettings struct {
	Paused                  bool   `json:"paused"`
	RetentionDefaultSeconds int64  `json:"retentionDefaultSeconds"`
	RetentionMaxSeconds     int64  `json:"retentionMaxSeconds"`
	MessageBytesMax         int64  `json:"messageBytesMax"`
	DepthMax                uint64 `json:"depthMax"`
	// DropAcknowledged removes a message once every group has acknowledged it, instead of keeping it until it expires.
	DropAcknowledged bool `json:"dropAcknowledged"`
	// Extra holds the settings that have no struct field. In JSON they are ordinary members of the same object.
	Extra settings.Extra `json:"-"`
}

// MarshalJSON implements json.Marshaler.
func (s TopicSettings) MarshalJSON() ([]byte, error) { return s.document().MarshalJSON() }

// UnmarshalJSON implements json.Unmarshaler.
func (s *TopicSettings) UnmarshalJSON(data []byte) error { return s.document().UnmarshalJSON(data) }

func (s *TopicSettings) document() *settings.Document {
	type fields TopicSettings
	return &settings.Document{Table: settings.Topics, Struct: (*fields)(s)}
}

// Groups is the response to GET /v1/topics/{topic}/groups. Next, when set, is the ?after= of the next page.
type Groups struct {
	Groups []Group `json:"groups"`
	Next   string  `json:"next,omitempty"`
}

// Group describes a consumer group.
type Group struct {
	Topic string `json:"topic"`
	Name  string `json:"name"`
	// NextOffset is the group's cursor: the next offset to read.
	NextOffset uint64 `json:"nextOffset"`
	// Depth is the sum of Ready (undelivered, or redriven), Held (the same, but waiting for their keys), Inflight (leased) and Returned (lease
	// ended without an acknowledgement). Parked counts the dead letters.
	Depth    uint64 `json:"depth"`
	Ready    uint64 `json:"ready"`
	Held     uint64 `json:"held,omitempty"`
	Inflight int    `json:"inflight"`
	Returned int    `json:"returned"`
	Parked   int    `json:"parked"`
	// Delivered, Redelivered and Acknowledged are totals since the group was created.
	Delivered    uint64 `json:"delivered"`
	Redelivered  uint64 `json:"redelivered"`
	Acknowledged uint64 `json:"acknowledged"`
	// Cancelled counts the messages that were cancelled in the group. They are neither acknowledged nor lost.
	Cancelled uint64 `json:"cancelled"`
	// Lost counts the messages that left the group without an acknowledgement. LastLostAt is the approximate time
	// of the last loss other than by a purge, seek or drop. It is empty if the leader has seen none since it started.
	Lost         uint64            `json:"lost"`
	LostByReason map[string]uint64 `json:"lostByReason,omitempty"`
	LastLostAt   string            `json:"lastLostAt,omitempty"`
	// RateLimited is set while messages wait for the group's rate or keyRate.
	RateLimited bool `json:"rateLimited,omitempty"`
	// RetryDue is set while a message that was delivered before waits only for a consumer.
	RetryDue bool `json:"retryDue,omitempty"`
	// ParkedUndeliveredBytes is the size of the unfinished messages that were parked before their first delivery.
	ParkedUndeliveredBytes uint64 `json:"parkedUndeliveredBytes,omitempty"`
	// ParkedUndeliveredPercent is their share of parkedUndeliveredBytesMax, with an estimate of the backlog that expires within six hours.
	ParkedUndeliveredPercent uint64 `json:"parkedUndeliveredPercent,omitempty"`
	// ParkedExpiresAt is the earliest expiry of a dead letter.
	ParkedExpiresAt string `json:"parkedExpiresAt,omitempty"`
	// KeyExpiresAt is the earliest expiry of a held message that has used three quarters of its retention.
	KeyExpiresAt string `json:"keyExpiresAt,omitempty"`
	// OldestAt is when the group's oldest unacknowledged message was published.
	OldestAt string `json:"oldestAt,omitempty"`
	// Settings are the effective settings. With push subscriptions, they combine OwnSettings and SubscriptionSettings.
	Settings             GroupSettings  `json:"settings"`
	OwnSettings          *GroupSettings `json:"ownSettings,omitempty"`
	SubscriptionSettings *GroupSettings `json:"subscriptionSettings,omitempty"`
	// Rates is set only when a single group is requested.
	Rates *GroupRates `json:"rates,omitempty"`
}

// GroupRates are a group's recent rates, as observed by the responding node.
type GroupRates struct {
	// OverSeconds is the period over which the rates were measured.
	OverSeconds float64 `json:"overSeconds"`
	// ArrivalPerSecond counts messages that became visible, DrainPerSecond acknowledgements, ReachedPerSecond first
	// deliveries.
	ArrivalPerSecond float64 `json:"arrivalPerSecond"`
	DrainPerSecond   float64 `json:"drainPerSecond"`
	ReachedPerSecond float64 `json:"reachedPerSecond"`
	// SecondsToDrain estimates the time until the backlog is empty at the current rates. It is omitted if the backlog is not shrinking.
	SecondsToDrain *float64 `json:"secondsToDrain,omitempty"`
	// Delayed counts messages of the topic that are not visible yet.
	Delayed uint64 `json:"delayed"`
	// ExpiringUnreached estimates how many undelivered messages will expire before the group receives them, at its current rate of first
	// deliveries (ReachedPerSecond). For a paused group that rate is 0.
	ExpiringUnreached uint64 `json:"expiringUnreached"`
}

// GroupSettings are a consumer group's configuration.
type GroupSettings struct {
	Paused bool `json:"paused"`
	// MaxDeliveries limits the deliveries of a message; 0 is unlimited.
	MaxDeliveries uint32 `json:"maxDeliveries"`
	// Park says whether a message that runs out of time or deliveries becomes a dead letter.
	Park settings.Choice `json:"park"`
	// ParkedRetentionSeconds is the minimum time for which a dead letter is kept; 0 is seven days.
	ParkedRetentionSeconds int64 `json:"parkedRetentionSeconds"`
	InitialDelaySeconds    int64 `json:"initialDelaySeconds"`
	// MaxConcurrency bounds the messages under lease, 0 for no bound.
	MaxConcurrency int `json:"maxConcurrency"`
	// PendingSeconds is the lease duration for deliveries to Valkey clients. With 0 they stay pending indefinitely.
	PendingSeconds int64 `json:"pendingSeconds"`
	// DeploymentID is the default for receives that name no deployment. ExcludeDeployments are hidden from such receives.
	DeploymentID       string   `json:"deploymentId"`
	ExcludeDeployments []string `json:"excludeDeployments"`
	// Ordered delivers the messages of each key one at a time, in publish order. Fair lets keys take turns. KeyConcurrency bounds the
	// messages of each key under lease, 0 for no bound.
	Ordered        bool `json:"ordered"`
	Fair           bool `json:"fair"`
	KeyConcurrency int  `json:"keyConcurrency"`
	// Extra holds the settings that have no struct field. In JSON they are ordinary members of the same object.
	Extra settings.Extra `json:"-"`
}

// MarshalJSON implements json.Marshaler.
func (s GroupSettings) MarshalJSON() ([]byte, error) { return s.document().MarshalJSON() }

// UnmarshalJSON implements json.Unmarshaler.
func (s *GroupSettings) UnmarshalJSON(data []byte) error { return s.document().UnmarshalJSON(data) }

func (s *GroupSettings) document() *settings.Document {
	type fields GroupSettings
	return &settings.Document{Table: settings.Groups, Struct: (*fields)(s)}
}

// Start is a position in a topic.
type Start struct {
	// At is "beginning" (the default), "end", "time", "message" or "id".
	At string `json:"at,omitempty"`
	// Time is used with At "time": the group starts at the first message published at or after it.
	Time string `json:"time,omitempty"`
	// With At "message", ID is the first message to deliver. With At "id", it is a Valkey stream ID, and delivery starts after it.
	ID string `json:"id,omitempty"`
}

// NewGroup is the body of PUT /v1/topics/{topic}/groups/{group}.
type NewGroup struct {
	Start    Start           `json:"start,omitzero"`
	Settings json.RawMessage `json:"settings,omitempty"`
}

// Parked is the response to GET /v1/topics/{topic}/groups/{group}/parked. Next is the ?from= of the next page, or 0 at the end.
type Parked struct {
	Messages []ParkedMessage `json:"messages"`
	Next     uint64          `json:"next"`
}

// ParkedMessage is a dead letter.
type ParkedMessage struct {
	BrowsedMessage
	Deliveries uint32 `json:"deliveries"`
	ParkedAt   string `json:"parkedAt"`
	// Reason is how the last delivery ended: "lease_expired", "released", "rejected", "max_deliveries" or "expired".
	Reason string `json:"reason,omitempty"`
	// LastError is the consumer's error text for the last delivery, or a description of Reason if it gave none.
	LastError string `json:"lastError,omitempty"`
	// FirstError is the earliest error text, if that is another.
	FirstError string `json:"firstError,omitempty"`
}

// ParkedChange is the body of …/parked/redrive and …/parked/drop. It selects the dead letters that match all of its conditions.
type ParkedChange struct {
	MessageIDs []string `json:"messageIds,omitempty"`
	// Error matches a substring of the last error.
	Error string `json:"error,omitempty"`
	// Key is a message key.
	Key *string `json:"key,omitempty"`
	// Since and Until bound when the message became a dead letter.
	Since string `json:"since,omitempty"`
	Until string `json:"until,omitempty"`
	// All confirms that a request without conditions should affect every dead letter.
	All bool `json:"all,omitempty"`
	// Max bounds the messages that are changed, 0 for no bound.
	Max    int  `json:"max,omitempty"`
	DryRun bool `json:"dryRun,omitempty"`
	// RatePerSecond limits a redrive to this many messages a second; 0 redrives all at once.
	RatePerSecond int `json:"ratePerSecond,omitempty"`
}

// ParkedChanged is the response to a request that redrives or drops dead letters.
type ParkedChanged struct {
	Count  int64 `json:"count"`
	DryRun bool  `json:"dryRun"`
	// Warning is set if some of the redriven messages go to pruned code or to nobody, or have run in another group.
	Warning string `json:"warning,omitempty"`
}

// Move is the body of PATCH on a delayed message. DelaySeconds counts from now.
type Move struct {
	DelaySeconds *int64 `json:"delaySeconds"`
}

// Timeline is the response to GET /v1/topics/{topic}/messages/{id}: what has happened to the message.
type Timeline struct {
	MessageID string `json:"messageId"`
	Topic     string `json:"topic"`
	// State is "delayed", or "visible" once the message is in the log. It is "gone" for a duplicate whose original the topic no longer has.
	// It is "replaced" if a later message with its debounce key has replaced it.
	State string `json:"state"`
	// DuplicateOf is set if the message was deduplicated by its idempotency key. The other fields then describe the original.
	DuplicateOf  string            `json:"duplicateOf,omitempty"`
	Offset       uint64            `json:"offset"`
	PublishedAt  string            `json:"publishedAt"`
	VisibleAt    string            `json:"visibleAt,omitempty"`
	ExpiresAt    string            `json:"expiresAt,omitempty"`
	ContentType  string            `json:"contentType"`
	DeploymentID string            `json:"deploymentId,omitempty"`
	Headers      map[string]string `json:"headers,omitempty"`
	Bytes        int64             `json:"bytes"`
	// Body is set only by GET /v1/messages/{id}, and not for a large message. It is base64 on the wire.
	Body []byte `json:"body,omitempty"`
	// CRC32C is the checksum of the body, 8 hexadecimal digits.
	CRC32C string          `json:"crc32c"`
	Groups []GroupTimeline `json:"groups"`
	// Zones is set with ?verify=true, and has the size and checksum of the message as each node read it from its own disk.
	Zones []ZoneCopy `json:"zones,omitempty"`
	// Verified is present with ?verify=true, and is true if all nodes hold the same bytes.
	Verified *bool `json:"verified,omitempty"`
	// ReplacedBy is the ID of the message that replaced this one, at ReplacedAt. Of this one, only the IDs are then known.
	ReplacedBy string `json:"replacedBy,omitempty"`
	ReplacedAt string `json:"replacedAt,omitempty"`
}

// GroupTimeline is a message's state and delivery history in one group.
type GroupTimeline struct {
	Group string `json:"group"`
	// GroupPath is the percent-encoded name, if that is not UTF-8 and so does not survive in Group.
	GroupPath string `json:"groupPath,omitempty"`
	// Aliases are the names of the renamed consumers that have kept this group.
	Aliases []string `json:"aliases,omitempty"`
	// State is delayed, ready, leased, waiting, parked, acknowledged, cancelled, lost or finished (one of those three).
	State      string `json:"state"`
	Deliveries uint32 `json:"deliveries"`
	// Consumer is the current or last holder: a Valkey consumer's name, or "tercet:http" for any HTTP or push consumer.
	Consumer string `json:"consumer,omitempty"`
	// By identifies the HTTP receiver: a token's name, the client's address if there are no tokens, or a push subscription's ID. It is
	// known only for recent deliveries.
	By       string `json:"by,omitempty"`
	LeasedAt string `json:"leasedAt,omitempty"`
	// LeasedUntil is the end of the last lease. For an acknowledged message it is the time of the acknowledgement.
	LeasedUntil string `json:"leasedUntil,omitempty"`
	NextAt      string `json:"nextAt,omitempty"`
	ParkedAt    string `json:"parkedAt,omitempty"`
	// Reason is why the message became a dead letter, as in ParkedMessage, or why it was lost.
	Reason string `json:"reason,omitempty"`
	// LastError is the error text of the last release. For a dead letter it is as in ParkedMessage.
	LastError string `json:"lastError,omitempty"`
	// FirstError is the earliest error text, if that is another.
	FirstError string `json:"firstError,omitempty"`
	// RedrivenAt is the time of the last redrive, and EndedAt that of a cancellation or drop. They are known only for recent ones.
	RedrivenAt string `json:"redrivenAt,omitempty"`
	EndedAt    string `json:"endedAt,omitempty"`
}

// ZoneCopy is one node's copy of a message.
type ZoneCopy struct {
	Node   string `json:"node"`
	Zone   string `json:"zone"`
	Bytes  int64  `json:"bytes"`
	CRC32C string `json:"crc32c"`
	// Same is set if the size and checksum match the published message. Error says why the copy could not be read.
	Same  bool   `json:"same"`
	Error string `json:"error,omitempty"`
}

// Messages is the response to GET /v1/topics/{topic}/messages. Next and After are the ?from= and ?after= of the next page. The last page
// has neither.
type Messages struct {
	Messages []BrowsedMessage `json:"messages"`
	Next     uint64           `json:"next"`
	// After is set in a list of delayed messages, and when a search stopped within a large message.
	After string `json:"after,omitempty"`
	// Searched is set only with ?text=. It counts the bodies that this request searched.
	Searched *int `json:"searched,omitempty"`
}

// BrowsedMessage is a stored message, independent of any group. Body is base64 on the wire.
type BrowsedMessage struct {
	MessageID    string            `json:"messageId"`
	Offset       uint64            `json:"offset"`
	Timestamp    string            `json:"timestamp"`
	ExpiresAt    string            `json:"expiresAt,omitempty"`
	ContentType  string            `json:"contentType"`
	DeploymentID string            `json:"deploymentId,omitempty"`
	Headers      map[string]string `json:"headers,omitempty"`
	Bytes        int64             `json:"bytes"`
	// VisibleAt is when a delayed message is due.
	VisibleAt string `json:"visibleAt,omitempty"`
	// Body is omitted for a large message, or if it was not requested.
	Body []byte `json:"body,omitempty"`
}

// NodeAuthority is the response to GET /v1/cluster/authority. It describes the CA that signs the nodes' peer certificates.
type NodeAuthority struct {
	// Fingerprint is the SHA-256 of the CA's certificate, in hexadecimal.
	Fingerprint string    `json:"fingerprint"`
	ExpiresAt   time.Time `json:"expiresAt"`
	// Rotating is set while the CA is being replaced. WaitingFor lists the members that the rotation is waiting for.
	Rotating   bool     `json:"rotating"`
	WaitingFor []string `json:"waitingFor"`
}

// JoinTokens is the response to GET /v1/cluster/tokens.
type JoinTokens struct {
	Tokens []JoinToken `json:"tokens"`
}

// JoinToken describes a single-use token with which one node can join the cluster.
type JoinToken struct {
	ID        string    `json:"id"`
	Node      string    `json:"node"`
	CreatedAt time.Time `json:"createdAt"`
	ExpiresAt time.Time `json:"expiresAt"`
	Used      bool      `json:"used"`
}

// NewJoinToken is the body of POST /v1/cluster/tokens.
type NewJoinToken struct {
	Node string `json:"node"`
	// TTLSeconds is the token's lifetime; 0 means one hour.
	TTLSeconds int64 `json:"ttlSeconds,omitempty"`
}

// CreatedJoinToken is the response to POST /v1/cluster/tokens.
type CreatedJoinToken struct {
	JoinToken
	// Token is the secret to start the node with. It is returned only once.
	Token string `json:"token"`
}

// Tokens is the response to GET /v1/tokens.
type Tokens struct {
	Tokens []Token `json:"tokens"`
}

// Token describes a bearer token, without its secret.
type Token struct {
	Name   string      `json:"name"`
	Scopes []string    `json:"scopes"`
	Limits TokenLimits `json:"limits,omitzero"`
	// Source is "cluster" for a token created with POST /v1/tokens, or "configuration" for one from the node's configuration file.
	Source    string    `json:"source"`
	CreatedAt time.Time `json:"createdAt,omitzero"`
	ExpiresAt time.Time `json:"expiresAt,omitzero"`
}

// TokenLimits are a token's rate limits and daily quota.
type TokenLimits struct {
	RequestsPerSecond float64 `json:"requestsPerSecond,omitempty"`
	Burst             int     `json:"burst,omitempty"`
	BytesPerSecond    int64   `json:"bytesPerSecond,omitempty"`
	BytesPerDay       int64   `json:"bytesPerDay,omitempty"`
}

// NewToken is the body of POST /v1/tokens.
type NewToken struct {
	Name   string      `json:"name"`
	Scopes []string    `json:"scopes"`
	Limits TokenLimits `json:"limits,omitzero"`
	// SHA256 is the hexadecimal hash of a secret that the client chose. If it is omitted, the server generates a secret.
	SHA256    string    `json:"sha256,omitempty"`
	ExpiresAt time.Time `json:"expiresAt,omitzero"`
}

// CreatedToken is the response to POST /v1/tokens.
type CreatedToken struct {
	Token
	// Secret is the bearer token itself, returned only once. It is empty if the client chose it.
	Secret string `json:"secret,omitempty"`
}
