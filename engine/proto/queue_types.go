package proto

import (
	"slices"
	"time"

	"tercet.dev/tercet/engine/settings"
)

// The kinds of the management commands. Like all kinds, the numbers are append-only.
const (
	CmdDocument     Kind = 12 // set or delete a replicated configuration value
	CmdTopicSet     Kind = 13 // change a topic's settings
	CmdTopicDelete  Kind = 14
	CmdPurge        Kind = 15 // delete all messages of a topic
	CmdGroupSet     Kind = 16 // create, seek or configure a group
	CmdGroupDelete  Kind = 17
	CmdParked       Kind = 18 // redrive or drop dead letters
	CmdDelayed      Kind = 19 // cancel or reschedule a delayed message
	CmdUploadOpen   Kind = 20 // large messages: begin, part, commit, abort
	CmdUploadPart   Kind = 21
	CmdUploadCommit Kind = 22
	CmdUploadAbort  Kind = 23
)

// Document sets or deletes a document: a replicated configuration value that is kept in memory. A table is created with its first document.
// Result.Revision is the document's new revision, the Raft index of the change. A failed condition returns errs.Conflict, and deleting a
// missing document errs.NotFound.
type Document struct {
	Table, Key string
	Value      []byte
	// IfRevision, if not 0, makes the write conditional: it must equal the stored value's current revision.
	IfRevision uint64
	// IfAbsent requires that the table has no value with this key.
	IfAbsent bool
	Delete   bool
}

// Kind implements Command.
func (c *Document) Kind() Kind { return CmdDocument }

// AppendTo implements Command.
func (c *Document) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Document) layout(f coder) coder {
	return f.flags(&c.IfAbsent, &c.Delete).text(&c.Table, &c.Key).uvarint(&c.IfRevision).viewOrNil(&c.Value)
}

// StoredDocument is a replicated configuration value with its key and revision.
type StoredDocument struct {
	Table, Key string
	Value      []byte
	// Revision is the raft index of the last change.
	Revision uint64
}

func (d *StoredDocument) layout(f coder) coder {
	return f.text(&d.Table, &d.Key).viewOrNil(&d.Value).uvarint(&d.Revision)
}

// TopicSet changes a topic's settings; nil Settings leaves them unchanged. A missing topic is created if Create is set, and returns
// errs.TopicNotFound otherwise.
type TopicSet struct {
	Topic    string
	Create   bool
	Settings *TopicSettings
	// Only and Also select the settings to replace. If both are empty, all are replaced. Also lists settings that have no SettingMask
	// bit by their JSON names, separated by commas.
	Only SettingMask
	Also string
}

// Kind implements Command.
func (c *TopicSet) Kind() Kind { return CmdTopicSet }

// AppendTo implements Command.
func (c *TopicSet) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *TopicSet) layout(f coder) coder {
	hasSettings := c.Settings != nil
	f = f.text(&c.Topic).flags(&c.Create, &hasSettings)
	if hasSettings {
		f = topicSettings(allocate(&c.Settings), f).selection(&c.Only, &c.Also, OnlyOrdered-1)
	}
	return f
}

// SettingMask selects settings of a topic or group.
type SettingMask = settings.Mask

// selection encodes or decodes which settings a command replaces. Decoding fails if the mask exceeds limit.
func (f coder) selection(only *SettingMask, also *string, limit SettingMask) coder {
	if f.decoding {
		r := f.reader()
		*only, *also = settings.ReadSelection(&r.Reader, limit)
		f = decoder(r)
	} else {
		f.b = settings.AppendSelection(f.b, *only, *also)
	}
	return f
}

// The bits of SettingMask. OnlyPaused applies to topics and groups.
const (
	OnlyPaused           = settings.OnlyPaused
	OnlyRetentionDefault = settings.OnlyRetentionDefault
	OnlyRetentionMax     = settings.OnlyRetentionMax
	OnlyMessageBytesMax  = settings.OnlyMessageBytesMax
	OnlyDepthMax         = settings.OnlyDepthMax
	OnlyMaxDeliveries    = settings.OnlyMaxDeliveries
	OnlyPark             = settings.OnlyPark
	OnlyParkedRetention  = settings.OnlyParkedRetention
	OnlyInitialDelay     = settings.OnlyInitialDelay
	OnlyMaxConcurrency   = settings.OnlyMaxConcurrency
	OnlyVisibility       = settings.OnlyVisibility
	OnlyDropAcknowledged = settings.OnlyDropAcknowledged
	OnlyKeyConcurrency   = settings.OnlyKeyConcurrency
	// OnlyDeployment selects both Deployment and ExcludeDeployments, which exclude each other.
	OnlyDeployment = settings.OnlyDeployment
	OnlyOrdered    = settings.OnlyOrdered
	OnlyFair       = settings.OnlyFair
)

