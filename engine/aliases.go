package engine

import (
	"io"
	"time"

	"tercet.dev/tercet/engine/internal/checkpoint"
	"tercet.dev/tercet/engine/internal/speculation"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/trait"
)

// This file re-exports the public part of the internal packages, where each name is documented.

// Log entries, the commands of the cluster and the queue, and their results.
type (
	Stamp              = proto.Stamp
	NodeID             = proto.NodeID
	IntakeID           = proto.IntakeID
	StreamID           = proto.StreamID
	MessageID          = proto.MessageID
	MessageKind        = proto.MessageKind
	Kind               = proto.Kind
	Command            = proto.Command
	Init               = proto.Init
	OpenIntake         = proto.OpenIntake
	Tick               = proto.Tick
	Publish            = proto.Publish
	NewMessage         = proto.NewMessage
	Header             = proto.Header
	Receive            = proto.Receive
	ReceiveID          = proto.ReceiveID
	Settle             = proto.Settle
	SettleOp           = proto.SettleOp
	Receipt            = proto.Receipt
	Shrink             = proto.Shrink
	Expand             = proto.Expand
	Advance            = proto.Advance
	Level              = proto.Level
	Result             = proto.Result
	Published          = proto.Published
	Delivery           = proto.Delivery
	Effects            = proto.Effects
	GroupRef           = proto.GroupRef
	Meta               = proto.Meta
	InSync             = proto.InSync
	Member             = proto.Member
	EntryBuilder       = proto.EntryBuilder
	EntryInfo          = proto.EntryInfo
	Hold               = proto.Hold
	ConditionalPublish = proto.ConditionalPublish // used by schedules; not for applications
	Sealer             = proto.Sealer
	UnknownError       = proto.UnknownError
	CommandInfo        = proto.CommandInfo
	GroupOverride      = proto.GroupOverride
	SettingsLayers     = proto.SettingsLayers
	Document           = proto.Document
	StoredDocument     = proto.StoredDocument
	TopicSet           = proto.TopicSet
	SettingMask        = proto.SettingMask
	TopicSettings      = proto.TopicSettings
	TopicDelete        = proto.TopicDelete
	Purge              = proto.Purge
	StartKind          = proto.StartKind
	Start              = proto.Start
	GroupSet           = proto.GroupSet
	GroupSettings      = proto.GroupSettings
	GroupDelete        = proto.GroupDelete
	ParkedOp           = proto.ParkedOp
	Parked             = proto.Parked
	ParkedFilter       = proto.ParkedFilter
	Delayed            = proto.Delayed
	UploadOpen         = proto.UploadOpen
	UploadPart         = proto.UploadPart
	UploadCommit       = proto.UploadCommit
	UploadAbort        = proto.UploadAbort
	Large              = proto.Large
	MessageState       = proto.MessageState
	MessageFilter      = proto.MessageFilter
	ParkedMessage      = proto.ParkedMessage
	ParkReason         = proto.ParkReason
	Story              = proto.Story
	GroupStory         = proto.GroupStory
	Totals             = proto.Totals
)

// Queries and statistics.
type (
	KeyState      = proto.KeyState
	GroupKey      = proto.GroupKey
	LossReason    = proto.LossReason
	Lost          = proto.Lost
	QueryKind     = proto.QueryKind
	Query         = proto.Query
	Answer        = proto.Answer
	TopicInfo     = proto.TopicInfo
	GroupInfo     = proto.GroupInfo
	TopicStats    = proto.TopicStats
	ConsumerStats = proto.ConsumerStats
	Keyspace      = proto.Keyspace
	DatabaseSize  = proto.DatabaseSize
	DiskUsage     = proto.DiskUsage
)

