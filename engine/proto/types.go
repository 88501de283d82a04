package proto

import (
	"time"

	"tercet.dev/tercet/engine/proto/notify"
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/internal/errs"
)

// Stamp holds the two timestamps of a Raft entry, in milliseconds, set by the leader that proposed it. Neither decreases from one entry to
// the next.
type Stamp struct {
	// Cluster is the clock for leases, delays, retention and idempotency keys. It advances with the leader's monotonic clock and is not a
	// date.
	Cluster int64
	// Wall is Unix time, used for the timestamps that clients see and for stream IDs.
	Wall int64
}

// NodeID is a member's identity: its name and the incarnation of its data directory ("n1.5f3a…").
type NodeID string

// SessionID identifies a client session, in which one node process numbers its commands so that a retry is applied only once. Zero means no
// session: the command is applied each time it appears.
type SessionID uint64

// StreamID is a position in a topic's log as Valkey clients see it ("ms-seq"). It strictly increases.
type StreamID struct{ Ms, Seq uint64 }

// MessageID is a message's permanent ID: the position in the Raft log at which it was published.
type MessageID struct {
	Shard uint16
	// Index is the raft index of the entry, Pos the message's position among the messages of that entry.
	Index uint64
	Pos   uint32
	Kind  MessageKind
	// OriginalIndex, OriginalPos and OriginalKind identify the message that was first published with the same idempotency key. They are set
	// only for KindDuplicate.
	OriginalIndex uint64
	OriginalPos   uint32
	OriginalKind  MessageKind
}

// Original returns the ID of the message that id duplicates, or id itself if it is not a duplicate.
func (id MessageID) Original() MessageID {
	if id.Kind != KindDuplicate {
		return id
	}
	return MessageID{Shard: id.Shard, Index: id.OriginalIndex, Pos: id.OriginalPos, Kind: id.OriginalKind}
}

// MessageKind tells how a message was published.
type MessageKind uint8

const (
	// KindPlain is a message that is visible from the moment it is published.
	KindPlain MessageKind = 1
	// KindDelayed is a message published with a delay.
	KindDelayed MessageKind = 2
	// KindDuplicate is a publish that an idempotency key dropped.
	KindDuplicate MessageKind = 3
)

// Kind is a command's type on the wire. Numbers are append-only.
type Kind uint8

// The command kinds.
const (
	CmdInit        Kind = 1 // cluster id, secret and first feature level, once
	CmdOpenSession Kind = 2
	CmdTick        Kind = 3 // only advances the clocks
	CmdPublish     Kind = 4
	CmdReceive     Kind = 5
	CmdReceiveID   Kind = 6
	CmdSettle      Kind = 7 // acknowledge, extend, release: by receipt
	CmdShrink      Kind = 8
	CmdExpand      Kind = 9
	CmdAdvance     Kind = 10 // virtual clock
	CmdLevel       Kind = 11 // feature level
)

// Command is one request as it travels in a raft entry. Encoded commands start with kind and version.
type Command interface {
	Kind() Kind
	// AppendTo appends the encoded command to b.
	AppendTo(b []byte) []byte
}

// Publish appends messages to a topic, all or none.
type Publish struct {
	Topic    string
	Messages []NewMessage
}

// NewMessage is one message to be published.
type NewMessage struct {
	ContentType string
	// Headers are application and trace headers, in order, names in lower case.
	Headers   []Header
	Retention time.Duration // whole seconds, 0 for none
	// RetentionDefault says that the sender named no retention. Retention is then 0, for the topic's default, or from feature level 10
	// one that Tercet has chosen.
	RetentionDefault bool
	Delay            time.Duration // whole seconds
	// Key is the idempotency key, empty for none.
	Key string
	// Deployment names the application deployment that the message belongs to; a receive can select or exclude it. Empty means none.
	Deployment string
	Body       []byte
	// Large stands for a body that was uploaded in parts; only UploadCommit sets it.
	Large *Large
	// Fields are the alternating names and values of an XADD. They replace ContentType, Headers and Body.
	Fields [][]byte
}