// TopicSettings are the settings of a topic.
type TopicSettings = settings.Topic

// TopicSettings reads a topic's settings in the encoding of package settings.
func (r *Reader) TopicSettings() TopicSettings { return settings.ReadTopic(&r.Reader) }

func topicSettings(s *TopicSettings, f coder) coder {
	if f.decoding {
		r := f.reader()
		*s = r.TopicSettings()
		f = decoder(r)
	} else {
		f.b = settings.AppendTopic(f.b, s)
	}
	return f
}

// TopicDelete deletes a topic with its groups, messages, delayed messages and settings. A later topic of the same name is unrelated to it.
type TopicDelete struct{ Topic string }

// Kind implements Command.
func (c *TopicDelete) Kind() Kind { return CmdTopicDelete }

// AppendTo implements Command.
func (c *TopicDelete) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *TopicDelete) layout(f coder) coder { return f.text(&c.Topic) }

// Purge drops every message a topic holds, delayed ones included, for all groups. Groups and settings stay.
type Purge struct{ Topic string }

// Kind implements Command.
func (c *Purge) Kind() Kind { return CmdPurge }

// AppendTo implements Command.
func (c *Purge) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Purge) layout(f coder) coder { return f.text(&c.Topic) }

// StartKind says where a group begins to read.
type StartKind uint8

// The positions at which a group can begin to read.
const (
	// StartBeginning is the first message that has not expired.
	StartBeginning StartKind = 0
	// StartEnd is after the last stored message.
	StartEnd StartKind = 1
	// StartTime is the first message published at or after a wall time.
	StartTime StartKind = 2
	// StartID is the first message after a stream ID, as in Valkey.
	StartID StartKind = 3
)

// Start is a position in a topic's log.
type Start struct {
	Kind StartKind
	// Time is Unix ms, for StartTime.
	Time int64
	// ID is for StartID.
	ID StreamID
}

func (s *Start) layout(f coder) coder {
	switch f = f.enum((*uint8)(&s.Kind), 0, uint8(StartID)); s.Kind {
	case StartTime:
		return f.varint(&s.Time)
	case StartID:
		return f.id(&s.ID)
	default:
		return f
	}
}

// GroupSet creates a group, seeks it, or changes its settings. Each action is skipped if its fields are zero.
type GroupSet struct {
	Topic, Group string
	// Create creates the topic and the group, positioned at Start, if they do not exist. Otherwise a missing group returns
	// errs.GroupNotFound.
	Create bool
	// Seek moves an existing group to Start. All leases end, their receipts become invalid, and every message from Start on is delivered
	// again. Dead letters are kept.
	Seek  bool
	Start Start
	// Settings, if not nil, replace the group's own. Only and Also select among them, as in TopicSet.
	// A result that has a deadLetterTopic and keeps no dead letters returns errs.Conflict.
	Settings *GroupSettings
	Only     SettingMask
	Also     string
}

// Kind implements Command.
func (c *GroupSet) Kind() Kind { return CmdGroupSet }

// AppendTo implements Command.
func (c *GroupSet) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *GroupSet) layout(f coder) coder {
	hasSettings := c.Settings != nil
	f = c.Start.layout(f.text(&c.Topic, &c.Group).flags(&c.Create, &c.Seek, &hasSettings))
	if hasSettings {
		f = groupSettings(allocate(&c.Settings), f).selection(&c.Only, &c.Also, ^SettingMask(0))
	}
	return f
}

// GroupSettings are the settings of a consumer group.
type GroupSettings = settings.Group

// GroupSettings reads a group's settings in the encoding of package settings.
func (r *Reader) GroupSettings() GroupSettings { return settings.ReadGroup(&r.Reader) }