// Valkey streams and keys.
type (
	BlockingCall    = proto.BlockingCall
	PopKey          = proto.PopKey
	Call            = proto.Call
	Uploaded        = proto.Uploaded
	AddID           = proto.AddID
	TrimBy          = proto.TrimBy
	RefPolicy       = proto.RefPolicy
	Trim            = proto.Trim
	StreamAdd       = proto.StreamAdd
	StreamDelete    = proto.StreamDelete
	StreamTrim      = proto.StreamTrim
	StreamSetID     = proto.StreamSetID
	GroupOp         = proto.GroupOp
	StreamGroup     = proto.StreamGroup
	StreamPosition  = proto.StreamPosition
	StreamReadGroup = proto.StreamReadGroup
	StreamAck       = proto.StreamAck
	StreamClaim     = proto.StreamClaim
	StreamAutoClaim = proto.StreamAutoClaim
	NackMode        = proto.NackMode
	StreamNack      = proto.StreamNack
	KeyDelete       = proto.KeyDelete
	KeyRename       = proto.KeyRename
	KeyCopy         = proto.KeyCopy
	When            = proto.When
	Deadline        = proto.Deadline
	KeyExpire       = proto.KeyExpire
	StringSet       = proto.StringSet
	StringGetDel    = proto.StringGetDel
	Flush           = proto.Flush
	Watch           = proto.Watch
	ExecOp          = proto.ExecOp
	Exec            = proto.Exec
	StreamResult    = proto.StreamResult
	ExecResult      = proto.ExecResult
	StreamRead      = proto.StreamRead
	StreamEntry     = proto.StreamEntry
	StreamRest      = proto.StreamRest
	StreamQuery     = proto.StreamQuery
	StreamAnswer    = proto.StreamAnswer
	ParkedEntry     = proto.ParkedEntry
	KeyType         = proto.KeyType
	KeyInfo         = proto.KeyInfo
	StreamInfo      = proto.StreamInfo
	StreamGroupInfo = proto.StreamGroupInfo
	ConsumerInfo    = proto.ConsumerInfo
	PendingInfo     = proto.PendingInfo
	PendingEntry    = proto.PendingEntry
)

// Scripts and transactions.
type (
	Script = proto.Script
	Fence  = proto.Fence // used by package raft; not for applications
)

// Snapshots, speculations and storage.
type (
	Export       = checkpoint.Export
	ExportFile   = checkpoint.ExportFile
	Install      = checkpoint.Install
	Speculation  = speculation.Speculation
	Transaction  = speculation.Transaction // used by package raft; not for applications
	CorruptError = store.CorruptError
	Log          = store.Log
)