// Header is one name and value.
type Header struct{ Name, Value string }

// Receive leases up to Max messages of a topic for a group, creating the topic and group if needed. Their total size is limited to 7 MiB,
// or 4 MiB if Max exceeds limits.ReceiveMessagesMax, but the first message is always delivered.
type Receive struct {
	Topic, Group string
	Max          int
	Visibility   time.Duration // whole seconds, > 0: a peek is a query, not a command
	// MaxConcurrency bounds the group's messages under lease; 0 is no bound.
	MaxConcurrency int
	Deployment     string
	// Latest makes a group that this receive creates start after everything stored.
	Latest bool
	// Park makes an empty receive record no result in the client session, so that a long poll can propose the same command again after a
	// publish.
	Park bool
	// Existing makes a missing topic or group an error (errs.TopicNotFound, errs.GroupNotFound) instead of creating it. It requires feature
	// level ByLevel.
	Existing bool
	// Ahead takes only first deliveries, and none if the group does not let workers receive ahead. It requires feature level 11.
	Ahead bool
	// By names the consumer in the message's timeline, in at most limits.NameBytesMax bytes. Below feature level ByLevel it must be
	// omitted.
	By string

	probe StreamProbe
}

// MoreAhead is the Result.Count of a Receive after which the consumer may ask for more with Receive.Ahead.
const MoreAhead = 1

// StreamProbe holds a stream command's arguments in the Receive that checks whether it would find nothing (see ParkProbe). It is not public
// API.
type StreamProbe struct {
	Consumer string           // the command's consumer; the read may wait only if this consumer already exists
	Others   []string         // the streams of a StreamReadGroup other than Receive.Topic
	Claim    *StreamAutoClaim // the command, if it is a StreamAutoClaim, which never waits
}

// ProbeOf returns the stream command arguments that ParkProbe stored in r.
func ProbeOf(r *Receive) *StreamProbe { return &r.probe }

// Refs returns the groups that a receive waits on. Only a StreamReadGroup of several streams has more than one.
func (r *Receive) Refs() []GroupRef {
	refs := []GroupRef{{Topic: r.Topic, Group: r.Group, Deployment: r.Deployment}}
	for _, topic := range r.probe.Others {
		refs = append(refs, GroupRef{Topic: topic, Group: r.Group})
	}
	return refs
}

// Bound returns the receive's own concurrency limit: 0 for none, or -1 for a StreamReadGroup, which ignores such limits. Long polls with
// the same group, deployment and Bound can all be served at the same moment.
func (r *Receive) Bound() int {
	if r.probe.Consumer != "" {
		return -1
	}
	return r.MaxConcurrency
}

// ReceiveID leases one message by its ID.
type ReceiveID struct {
	Topic, Group   string
	ID             MessageID
	Visibility     time.Duration
	MaxConcurrency int
	Deployment     string
	By             string // the consumer's name, as in Receive.By
}

// Settle ends or changes leases.
type Settle struct {
	Topic, Group string
	Op           SettleOp
	// Visibility counts from the entry's timestamp. For Extend it is the new lease duration, and zero releases the message. For Release it
	// is the redelivery delay.
	Visibility time.Duration
	Deployment string
	// Reason, of a Release, Reject or Interrupt, is kept as the message's last error for the group (limits.ReasonBytesMax).
	// A Postpone or Snooze can have one from feature level 11.
	Reason string
	// WholeKey makes a Snooze pause the message's key. Result.Count is the number of receipts for which it did. It needs
	// feature level 11.
	WholeKey bool
	// Coalesced is used by AcknowledgeCoalesced. It is the number of messages, merged into this lease because they have the same
	// concurrency key, that the consumer has handled too.
	Coalesced uint32
	Receipts  []Receipt
}