func groupSettings(s *GroupSettings, f coder) coder {
	if f.decoding {
		r := f.reader()
		*s = r.GroupSettings()
		f = decoder(r)
	} else {
		f.b = settings.AppendGroup(f.b, s)
	}
	return f
}

// ResolveSettings returns a copy of group settings in the stored form: the relative StartDelay has become the time NotBefore, and the
// excluded deployments are a sorted set.
func ResolveSettings(s *GroupSettings, now int64) *GroupSettings {
	out := *s
	if out.StartDelay > 0 {
		out.NotBefore, out.StartDelay = now+out.StartDelay.Milliseconds(), 0
	}
	out.ExcludeDeployments = slices.Compact(slices.Sorted(slices.Values(out.ExcludeDeployments)))
	return &out
}

// GroupDelete deletes a group with its leases and dead letters.
type GroupDelete struct{ Topic, Group string }

// Kind implements Command.
func (c *GroupDelete) Kind() Kind { return CmdGroupDelete }

// AppendTo implements Command.
func (c *GroupDelete) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *GroupDelete) layout(f coder) coder { return f.text(&c.Topic, &c.Group) }

// ParkedOp is what a Parked command does with dead letters.
type ParkedOp uint8

// The operations on dead letters.
const (
	// Redrive makes dead letters deliverable again. Their delivery count keeps rising, but they get MaxDeliveries more attempts.
	Redrive ParkedOp = 1
	// Drop removes dead letters from the group, as an acknowledgement would.
	Drop ParkedOp = 2
)

// Parked redrives or drops up to Max dead letters that match Filter, in offset order starting at From. Result.Count is the number affected,
// and Result.Next the From to continue with, or 0 at the end. DryRun only counts.
type Parked struct {
	Topic, Group string
	Op           ParkedOp
	Filter       ParkedFilter
	Max          int
	From         uint64
	DryRun       bool
}

// Kind implements Command.
func (c *Parked) Kind() Kind { return CmdParked }

// AppendTo implements Command.
func (c *Parked) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Parked) layout(f coder) coder {
	f = c.Filter.layout(f.text(&c.Topic, &c.Group).byte((*uint8)(&c.Op)).flags(&c.DryRun).int(1<<31, &c.Max).uvarint(&c.From))
	if f.more(c.Filter.Key != "") {
		f = f.text(&c.Filter.Key)
		return f.require(c.Filter.Key != "")
	}
	return f
}

// ParkedCommand reads the body of a Parked command, which redrives or drops dead letters.
func (r *Reader) ParkedCommand() *Parked { return decodeLayout[Parked](r).(*Parked) }

// ParkedFilter selects dead letters. All conditions that are set must match.
type ParkedFilter struct {
	IDs []MessageID
	// Streams are Valkey stream IDs. A message matches if it is in either IDs or Streams.
	Streams []StreamID
	// Error matches a substring of the last error.
	Error string
	// Key is a message key. It needs feature level 11, and is not part of the filter's layout.
	Key string
	// Since (inclusive) and Until (exclusive) bound when the message became a dead letter, in Unix ms; 0 is unbounded.
	Since, Until int64
}

func (p *ParkedFilter) layout(f coder) coder {
	return f.messageIDs(&p.IDs).ids(&p.Streams).text(&p.Error).varint(&p.Since, &p.Until)
}

// Delayed cancels or reschedules a delayed message. It returns errs.Conflict if the message is already visible.
type Delayed struct {
	Topic string
	ID    MessageID
	// Cancel deletes the message. Otherwise it becomes due Delay from now. A delay that its retention does not allow returns errs.BadRequest.
	Cancel bool
	Delay  time.Duration
}

// Kind implements Command.
func (c *Delayed) Kind() Kind { return CmdDelayed }

// AppendTo implements Command.
func (c *Delayed) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *Delayed) layout(f coder) coder {
	return f.text(&c.Topic).messageID(&c.ID).flags(&c.Cancel).millis(&c.Delay)
}

// MessageState is the state of a message in its topic or in one group.
type MessageState uint8