// Log entries, the commands of the cluster and the queue, and their results.
const (
	KindPlain             = proto.KindPlain
	KindDelayed           = proto.KindDelayed
	KindDuplicate         = proto.KindDuplicate
	CmdInit               = proto.CmdInit
	CmdOpenIntake         = proto.CmdOpenIntake
	CmdTick               = proto.CmdTick
	CmdPublish            = proto.CmdPublish
	CmdReceive            = proto.CmdReceive
	CmdReceiveID          = proto.CmdReceiveID
	CmdSettle             = proto.CmdSettle
	CmdShrink             = proto.CmdShrink
	CmdExpand             = proto.CmdExpand
	CmdAdvance            = proto.CmdAdvance
	CmdLevel              = proto.CmdLevel
	Acknowledge           = proto.Acknowledge
	Extend                = proto.Extend
	Release               = proto.Release
	Route                 = proto.Route
	TakeBack              = proto.TakeBack
	AcknowledgeCoalesced  = proto.AcknowledgeCoalesced
	HandOff               = proto.HandOff
	Reject                = proto.Reject
	Postpone              = proto.Postpone // used by package server; not for applications
	ByLevel               = proto.ByLevel
	TakeBackLevel         = proto.TakeBackLevel
	ParkStreamsMax        = proto.ParkStreamsMax
	EntryOverhead         = proto.EntryOverhead
	CmdHold               = proto.CmdHold
	CmdConditionalPublish = proto.CmdConditionalPublish
	KeyLevel              = proto.KeyLevel
	HeaderKey             = proto.HeaderKey
	HeaderConcurrencyKey  = proto.HeaderConcurrencyKey
	HeaderDebounceKey     = proto.HeaderDebounceKey
	HeaderDebounceMaxWait = proto.HeaderDebounceMaxWait
	DebounceLevel         = proto.DebounceLevel
	CmdGroupOverride      = proto.CmdGroupOverride
	CmdDocument           = proto.CmdDocument
	CmdTopicSet           = proto.CmdTopicSet
	CmdTopicDelete        = proto.CmdTopicDelete
	CmdPurge              = proto.CmdPurge
	CmdGroupSet           = proto.CmdGroupSet
	CmdGroupDelete        = proto.CmdGroupDelete
	CmdParked             = proto.CmdParked
	CmdDelayed            = proto.CmdDelayed
	CmdUploadOpen         = proto.CmdUploadOpen
	CmdUploadPart         = proto.CmdUploadPart
	CmdUploadCommit       = proto.CmdUploadCommit
	CmdUploadAbort        = proto.CmdUploadAbort
	OnlyPaused            = proto.OnlyPaused
	OnlyRetentionDefault  = proto.OnlyRetentionDefault
	OnlyRetentionMax      = proto.OnlyRetentionMax
	OnlyMessageBytesMax   = proto.OnlyMessageBytesMax
	OnlyDepthMax          = proto.OnlyDepthMax
	OnlyMaxDeliveries     = proto.OnlyMaxDeliveries
	OnlyPark              = proto.OnlyPark
	OnlyParkedRetention   = proto.OnlyParkedRetention
	OnlyInitialDelay      = proto.OnlyInitialDelay
	OnlyMaxConcurrency    = proto.OnlyMaxConcurrency
	OnlyVisibility        = proto.OnlyVisibility
	OnlyDropAcknowledged  = proto.OnlyDropAcknowledged
	OnlyKeyConcurrency    = proto.OnlyKeyConcurrency
	OnlyDeployment        = proto.OnlyDeployment
	OnlyOrdered           = proto.OnlyOrdered
	OnlyFair              = proto.OnlyFair
	StartBeginning        = proto.StartBeginning
	StartEnd              = proto.StartEnd
	StartTime             = proto.StartTime
	StartID               = proto.StartID
	Redrive               = proto.Redrive
	Drop                  = proto.Drop
	StateAny              = proto.StateAny
	StateDelayed          = proto.StateDelayed
	StateReady            = proto.StateReady
	StateLeased           = proto.StateLeased
	StateWaiting          = proto.StateWaiting
	StateParked           = proto.StateParked
	StateAcknowledged     = proto.StateAcknowledged
	StateLost             = proto.StateLost
	StateFinished         = proto.StateFinished
	StateReplaced         = proto.StateReplaced
	ParkUnknown           = proto.ParkUnknown
	ParkLeaseExpired      = proto.ParkLeaseExpired
	ParkReleased          = proto.ParkReleased
	ParkRejected          = proto.ParkRejected
	ParkMaxDeliveries     = proto.ParkMaxDeliveries
	ParkExpired           = proto.ParkExpired
)

// Queries and statistics.
const (
	KeyActive             = proto.KeyActive
	KeyLimited            = proto.KeyLimited
	KeyFailing            = proto.KeyFailing
	LostExpired           = proto.LostExpired
	LostMaxDeliveries     = proto.LostMaxDeliveries
	LostDeadLetterExpired = proto.LostDeadLetterExpired
	LostRemoved           = proto.LostRemoved
	LostPurged            = proto.LostPurged
	LostSkipped           = proto.LostSkipped
	LostDamaged           = proto.LostDamaged
	LostDropped           = proto.LostDropped
	DrainNone             = proto.DrainNone
)