// SettleOp is what a Settle does.
type SettleOp uint8

// The operations of Settle.
const (
	Acknowledge SettleOp = 1
	Extend      SettleOp = 2
	Release     SettleOp = 3
	// Route lets a ReceiveID in the same group take over the lease, as the same delivery. The holder uses it after notifying a consumer,
	// which then fetches the message by ID.
	Route SettleOp = 4
	// TakeBack undoes a delivery that no consumer has seen: the message is deliverable again, and the delivery is not counted. It requires
	// feature level TakeBackLevel.
	// From feature level 5, the message is deliverable again after Visibility.
	TakeBack SettleOp = 5
	// AcknowledgeCoalesced is Acknowledge for a lease into which up to Settle.Coalesced messages were coalesced. If there are more, both
	// operations return errs.CoalescedPending and their number in Result.Count. It requires feature level KeyLevel.
	AcknowledgeCoalesced SettleOp = 6
	// HandOff ends the lease now, and the delivery counts towards neither MaxDeliveries nor the backoff. Result.Count is the number of
	// handoffs accepted; beyond limits.HandoffsMax it is a Release. Below KeyLevel it is refused.
	// From feature level 10, one with a Visibility is a Snooze that leaves Delivery.Suspect as it is.
	HandOff SettleOp = 7
	// Postpone is Release, except that it returns errs.ExtendPastExpiry and keeps the lease if the message would expire before its
	// redelivery. It requires feature level 4.
	Postpone SettleOp = 8
	// Reject makes the message a dead letter at once, with Reason as its error. Result.Count is the number of such
	// messages. If the group keeps no dead letter of it, it is a Release, or a Postpone if Visibility is above an hour.
	// It requires feature level 9.
	Reject SettleOp = 9
	// Snooze is a HandOff after which the message waits for Visibility, and has no limit on its number. If the message would
	// expire first, it becomes a dead letter as after a Release. It requires feature level 10.
	Snooze SettleOp = 10
	// Offer makes a new lease count neither as a delivery nor as an expired lease, until its holder extends or ends it. A worker that
	// one suspect kills thus harms no other that it has received but not started. It requires feature level 11.
	Offer SettleOp = 11
	// Interrupt is a HandOff of a delivery that its worker's stop has ended. After limits.InterruptionsMax of them, and if MaxDeliveries
	// is 1, it is a Release. It requires feature level 11.
	Interrupt SettleOp = 12
	// Return is a TakeBack after which a message that was never delivered comes before the new ones. It requires feature level 11.
	Return SettleOp = 13
)

// Receipt is a decoded receipt handle. It identifies one delivery of a message to a group.
type Receipt struct {
	Shard uint16
	// Topic and Group are the unique numbers assigned to the topic and the group at their creation.
	Topic, Group uint64
	Offset       uint64
	// Epoch is the lease's sequence number within the group. A peek has 0, which cannot change any lease.
	Epoch uint64
}

// Result is the result of applying one command. Only the fields for that command's kind are set.
type Result struct {
	Code errs.Code
	// Repeat is set for a retry of a command that an earlier entry applied. The response must still wait until the retry's entry is
	// durable.
	Repeat bool
	// Parked is set for a Receive with Park that found nothing. No result is recorded, so the same number may be proposed again. Code may
	// hold the reason (ConcurrencyLimit, UnsettledLimit) to report if the wait times out.
	Parked bool
	// wrapped is set if this result is only a container for a transaction's encoded result: see Engine.Unwrap.
	wrapped bool
	// Session is the ID of the client session that OpenSession opened.
	Session SessionID
	// Published is the result of Publish.
	Published Published
	// Deliveries are the result of Receive and ReceiveID, without bodies (see Engine.Load).
	Deliveries []Delivery
	// Codes has one code per receipt of a Settle, or per entry of a StreamAdd that was refused in part.
	Codes []errs.Code
	// RetryAfter tells when a refused request may succeed (leases, delays).
	RetryAfter time.Duration
	// Inflight is the number of leased messages, if Code is errs.ConcurrencyLimit or UnsettledLimit.
	Inflight int
	// ExpiresAt is the message's wall expiry in Unix ms, if Code is errs.ExtendPastExpiry.
	ExpiresAt int64
	// Original is the message first published with the idempotency key, if Code is errs.Duplicate.
	Original MessageID
	// Revision is the new revision of the configuration value that a Document command wrote.
	Revision uint64
	// Count is the number of items that a command affected. With ConcurrencyLimit it is the limit.
	Count int64
	// Next is the cursor at which to continue a bulk command that stopped early, or 0 at the end.
	// It is 1 for a receive that stopped before it could deliver, and is to be repeated.
	Next uint64
	// Upload names the upload that UploadOpen began.
	Upload uint64
	// Stream holds the other results of stream commands, or is nil.
	Stream *StreamResult
}