// The states of a message.
const (
	// StateAny matches every state in a filter.
	StateAny MessageState = iota
	// StateDelayed: not visible yet.
	StateDelayed
	// StateReady: deliverable, or undelivered and held back by a pause or an initial delay.
	StateReady
	// StateLeased: held by a live lease.
	StateLeased
	// StateWaiting: delivered before, and waiting for a retry.
	StateWaiting
	// StateParked: a dead letter.
	StateParked
	// StateAcknowledged: acknowledged. Below feature level 5, also lost. In a group from 0.8.0 or earlier, also before its start.
	StateAcknowledged
	// StateLost: left the group without an acknowledgement.
	StateLost
	// StateFinished: before the group's start, or else acknowledged or lost, and the group no longer records which.
	StateFinished
	// StateReplaced: cancelled by a later message with its debounce key. Only a Timeline has this state.
	StateReplaced
	// StateCancelled: cancelled in the group. Its last lease may still be live.
	StateCancelled
)

var messageStates = [...]string{"any", "delayed", "ready", "leased", "waiting", "parked", "acknowledged", "lost", "finished", "replaced",
	"cancelled"}

// String returns the state's stable name.
func (s MessageState) String() string {
	if int(s) < len(messageStates) {
		return messageStates[s]
	}
	return "unknown"
}

// ParseMessageState reads what String writes.
func ParseMessageState(name string) (MessageState, bool) {
	for s, n := range messageStates {
		if n == name {
			return MessageState(s), true
		}
	}
	return StateAny, false
}

// MessageFilter selects the messages of a query.Browse. All conditions that are set must match.
type MessageFilter struct {
	// State is the message's state in Query.Group. StateDelayed needs no group.
	State MessageState
	// Since (inclusive) and Until (exclusive) bound the publish time, in Unix ms; 0 is unbounded.
	Since, Until int64
	// Header is the lower-case name of a header that the message must have. Value, if not empty, is its required value.
	Header, Value string
	// Key is as in ParkedFilter.
	Key string
}

func (m *MessageFilter) layout(f coder) coder {
	return f.byte((*uint8)(&m.State)).varint(&m.Since, &m.Until).text(&m.Header, &m.Value)
}

// ParkedMessage is a dead letter.
type ParkedMessage struct {
	// Delivery holds the message. Its Count is the number of deliveries, and its ExpiresAt is when the dead letter expires.
	Delivery Delivery
	// ParkedAt is when the message became a dead letter, in Unix ms.
	ParkedAt int64
	// Reason is how the last delivery ended. Error is the consumer's error text, or a description of Reason if it gave none.
	Reason ParkReason
	Error  string
	// FirstError is the earliest error text, if that is not Error. It is kept from feature level 10.
	FirstError string
}

func (p *ParkedMessage) layout(f coder) coder {
	return f.delivery(&p.Delivery).varint(&p.ParkedAt).failure(&p.Reason, &p.Error, &p.FirstError)
}

// failure is the layout of a reason with the last and first error texts. The reason's top bit says whether there is a first.
func (f coder) failure(reason *ParkReason, last, first *string) coder {
	const hasFirst = 0x80
	b := uint8(*reason)
	if *first != "" {
		b |= hasFirst
	}
	f = f.byte(&b).text(last)
	if f.decoding {
		*reason = ParkReason(b &^ hasFirst)
	}
	if b&hasFirst == 0 {
		return f
	}
	f = f.text(first)
	return f.require(*first != "")
}

// ParkReason is how the last allowed delivery of a dead letter ended.
type ParkReason uint8

// The reasons why a message became a dead letter.
const (
	// ParkUnknown: the message is not a dead letter.
	ParkUnknown ParkReason = iota
	// ParkLeaseExpired: the lease expired.
	ParkLeaseExpired
	// ParkReleased: the consumer released the message.
	ParkReleased
	// ParkRejected: the consumer reported a permanent failure (Reject, or XNACK FATAL).
	ParkRejected
	// ParkMaxDeliveries: a Valkey consumer claimed a pending message that had no lease deadline and no deliveries left.
	ParkMaxDeliveries
	// ParkExpired: the message's retention ended, or would have ended, before its next delivery.
	ParkExpired

	ParkReasonLast = ParkExpired
)

// ParkReasons has each ParkReason's name in the API, and the error text of a dead letter that has none of its own.
var ParkReasons = [...]struct{ name, Text string }{
	ParkUnknown:       {"", ""},
	ParkLeaseExpired:  {"lease_expired", "the lease ran out"},
	ParkReleased:      {"released", "released without a reason"},
	ParkRejected:      {"rejected", "rejected by the consumer"},
	ParkMaxDeliveries: {"max_deliveries", "claimed once more than the group allows"},
	ParkExpired:       {"expired", "the retention was too short for another delivery"},
}