// Valkey streams and keys.
const (
	CmdBlockingCall    = proto.CmdBlockingCall
	CmdCall            = proto.CmdCall
	CmdUploaded        = proto.CmdUploaded
	FieldBodyBytes     = proto.FieldBodyBytes
	CmdStreamAdd       = proto.CmdStreamAdd
	CmdStreamDelete    = proto.CmdStreamDelete
	CmdStreamTrim      = proto.CmdStreamTrim
	CmdStreamSetID     = proto.CmdStreamSetID
	CmdStreamGroup     = proto.CmdStreamGroup
	CmdStreamReadGroup = proto.CmdStreamReadGroup
	CmdStreamAck       = proto.CmdStreamAck
	CmdStreamClaim     = proto.CmdStreamClaim
	CmdStreamAutoClaim = proto.CmdStreamAutoClaim
	CmdStreamNack      = proto.CmdStreamNack
	CmdKeyDelete       = proto.CmdKeyDelete
	CmdKeyRename       = proto.CmdKeyRename
	CmdKeyCopy         = proto.CmdKeyCopy
	CmdKeyExpire       = proto.CmdKeyExpire
	CmdStringSet       = proto.CmdStringSet
	CmdStringGetDel    = proto.CmdStringGetDel
	CmdFlush           = proto.CmdFlush
	CmdExec            = proto.CmdExec
	HTTPConsumer       = proto.HTTPConsumer
	AddAuto            = proto.AddAuto
	AddAutoSeq         = proto.AddAutoSeq
	AddExplicit        = proto.AddExplicit
	TrimNone           = proto.TrimNone
	TrimMaxLen         = proto.TrimMaxLen
	TrimMinID          = proto.TrimMinID
	KeepRef            = proto.KeepRef
	DelRef             = proto.DelRef
	Acked              = proto.Acked
	StatusNotFound     = proto.StatusNotFound
	StatusDeleted      = proto.StatusDeleted
	StatusKept         = proto.StatusKept
	GroupCreate        = proto.GroupCreate
	GroupSetID         = proto.GroupSetID
	GroupDestroy       = proto.GroupDestroy
	GroupAddConsumer   = proto.GroupAddConsumer
	GroupDelConsumer   = proto.GroupDelConsumer
	NackSilent         = proto.NackSilent
	NackFail           = proto.NackFail
	NackFatal          = proto.NackFatal
	Always             = proto.Always
	IfAbsent           = proto.IfAbsent
	IfPresent          = proto.IfPresent
	IfGreater          = proto.IfGreater
	IfLess             = proto.IfLess
	IfSooner           = proto.IfSooner
	KeyNone            = proto.KeyNone
	KeyStream          = proto.KeyStream
	KeyString          = proto.KeyString
	KeyList            = proto.KeyList
	KeySet             = proto.KeySet
	KeySortedSet       = proto.KeySortedSet
	KeyHash            = proto.KeyHash
)

// Scripts and transactions.
const (
	CmdScript        = proto.CmdScript
	CmdScriptEffects = proto.CmdScriptEffects
	CmdTransaction   = proto.CmdTransaction
)

var (
	StreamIDMin = proto.StreamIDMin
	StreamIDMax = proto.StreamIDMax
	ErrClosed   = store.ErrClosed
)

// The kinds of Query.
const (
	QueryPeek              = proto.QueryPeek
	QueryBrowse            = proto.QueryBrowse
	QueryTopic             = proto.QueryTopic
	QueryGroup             = proto.QueryGroup
	QueryTopics            = proto.QueryTopics
	QueryGroups            = proto.QueryGroups
	QueryMessage           = proto.QueryMessage
	QueryDocuments         = proto.QueryDocuments
	QueryParked            = proto.QueryParked
	QueryStory             = proto.QueryStory
	QueryDelayed           = proto.QueryDelayed
	QueryDue               = proto.QueryDue
	QueryGrant             = proto.QueryGrant
	QueryVerify            = proto.QueryVerify
	QueryDelayedOf         = proto.QueryDelayedOf
	QueryGroupLimit        = proto.QueryGroupLimit
	QueryNewestUndelivered = proto.QueryNewestUndelivered
	QueryOverriddenGroups  = proto.QueryOverriddenGroups
	QueryGroupKeys         = proto.QueryGroupKeys
	QuerySeal              = proto.QuerySeal
	QueryDeployments       = proto.QueryDeployments
	QueryAbandonedGroups   = proto.QueryAbandonedGroups
	QueryBacklogs          = proto.QueryBacklogs
	QueryOverlap           = proto.QueryOverlap
	QueryAllGroups         = proto.QueryAllGroups
	QueryStreamRange       = proto.QueryStreamRange
	QueryStreamRead        = proto.QueryStreamRead
	QueryStreamLen         = proto.QueryStreamLen
	QueryStreamInfo        = proto.QueryStreamInfo
	QueryStreamGroups      = proto.QueryStreamGroups
	QueryStreamConsumers   = proto.QueryStreamConsumers
	QueryPending           = proto.QueryPending
	QueryPendingRange      = proto.QueryPendingRange
	QueryKeys              = proto.QueryKeys
	QueryScan              = proto.QueryScan
	QueryString            = proto.QueryString
	QueryDBSize            = proto.QueryDBSize
	QueryRandomKey         = proto.QueryRandomKey
	QueryStreamParked      = proto.QueryStreamParked
	QueryCall              = proto.QueryCall
	QueryStreamRest        = proto.QueryStreamRest
)