// Published describes the result of one Publish: Count messages at consecutive positions in the log entry. Those that are neither delayed
// nor duplicates have consecutive offsets and, normally, consecutive stream IDs.
type Published struct {
	Shard uint16
	Index uint64
	Pos   uint32
	Count uint32
	// Offset and Stream are the offset and stream ID of the first message that was appended to the topic. Delayed messages and duplicates
	// get neither.
	Offset uint64
	Stream StreamID
	// Kinds has the kind of each message; nil means that all are KindPlain.
	Kinds []MessageKind
	// Originals has the ID of the original message for each duplicate, in order.
	Originals []MessageID
	// IDs lists each message's ID if the IDs cannot be computed from Index and Pos. The engine itself leaves it empty.
	IDs []MessageID
}

func (p *Published) isZero() bool { return p.Count == 0 && p.Index == 0 }

// ID returns the ID of the i-th message.
func (p *Published) ID(i int) MessageID {
	if p.IDs != nil {
		return p.IDs[i]
	}
	id := MessageID{Shard: p.Shard, Index: p.Index, Pos: p.Pos + uint32(i), Kind: KindPlain}
	if p.Kinds == nil {
		return id
	}
	id.Kind = p.Kinds[i]
	if id.Kind == KindDuplicate {
		n := 0
		for _, k := range p.Kinds[:i] {
			if k == KindDuplicate {
				n++
			}
		}
		o := p.Originals[n]
		id.OriginalIndex, id.OriginalPos, id.OriginalKind = o.Index, o.Pos, o.Kind
	}
	return id
}

// Delivery is one message given to a consumer.
type Delivery struct {
	ID      MessageID
	Receipt Receipt
	Stream  StreamID
	// Count is the number of deliveries to this group, this one included.
	Count uint32
	// Handoffs is the number of earlier deliveries that the consumer gave back without their counting as failed.
	Handoffs uint16
	// Suspect is set if the message may be what kills its consumers: two of its leases have expired, or one and this is its last
	// delivery. It is never set below feature level 10.
	Suspect bool
	// ExpiredLeases counts the leases that have run out since the handler last returned. It is 0 below feature level 11.
	ExpiredLeases uint8
	// Attempt is 0 unless the message was redriven at feature level 10. It then counts the deliveries since, without handoffs.
	Attempt uint32
	// PublishedAt, ExpiresAt and LeaseUntil are Unix ms.
	PublishedAt, ExpiresAt, LeaseUntil int64
	// The following fields are filled by Engine.Load.

	// Gone is set if the message expired between being leased and being loaded. It must not be delivered.
	Gone        bool
	ContentType string
	Headers     []Header
	Deployment  string
	Body        []byte
	// Large replaces Body for a large message, which is read with Engine.LoadPart.
	Large *Large

	source DeliverySource
}