// String returns the reason's stable name.
func (r ParkReason) String() string {
	if r > ParkReasonLast {
		return "unknown"
	}
	return ParkReasons[r].name
}

// A Timeline is what has happened to one message, in each group.
type Timeline struct {
	// Message is the message with its payload. Stream and Receipt.Offset are set once it is visible. If it has expired and survives only as
	// a dead letter, ExpiresAt is when the last group drops it.
	Message Delivery
	// State is StateDelayed, StateReplaced, or StateReady once the message is in the log.
	State MessageState
	// VisibleAt is when the message became or will become visible, in Unix ms, or 0 if that is no longer known.
	VisibleAt int64
	// Bytes is the size of the body, CRC its CRC-32C.
	Bytes  int64
	CRC    uint32
	Groups []GroupTimeline
	// ReplacedBy and ReplacedAt (Unix ms) are set with StateReplaced. Of the message, only the ID is then known.
	ReplacedBy MessageID
	ReplacedAt int64
}

func (s *Timeline) layout(f coder) coder {
	f = f.delivery(&s.Message).byte((*uint8)(&s.State)).varint(&s.VisibleAt, &s.Bytes).uint32(&s.CRC)
	if s.State == StateReplaced {
		f = f.messageID(&s.ReplacedBy).varint(&s.ReplacedAt)
	}
	return list(f, &s.Groups, 11, (*GroupTimeline).layout)
}

// GroupTimeline is a message's state and delivery history in one group.
type GroupTimeline struct {
	Group string
	State MessageState
	// Count is the number of deliveries. For an acknowledged message, 0 means that it is no longer known.
	Count uint32
	// Consumer is the current or last holder: a Valkey consumer's name, or HTTPConsumer for any HTTP client. It is empty for a dead letter.
	Consumer string
	// By identifies the client that received the last lease, if this node still remembers it.
	By string
	// LeasedAt and LeasedUntil span the last lease, which ends early on acknowledgement. NextAt is when the next retry is due, and ParkedAt
	// when the message became a dead letter. All are Unix ms, or 0 if they do not apply.
	LeasedAt, LeasedUntil, NextAt, ParkedAt int64
	// Reason is why the message became a dead letter.
	Reason ParkReason
	// Error is the error text of the last release. For a dead letter it is the same as ParkedMessage.Error.
	Error string
	// FirstError is as in ParkedMessage.
	FirstError string
	// Loss is why the message was lost, if State is StateLost.
	Loss LossReason
	// RedrivenAt is the last redrive, and EndedAt the cancellation or drop, in Unix ms, if this node remembers them. They need feature level 11.
	RedrivenAt, EndedAt int64
}

func (g *GroupTimeline) layout(f coder) coder {
	const hasActions = 0x80
	state := uint8(g.State)
	if g.RedrivenAt|g.EndedAt != 0 {
		state |= hasActions
	}
	f = f.text(&g.Group).byte(&state).uint32(&g.Count).varint(&g.LeasedAt, &g.LeasedUntil, &g.NextAt, &g.ParkedAt)
	if f.decoding {
		g.State = MessageState(state &^ hasActions)
	}
	if state&hasActions != 0 {
		f = f.varint(&g.RedrivenAt, &g.EndedAt)
		f = f.require(g.RedrivenAt|g.EndedAt != 0)
	}
	if g.State == StateLost {
		f = f.byte((*uint8)(&g.Loss))
	}
	return f.failure(&g.Reason, &g.Error, &g.FirstError).text(&g.Consumer, &g.By)
}

// Totals are counts over all topics and groups, for metrics.
type Totals struct {
	Topics, Groups int
	// Ready (undelivered), Held (undelivered, and waiting for their keys), Inflight (leased), Waiting (awaiting a retry) and Parked (dead
	// letters) are summed over all groups. Delayed is summed over all topics.
	Ready, Held, Inflight, Waiting, Parked, Delayed uint64
	// Uploads is the number of open uploads.
	Uploads int
	// OldestAt is the publish time, in Unix ms, of the oldest message that some group has not received, or 0 if there is none.
	OldestAt int64
	// Replaced counts the delayed messages that were ever replaced by one with their debounce key.
	Replaced uint64
}