// These functions encode, decode and inspect commands, results, queries and stream fields.

func PopKeys(cmd []byte) []PopKey                             { return proto.PopKeys(cmd) }
func Pushes(cmd []byte, visit func(key PopKey, elements int)) { proto.Pushes(cmd, visit) }
func LevelMax() uint32                                        { return proto.LevelMax() }
func WithoutBy(cmd []byte) []byte                             { return proto.WithoutBy(cmd) }
func WithPark(cmd []byte, park bool) ([]byte, error)          { return proto.WithPark(cmd, park) }
func ParkProbe(cmd []byte) *Receive                           { return proto.ParkProbe(cmd) }
func EntryStamp(entry []byte) (Stamp, error)                  { return proto.EntryStamp(entry) }
func InspectEntry(entry []byte) (EntryInfo, error)            { return proto.InspectEntry(entry) }
func NewSealer(secret []byte) *Sealer                         { return proto.NewSealer(secret) }
func DecodeCommand(cmd []byte) (Command, error)               { return proto.DecodeCommand(cmd) }
func Inspect(cmd []byte) (CommandInfo, error)                 { return proto.Inspect(cmd) }
func MessageKey(headers []Header) (key string)                { return proto.MessageKey(headers) }
func AppendQuery(b []byte, q *Query) []byte                   { return proto.AppendQuery(b, q) }
func DecodeQuery(b []byte) (Query, error)                     { return proto.DecodeQuery(b) }
func AppendAnswer(b []byte, a *Answer) []byte                 { return proto.AppendAnswer(b, a) }
func DecodeAnswer(b []byte) (Answer, error)                   { return proto.DecodeAnswer(b) }
func DecodeAnswerTo(q *Query, b []byte) (Answer, error)       { return proto.DecodeAnswerTo(q, b) }
func ParseMessageState(name string) (MessageState, bool)      { return proto.ParseMessageState(name) }
func AppendResult(b []byte, r *Result) []byte                 { return proto.AppendResult(b, r) }
func DecodeResult(b []byte) (Result, error)                   { return proto.DecodeResult(b) }
func ScriptRequest(cmd []byte) []byte                         { return proto.ScriptRequest(cmd) }
func AppendEntry(b []byte, retention time.Duration, fields [][]byte) []byte {
	return proto.AppendEntry(b, retention, fields)
}
func WriteFields(w io.Writer, fields [][]byte) (contentType string, err error) {
	return proto.WriteFields(w, fields)
}
func ReadFields(body []byte) (fields [][]byte, err error) { return proto.ReadFields(body) }
func Consumes(cmd []byte) (consumes, grows bool)          { return proto.Consumes(cmd) }

// UseOf returns the topics and groups that a command names, if it has traits about them. It is for packages raft and compat.
func UseOf(c Command) (trait.Use, bool) { return proto.UseOf(c) }

// Announced records that the notices of some dead letters are published. It is not for applications.
type Announced = proto.Announced

// The kinds with which a node publishes notices of dead letters. They are not for applications.
const (
	CmdAnnounced     = proto.CmdAnnounced
	QueryAnnouncing  = proto.QueryAnnouncing
	QueryUnannounced = proto.QueryUnannounced
)