// DeliverySource tells Load where and how to read a message. It is not public API.
type DeliverySource struct {
	// asFields makes Load fill Fields, with alternating names and values, instead of Body.
	asFields bool
	Fields   [][]byte
	// Index is the Raft index of the entry that carried the record.
	Index uint64
	// Keep makes Load preserve a stream entry's fields, so that it can be republished unchanged.
	Keep bool
	// Copy, if set, receives the raw record for COPY.
	Copy *RecordCopy
	// Disk makes Load bypass the caches.
	Disk bool
	// Key, the hash of the message key, and Priority are set only when the message is read from its dead-letter copy.
	Key      HashedKey
	Priority Priority
}

// SourceOf returns where and how Load reads the message of d.
func SourceOf(d *Delivery) *DeliverySource { return &d.source }

// Effects reports what one Apply changed, mostly for the leader to act on. Apply resets it first, so it can be reused.
type Effects struct {
	// Deliverable lists groups that may now have a message for a long-poll waiter.
	Deliverable []GroupRef
	// Due lists groups with long-poll waiters whose NextDue has moved earlier. Their timers must be reset.
	Due []GroupRef
	// These fields are for watchers on any node. Appended lists topics that gained entries or were renamed to this name. Keys lists keys
	// with other changes that WATCH sees, possibly with duplicates. Topics is set if a topic was created or deleted. Documents lists the
	// configuration tables that changed.
	Appended  []string
	Keys      []string
	Topics    bool
	Documents []string
	// Origins has the commands behind Keys and Appended.
	Origins origin.Changes
	// Flushed has bit n set if database n was emptied, or changed by a large transaction. Effects.Keys may then omit that database's keys.
	Flushed uint16
	// Unused lists topics, with their versions, that were created only for uploads that ended without a message. The leader deletes them.
	Unused []Watch
	// InSync is set when the in-sync set changed.
	InSync bool
	// Configuration is set when the membership changed.
	Configuration bool
	// Messages lists the pub/sub messages that the entry has published. They refer to the entry.
	Messages []notify.Message

	// Answer is an input and is not reset. It means that this node proposed the entry, so Apply must answer the reads of an Exec.
	Answer bool
	// Waits is also an input. It reports whether a group, or one of its deployments, has long-poll waiters, so that the engine can forget
	// deployments that have none. It is called with Apply's lock held.
	Waits func(GroupRef) bool
	// KeepAnswer is an input for package raft. Apply calls it for each Exec of reads that another node answers and no client session
	// records. If it returns a function, Apply answers the reads too, and passes it the result. Both run with Apply's lock held.
	KeepAnswer func(origin.Command) func(Result)
}

// ResetEffects empties fx and keeps its slices for reuse.
func ResetEffects(fx *Effects) {
	fx.Deliverable, fx.Due = fx.Deliverable[:0], fx.Due[:0]
	fx.Appended, fx.Keys, fx.Documents = fx.Appended[:0], fx.Keys[:0], fx.Documents[:0]
	fx.Origins = origin.Changes{Keys: fx.Origins.Keys[:0], Appended: fx.Origins.Appended[:0]}
	fx.Unused, fx.Flushed, fx.Messages = fx.Unused[:0], 0, nil
	fx.Topics, fx.InSync, fx.Configuration = false, false, false
}

// GroupRef names a consumer group and, if a receive names a deployment, the one that it waits for.
type GroupRef struct{ Topic, Group, Deployment string }

// Meta is the Raft log position of the durable checkpoint, which is the node's only snapshot.
type Meta struct {
	Index, Term uint64
	// Configuration is the encoded membership at Index, and ConfigurationIndex the entry that set it.
	Configuration      []byte
	ConfigurationIndex uint64
}

// InSync is the replicated in-sync set.
type InSync struct {
	// Epoch rises by one with each change.
	Epoch uint64
	// Nodes are sorted.
	Nodes []NodeID
}

// Member is one voter or non-voter of the configuration as the engine knows it.
type Member struct {
	ID    NodeID
	Voter bool
}
