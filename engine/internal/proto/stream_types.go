package proto

import (
	"math"
	"slices"
	"time"

	"tercet.dev/tercet/internal/kv"
)

// The commands of the Valkey front end, which parses arguments and formats replies. The engine checks a key's existence, type and IDs, and
// reports these codes:
//
//	errs.TopicNotFound     no such key
//	errs.GroupNotFound     no such group; for XREADGROUP Result.Count is the stream's index
//	errs.WrongType         the key holds another type
//	errs.GroupExists       BUSYGROUP
//	errs.StreamIDTooLow    XADD not above the top item; XSETID below it
//	errs.StreamIDZero      XADD 0-0
//	errs.StreamExhausted   XADD after the greatest possible ID
//	errs.StreamIDDeleted   XSETID below the greatest deleted ID
//	errs.StreamCountTooLow XSETID ENTRIESADDED below the length
//	errs.KeyChanged        a watched key changed: EXEC answers null
//	errs.ReservedConsumer  the consumer's name is HTTPConsumer
//	errs.UnsettledLimit    XREADGROUP > with the group full and nothing due: OOM
//	errs.MemoryLimit       strings or COPY exceed the memory limit: OOM
//
// Integer replies (XACK, XDEL, DEL and so on) are in Result.Count. Where Valkey does not treat a missing key or group as an error (XACK,
// XDEL, XTRIM, DEL), the code is OK and the count is 0.
const (
	CmdStreamAdd       Kind = 64 // XADD
	CmdStreamDelete    Kind = 65 // XDEL, XDELEX
	CmdStreamTrim      Kind = 66 // XTRIM
	CmdStreamSetID     Kind = 67 // XSETID
	CmdStreamGroup     Kind = 68 // XGROUP CREATE, SETID, DESTROY, CREATECONSUMER, DELCONSUMER
	CmdStreamReadGroup Kind = 69 // XREADGROUP
	CmdStreamAck       Kind = 70 // XACK, XACKDEL
	CmdStreamClaim     Kind = 71 // XCLAIM
	CmdStreamAutoClaim Kind = 72 // XAUTOCLAIM
	CmdStreamNack      Kind = 73 // XNACK
	CmdKeyDelete       Kind = 74 // DEL, UNLINK
	CmdKeyRename       Kind = 75 // RENAME, RENAMENX
	CmdKeyCopy         Kind = 76 // COPY
	CmdKeyExpire       Kind = 77 // EXPIRE, PEXPIRE, EXPIREAT, PEXPIREAT, PERSIST
	CmdStringSet       Kind = 78 // SET
	CmdStringGetDel    Kind = 79 // GETDEL
	CmdFlush           Kind = 80 // FLUSHALL, FLUSHDB
	CmdExec            Kind = 81 // MULTI … EXEC
)

// HTTPConsumer is the reserved consumer name under which HTTP leases appear in a group.
const HTTPConsumer = "tercet:http"

// StreamIDMin and StreamIDMax are the lowest and highest stream IDs, written "-" and "+" in Valkey ranges.
var (
	StreamIDMin = StreamID{}
	StreamIDMax = StreamID{Ms: math.MaxUint64, Seq: math.MaxUint64}
)

// Compare orders IDs.
func (id StreamID) Compare(o StreamID) int {
	switch {
	case id.Ms != o.Ms:
		if id.Ms < o.Ms {
			return -1
		}
		return 1
	case id.Seq < o.Seq:
		return -1
	case id.Seq > o.Seq:
		return 1
	}
	return 0
}

// Less reports whether id comes before o.
func Less(id StreamID, o StreamID) bool { return id.Ms < o.Ms || id.Ms == o.Ms && id.Seq < o.Seq }

// Next returns the lowest ID above id. It returns false for StreamIDMax.
func (id StreamID) Next() (StreamID, bool) { return NextID(id), id != StreamIDMax }

// Prev returns the greatest ID below id. It returns false for 0-0.
func (id StreamID) Prev() (StreamID, bool) {
	switch {
	case id.Seq > 0:
		return StreamID{Ms: id.Ms, Seq: id.Seq - 1}, true
	case id.Ms > 0:
		return StreamID{Ms: id.Ms - 1, Seq: math.MaxUint64}, true
	}
	return id, false
}

// AddID says how a StreamAdd gets its ID.
type AddID uint8

// The forms of the ID of XADD.
const (
	AddAuto     AddID = 0 // "*": the whole ID is generated
	AddAutoSeq  AddID = 1 // ms-*: only StreamAdd.ID.Ms is used
	AddExplicit AddID = 2 // "ms-seq": the client gives the whole ID
)

// TrimBy says what a Trim keeps.
type TrimBy uint8

// The strategies of trimming.
const (
	TrimNone   TrimBy = 0
	TrimMaxLen TrimBy = 1
	TrimMinID  TrimBy = 2
)

// RefPolicy says what deleting an entry does to references to it from pending lists.
type RefPolicy uint8

// The policies of XDELEX, XACKDEL and trimming.
const (
	KeepRef RefPolicy = 0 // the deleted entry stays in pending lists
	DelRef  RefPolicy = 1 // the deleted entry is removed from every pending list
	Acked   RefPolicy = 2 // it is deleted only if every group has received and acknowledged it
)

// Trim is the trimming part of XADD and XTRIM.
type Trim struct {
	By     TrimBy
	MaxLen uint64
	MinID  StreamID
	// Approx (~) removes whole runs of 100 entries only, and no more than Limit entries if that is not 0.
	Approx bool
	Limit  uint64
	Refs   RefPolicy
}

// StreamAdd appends an entry, or several. Result.Published.Stream is the first one's ID; Result.Code is errs.TopicNotFound if
// NoCreate found no key.
type StreamAdd struct {
	Key      string
	By       AddID
	ID       StreamID
	NoCreate bool
	Trim     Trim
	// Token, if not empty, makes the add idempotent (IDMP) and requires AddAuto. Repeating it within the retention adds nothing and returns
	// the first entry's ID, with Published.Kinds[0] set to KindDuplicate. The ID is 0-0 if that entry is gone or still delayed.
	Token string
	// Delay and Retention are Tercet extensions, in whole seconds; zero means none. Delay requires AddAuto. A delayed entry gets its ID
	// when it becomes visible, so Published.Stream is 0-0 and Published.Kinds[0] is KindDelayed. The entry expires after Retention.
	Delay, Retention time.Duration
	// Fields are alternating names and values.
	Fields [][]byte
	// Large replaces Fields when they exceed limits.FieldsBytesMax. It names an upload without a topic that holds the output of
	// WriteFields, of type ContentType. The command ends the upload whether or not it succeeds.
	Large       *Large
	ContentType string
	// More holds the fields of further entries, each added under the next ID as if by a separate
	// command. It requires AddAuto and excludes Token and Delay. Trim runs once, at the end.
	// Published.Count is the number added; if some failed, Result.Codes has a code for each entry.
	More [][][]byte
}

// StreamDelete removes entries. XDEL: Result.Count is the number removed. With Each (XDELEX) Result.Stream.Statuses has one Status per ID.
type StreamDelete struct {
	Key  string
	IDs  []StreamID
	Each bool
	Refs RefPolicy
}

// Kind implements Command.
func (c *StreamDelete) Kind() Kind { return CmdStreamDelete }

// AppendTo implements Command.
func (c *StreamDelete) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamDelete) layout(f coder) coder {
	return f.text(&c.Key).flags(&c.Each).enum((*uint8)(&c.Refs), 0, uint8(Acked)).ids(&c.IDs)
}

// The statuses of XDELEX and XACKDEL.
const (
	StatusNotFound int8 = -1
	StatusDeleted  int8 = 1
	StatusKept     int8 = 2 // not deleted: some group still refers to the entry
)

// StreamTrim is XTRIM. Result.Count is the number of entries removed.
type StreamTrim struct {
	Key  string
	Trim Trim
}

// Kind implements Command.
func (c *StreamTrim) Kind() Kind { return CmdStreamTrim }

// AppendTo implements Command.
func (c *StreamTrim) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamTrim) layout(f coder) coder { return f.text(&c.Key).trim(&c.Trim) }

// StreamSetID sets a stream's last ID.
type StreamSetID struct {
	Key string
	ID  StreamID
	// EntriesAdded replaces the stream's entries-added counter unless it is negative.
	EntriesAdded int64
	// MaxDeleted replaces the greatest deleted ID unless it is 0-0.
	MaxDeleted StreamID
}

// Kind implements Command.
func (c *StreamSetID) Kind() Kind { return CmdStreamSetID }

// AppendTo implements Command.
func (c *StreamSetID) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamSetID) layout(f coder) coder {
	return f.text(&c.Key).id(&c.ID).varint(&c.EntriesAdded).id(&c.MaxDeleted)
}

// GroupOp is what a StreamGroup does.
type GroupOp uint8

// The operations of XGROUP.
const (
	GroupCreate      GroupOp = 1
	GroupSetID       GroupOp = 2
	GroupDestroy     GroupOp = 3 // XGROUP DESTROY; Result.Count is 1 if the group existed
	GroupAddConsumer GroupOp = 4 // XGROUP CREATECONSUMER; Result.Count is 1 if it is new
	GroupDelConsumer GroupOp = 5 // Result.Count is the number of pending entries dropped
)

// StreamGroup is XGROUP.
type StreamGroup struct {
	Op                   GroupOp
	Key, Group, Consumer string
	// ID is the position for Create and SetID; Last ($) means the stream's last ID instead.
	ID   StreamID
	Last bool
	// Create (MKSTREAM) makes an empty stream if there is none.
	Create bool
	// EntriesRead sets the group's entries-read counter; negative means unknown.
	EntriesRead int64
}

// Kind implements Command.
func (c *StreamGroup) Kind() Kind { return CmdStreamGroup }

// AppendTo implements Command.
func (c *StreamGroup) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamGroup) layout(f coder) coder {
	return f.enum((*uint8)(&c.Op), uint8(GroupCreate), uint8(GroupDelConsumer)).text(&c.Key, &c.Group, &c.Consumer).
		flags(&c.Last, &c.Create).id(&c.ID).varint(&c.EntriesRead)
}

// StreamPosition is one stream of a read and where in it to begin.
type StreamPosition struct {
	Key string
	// ID is exclusive: the read returns entries above it.
	ID StreamID
	// New stands for the special ID ">" (undelivered entries) in StreamReadGroup, and for "$" (the stream's current last ID) in
	// QueryStreamRead.
	New bool
	// Tail is "+" in QueryStreamRead: the last entry.
	Tail bool
}

// StreamReadGroup is XREADGROUP. Result.Stream.Reads has, in request order, every history read and every ">" read that found entries. If
// there are none, Result.Stream is nil, and with Park, Result.Parked is set.
type StreamReadGroup struct {
	Group, Consumer string
	Streams         []StreamPosition
	// Count limits the entries per stream and Total the entries overall; 0 means no limit. The reply is limited to 4 MiB, or to Size bytes
	// if that is smaller and not 0. The first entry is returned whatever its size.
	Count, Total, Size uint64
	NoAck              bool
	// Claim makes ">" take pending entries idle for at least ClaimIdle milliseconds before the new ones.
	Claim     bool
	ClaimIdle int64
	// Park makes the read blocking: if it is empty, no result is recorded and it can be proposed again; see Receive.Park. Every position
	// must be ">".
	Park bool
}

// Kind implements Command.
func (c *StreamReadGroup) Kind() Kind { return CmdStreamReadGroup }

// AppendTo implements Command.
func (c *StreamReadGroup) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamReadGroup) layout(f coder) coder {
	f = f.text(&c.Group, &c.Consumer).positions(&c.Streams).uvarint(&c.Count, &c.Total, &c.Size).varint(&c.ClaimIdle).flags(&c.NoAck, &c.Park, &c.Claim)
	if f.r != nil && (len(c.Streams) == 0 || c.Park && !c.canWait()) {
		f.r.Fail()
	}
	return f
}

// StreamAck is XACK: Result.Count is the number of entries acknowledged. Delete (XACKDEL) also removes them from the stream, subject to
// Refs. With Delete or Each, Result.Stream.Statuses has one status per ID, where StatusDeleted means acknowledged.
type StreamAck struct {
	Key, Group   string
	IDs          []StreamID
	Delete, Each bool
	Refs         RefPolicy
}

// Kind implements Command.
func (c *StreamAck) Kind() Kind { return CmdStreamAck }

// AppendTo implements Command.
func (c *StreamAck) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamAck) layout(f coder) coder {
	return f.text(&c.Key, &c.Group).flags(&c.Delete, &c.Each).enum((*uint8)(&c.Refs), 0, uint8(Acked)).ids(&c.IDs)
}

// StreamClaim is XCLAIM: Result.Stream.Entries are the claimed entries.
type StreamClaim struct {
	Key, Group, Consumer string
	MinIdle              int64 // milliseconds
	IDs                  []StreamID
	// Idle (milliseconds ago) or Time (Unix ms) set the delivery time if they are not negative. Time wins.
	Idle, Time int64
	// RetryCount sets the delivery count unless it is negative.
	RetryCount int64
	Force      bool
	JustID     bool
	// LastID raises the group's last-delivered ID.
	LastID StreamID
}

// Kind implements Command.
func (c *StreamClaim) Kind() Kind { return CmdStreamClaim }

// AppendTo implements Command.
func (c *StreamClaim) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamClaim) layout(f coder) coder {
	return f.text(&c.Key, &c.Group, &c.Consumer).varint(&c.MinIdle).ids(&c.IDs).varint(&c.Idle, &c.Time, &c.RetryCount).
		flags(&c.Force, &c.JustID).id(&c.LastID)
}

// StreamAutoClaim is XAUTOCLAIM: Result.Stream has Entries, Deleted and Next (0-0 at the end).
type StreamAutoClaim struct {
	Key, Group, Consumer string
	MinIdle              int64 // milliseconds
	Start                StreamID
	Count                uint64 // at least 1
	JustID               bool
}

// Kind implements Command.
func (c *StreamAutoClaim) Kind() Kind { return CmdStreamAutoClaim }

// AppendTo implements Command.
func (c *StreamAutoClaim) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamAutoClaim) layout(f coder) coder {
	return f.text(&c.Key, &c.Group, &c.Consumer).varint(&c.MinIdle).id(&c.Start).uvarint(&c.Count).flags(&c.JustID)
}

// NackMode says how XNACK changes the delivery count.
type NackMode uint8

// The modes of XNACK.
const (
	NackSilent NackMode = 0 // the delivery count is decremented, so this delivery does not count
	NackFail   NackMode = 1 // the delivery count is unchanged
	NackFatal  NackMode = 2 // the delivery count is set to the maximum
)

// StreamNack is XNACK: it releases pending entries, which are at once available to claims, XREADGROUP ">" and HTTP receives. Entries with
// the maximum count can only be claimed. Result.Count is the number released.
type StreamNack struct {
	Key, Group string
	Mode       NackMode
	IDs        []StreamID
	// RetryCount sets the delivery count unless it is negative.
	RetryCount int64
	// Force adds entries that are not pending to the pending list.
	Force bool
}

// Kind implements Command.
func (c *StreamNack) Kind() Kind { return CmdStreamNack }

// AppendTo implements Command.
func (c *StreamNack) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamNack) layout(f coder) coder {
	return f.text(&c.Key, &c.Group).enum((*uint8)(&c.Mode), 0, uint8(NackFatal)).flags(&c.Force).varint(&c.RetryCount).ids(&c.IDs)
}

// KeyDelete is DEL and UNLINK: Result.Count is the number of keys removed.
type KeyDelete struct{ Keys []string }

// Kind implements Command.
func (c *KeyDelete) Kind() Kind { return CmdKeyDelete }

// AppendTo implements Command.
func (c *KeyDelete) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *KeyDelete) layout(f coder) coder { return f.texts(&c.Keys) }

// KeyRename is RENAME, or RENAMENX with KeepTarget; Result.Count is 1 if it was done.
type KeyRename struct {
	From, To   string
	KeepTarget bool
}

// Kind implements Command.
func (c *KeyRename) Kind() Kind { return CmdKeyRename }

// AppendTo implements Command.
func (c *KeyRename) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *KeyRename) layout(f coder) coder { return f.text(&c.From, &c.To).flags(&c.KeepTarget) }

// KeyCopy is COPY; Result.Count is 1 if it was done.
type KeyCopy struct {
	From, To string
	Replace  bool
}

// Kind implements Command.
func (c *KeyCopy) Kind() Kind { return CmdKeyCopy }

// AppendTo implements Command.
func (c *KeyCopy) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *KeyCopy) layout(f coder) coder { return f.text(&c.From, &c.To).flags(&c.Replace) }

// When is the condition of an EXPIRE or SET.
type When uint8

// The conditions of EXPIRE and SET.
const (
	Always    When = 0
	IfAbsent  When = 1 // NX: EXPIRE only without an expiry, SET only without a key
	IfPresent When = 2 // XX: EXPIRE only with an expiry, SET only with a key
	IfGreater When = 3 // GT, EXPIRE only
	IfLess    When = 4 // LT, EXPIRE only
	IfSooner  When = 5 // XX LT: as IfLess, and only with an expiry
)

// Deadline is when a key expires: Ms milliseconds from now or, if Absolute, at Unix time Ms.
// Without Set there is no deadline. The front end rejects values that overflow.
type Deadline struct {
	Set      bool
	Absolute bool
	Ms       int64
}

// KeyExpire is the EXPIRE family, and PERSIST if By is not set. Result.Count is 1 if it was done. A deadline
// that has passed deletes the key.
type KeyExpire struct {
	Key  string
	By   Deadline
	When When
}

// Kind implements Command.
func (c *KeyExpire) Kind() Kind { return CmdKeyExpire }

// AppendTo implements Command.
func (c *KeyExpire) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *KeyExpire) layout(f coder) coder {
	return f.text(&c.Key).flags(&c.By.Set, &c.By.Absolute).varint(&c.By.Ms).enum((*uint8)(&c.When), 0, uint8(IfSooner))
}

// StringSet is SET. Result.Count is 1 if it was done. With Get, Result.Stream.Value is the old value, nil if there was
// no key, and errs.WrongType refuses a key that holds no string.
type StringSet struct {
	Key     string
	Value   []byte
	By      Deadline
	KeepTTL bool
	When    When
	Get     bool
}

// Kind implements Command.
func (c *StringSet) Kind() Kind { return CmdStringSet }

// AppendTo implements Command.
func (c *StringSet) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StringSet) layout(f coder) coder {
	return f.text(&c.Key).flags(&c.By.Set, &c.By.Absolute).varint(&c.By.Ms).flags(&c.KeepTTL, &c.Get).
		enum((*uint8)(&c.When), 0, uint8(IfPresent)).bytes(&c.Value)
}

// StringGetDel is GETDEL: Result.Stream.Value is nil if there was no key.
type StringGetDel struct{ Key string }

// Kind implements Command.
func (c *StringGetDel) Kind() Kind { return CmdStringGetDel }

// AppendTo implements Command.
func (c *StringGetDel) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StringGetDel) layout(f coder) coder { return f.text(&c.Key) }

// Flush is FLUSHALL: it deletes every key of every database, including topics created over HTTP. The replicated configuration is kept.
type Flush struct{}

// Watch is a watched key and its KeyInfo.Version at the time of WATCH.
type Watch struct {
	Key     string
	Version uint64
}

// ExecOp is one operation of a transaction: a write (Command) or a read (Query).
type ExecOp struct {
	Command Command
	Query   *Query
}

// Exec applies several operations atomically. Result.Stream.Exec has a result for each, and a failed one does not affect the others. If a
// watched key has changed, nothing runs and the code is errs.KeyChanged. It cannot contain blocking commands or another Exec.
//
// Reads are answered on the node that proposed the entry. A retry of an applied Exec with reads therefore returns errs.OutcomeUnknown,
// except from feature level 3 on if they are all QueryCall, QueryKeys or QueryString.
type Exec struct {
	Ops     []ExecOp
	Watches []Watch
}

// StreamResult holds the results of stream commands other than the code, count and ID.
type StreamResult struct {
	// Reads is set by XREADGROUP.
	Reads []StreamRead
	// Entries, Deleted and Next are set by XCLAIM and XAUTOCLAIM.
	Entries []StreamEntry
	Deleted []StreamID
	Next    StreamID
	// Statuses is set by XDELEX and XACKDEL.
	Statuses []int8
	// Value is set by GETDEL and SET GET. It is nil if the key was missing.
	Value []byte
	// Exec has the result of each operation of a transaction.
	Exec []ExecResult
}

// ExecResult is the result of one operation of a transaction. A read has an Answer unless Result.Code is an error.
type ExecResult struct {
	Result Result
	Answer *Answer

	// unrecorded marks a read whose answer the client session does not keep for a retry. Every node sets it, even one that skips the read.
	unrecorded bool
}

// Unrecorded returns a pointer to r's flag that marks a read whose answer the client session does not record for a retry.
func Unrecorded(r *ExecResult) *bool { return &r.unrecorded }

// StreamRead is the result of reading one stream.
type StreamRead struct {
	Key     string
	Entries []StreamEntry
	// From is the ID after which the read began, with "$" resolved, so that a blocked read can be repeated.
	From StreamID
	// Cut is set if the reply size limit truncated Entries. Continue after the last one.
	Cut bool

	fresh bool // XREADGROUP ">": entries deleted before they are loaded are omitted
}

// MarkNew records that this XREADGROUP result holds new entries, not the consumer's history.
func MarkNew(r *StreamRead) { r.fresh = true }

// StreamEntry is an entry as Valkey clients see it.
type StreamEntry struct {
	ID StreamID
	// Fields are alternating names and values. A message published over HTTP has the fields body and content-type, and one for each header.
	Fields [][]byte
	// Deleted is set for an entry that is pending but no longer in the stream.
	Deleted bool
	// Claimed is set if Idle and Count are valid: for entries taken by XREADGROUP CLAIM, and dead letters.
	Claimed bool
	// Idle is the milliseconds since the previous delivery, and Count the number of earlier deliveries.
	Idle  int64
	Count uint64

	location EntryLocation
}

// EntryLocation tells Load where the fields of a stream entry are. It is not public API.
type EntryLocation struct {
	// Topic and Offset locate the message. Topic is 0 if there is nothing to load.
	Topic, Offset uint64
	// StagedIndex and StagedPos locate the record of a delayed message. StagedIndex is 0 for others.
	StagedIndex uint64
	StagedPos   uint32
	loaded      bool
	// Large describes the parts of a large stream entry. A node can read the parts once it has applied the log entry that added the stream
	// entry.
	Large *Large
	index uint64
}

// LocationOf returns where the fields of stream entry s are stored.
func LocationOf(s *StreamEntry) *EntryLocation { return &s.location }

// The stream and key queries. Query.Topic is the key and Query.Group the group. Other arguments are in Query.Stream, which may be nil.
// Errors are *errs.Error with the codes listed above.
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

	QueryStreamFirst = QueryStreamRange
)

// StreamQuery is the part of a Query that stream and key queries need.
type StreamQuery struct {
	Consumer   string
	Start, End StreamID
	Reverse    bool
	// Count limits the entries per stream. For QueryStreamRead, Total limits the entries of all streams and Size the reply's bytes. 0 means
	// no limit.
	Count, Total, Size uint64
	MinIdle            int64 // milliseconds
	Full               bool
	Streams            []StreamPosition
	Keys               []string
	// Cursor and Match belong to QueryScan: Match is a glob pattern, empty for all; Type is the name of a KeyType, or empty.
	Cursor uint64
	Match  string
	Type   string
}

// StreamAnswer is the result of a stream or key query.
type StreamAnswer struct {
	Reads   []StreamRead
	Count   uint64
	Info    *StreamInfo
	Pending *PendingInfo
	Keys    []KeyInfo
	// Next is the cursor at which to continue a scan, or 0 at the end.
	Next   uint64
	Value  []byte
	Parked []ParkedEntry

	// work is the query's cost in keys examined and pattern-matching steps, which the reply's size does not show.
	work int
}

// AnswerWork returns the cost of a, in keys examined and pattern-matching steps.
func AnswerWork(a *StreamAnswer) *int { return &a.work }

// HasEntries reports whether a read returned any entries.
func (a *StreamAnswer) HasEntries() bool {
	return a != nil && slices.ContainsFunc(a.Reads, func(r StreamRead) bool { return len(r.Entries) > 0 })
}

// ParkedEntry is a dead letter. Entry.Idle is the time since it was dead-lettered, and Entry.Count its delivery count.
type ParkedEntry struct {
	Entry StreamEntry
	// Error is the last reason a release gave, empty if there was none.
	Error string
}

// KeyType is what a key holds.
type KeyType uint8

// String returns the type name as TYPE reports it.
func (k KeyType) String() string {
	return kv.Kind(max(slices.Index(KeyTypes[:], k), 0)).String()
}

// The types of keys.
const (
	KeyNone      KeyType = 0
	KeyStream    KeyType = 1
	KeyString    KeyType = 2
	KeyList      KeyType = 3
	KeySet       KeyType = 4
	KeySortedSet KeyType = 5
	KeyHash      KeyType = 6
)

// KeyInfo describes a key; one that does not exist has KeyNone.
type KeyInfo struct {
	Name string
	Type KeyType
	// TTL is how many milliseconds are left, negative for no deadline; ExpiresAt the Unix time in milliseconds.
	TTL, ExpiresAt int64
	// Version changes with every change of the key, for WATCH.
	Version uint64
}

// Expired reports whether the key has expired and is still stored. Its deletion will change its Version.
func (k *KeyInfo) Expired() bool { return k.Version&LapsedVersion != 0 }

// StreamInfo is XINFO STREAM.
type StreamInfo struct {
	Length                uint64
	Last                  StreamID // XINFO's last-generated-id
	MaxDeleted            StreamID
	EntriesAdded          uint64
	FirstID               StreamID // recorded-first-entry-id, 0-0 when empty
	GroupCount            int
	First, Final          *StreamEntry // first-entry and last-entry, nil when empty
	Entries               []StreamEntry
	Groups                []StreamGroupInfo
	RadixKeys, RadixNodes uint64 // radix-tree-keys, radix-tree-nodes: as if nodes had 100 entries
}

// StreamGroupInfo is one group of XINFO.
type StreamGroupInfo struct {
	Name          string
	LastDelivered StreamID
	// EntriesRead and Lag are negative when unknown.
	EntriesRead, Lag int64
	Pending          uint64
	ConsumerCount    int
	// Entries are the group's pending entries and Consumers its consumers, in XINFO STREAM FULL and XINFO CONSUMERS.
	Entries   []PendingEntry
	Consumers []ConsumerInfo
}

// ConsumerInfo is one consumer of XINFO. Times are Unix ms; ActiveAt is negative before its first delivery.
type ConsumerInfo struct {
	Name             string
	Pending          uint64
	SeenAt, ActiveAt int64
	// Idle and Inactive are milliseconds; Inactive is negative if ActiveAt is.
	Idle, Inactive int64
	Entries        []PendingEntry
}

// PendingInfo is XPENDING.
type PendingInfo struct {
	Total     uint64
	Min, Max  StreamID
	Consumers []ConsumerInfo // the consumers with pending entries, by name; only Name and Pending are set
	Entries   []PendingEntry
}

// PendingEntry is one pending entry.
type PendingEntry struct {
	ID       StreamID
	Consumer string // empty if the entry was released or its HTTP lease expired
	// Idle is in milliseconds and DeliveredAt in Unix ms. They are -1 and 0 for an entry without an owner.
	Idle, DeliveredAt int64
	Count             uint64
}

// HasContents reports whether the result has payloads for LoadResult to load.
func (r *Result) HasContents() bool {
	return len(r.Deliveries) > 0 || r.Stream != nil && (len(r.Stream.Reads) > 0 || len(r.Stream.Entries) > 0 || len(r.Stream.Exec) > 0)
}

// Given counts the messages and stream entries in the result.
func (r *Result) Given() int {
	n := len(r.Deliveries)
	if r.Stream != nil {
		n += len(r.Stream.Entries)
		for i := range r.Stream.Reads {
			n += len(r.Stream.Reads[i].Entries)
		}
	}
	return n
}

func (s StreamEntry) gone() bool { return s.Deleted }

// DropGone omits the entries that were deleted before they could be loaded.
func DropGone(s *StreamResult) {
	s.Entries = slices.DeleteFunc(s.Entries, StreamEntry.gone)
	for i := range s.Reads {
		if read := &s.Reads[i]; read.fresh {
			read.Entries = slices.DeleteFunc(read.Entries, StreamEntry.gone)
		}
	}
	s.Reads = slices.DeleteFunc(s.Reads, func(read StreamRead) bool { return read.fresh && len(read.Entries) == 0 })
	for i := range s.Exec {
		if n := s.Exec[i].Result.Stream; n != nil {
			DropGone(n)
		}
	}
}

// ResultEntries lists the stream entries in a result whose fields must be read from storage.
func ResultEntries(s *StreamResult) []*StreamEntry {
	var out []*StreamEntry
	for i := range s.Reads {
		for k := range s.Reads[i].Entries {
			out = append(out, &s.Reads[i].Entries[k])
		}
	}
	for i := range s.Entries {
		out = append(out, &s.Entries[i])
	}
	for i := range s.Exec {
		if n := s.Exec[i].Result.Stream; n != nil {
			out = append(out, ResultEntries(n)...)
		}
	}
	return out
}

// ResolveDeadline converts a relative or absolute deadline to cluster time and wall time, as of now.
func ResolveDeadline(d Deadline, now Stamp) (cluster, wall int64) {
	const far = int64(1) << 60
	ms := min(max(d.Ms, -far), far)
	if d.Absolute {
		return now.Cluster + ms - now.Wall, ms
	}
	return now.Cluster + ms, now.Wall + ms
}

// ConditionHolds reports whether EXPIRE with this condition may replace the deadline old (0 for none) with at.
func ConditionHolds(w When, old, at int64) bool {
	switch w {
	case IfAbsent:
		return old == 0
	case IfPresent:
		return old != 0
	case IfGreater:
		return old != 0 && at > old
	case IfLess:
		return old == 0 || at < old
	case IfSooner:
		return old != 0 && at < old
	}
	return true
}

// XAUTOCLAIM examines autoClaimScan pending entries for each one it may claim. It claims or drops at most autoClaimMax, whatever COUNT
// says; the client continues at the returned cursor.
const (
	autoClaimScan = 10
	autoClaimMax  = 100_000
)

// AutoClaimBounds returns the maximum number of entries to claim or drop, and the maximum to examine.
func AutoClaimBounds(c *StreamAutoClaim) (count, scan uint64) {
	count = min(max(c.Count, 1), autoClaimMax)
	return count, count * autoClaimScan
}

// ApproxRun is the granularity of trimming with "~": the number of entries in a Valkey stream node.
const ApproxRun = 100

// TrimCount returns how many of n excess entries to remove. If all is set, they are the whole stream, and "~" removes the final partial run
// too.
func TrimCount(t *Trim, n uint64, all bool) uint64 {
	if !t.Approx {
		return n
	}
	if t.Limit > 0 && n > t.Limit {
		n, all = t.Limit, false
	}
	if !all {
		n -= n % ApproxRun
	}
	return n
}

// NextID returns the ID after id, or id itself if it is the maximum.
func NextID(id StreamID) StreamID {
	switch {
	case id.Seq != math.MaxUint64:
		return StreamID{Ms: id.Ms, Seq: id.Seq + 1}
	case id.Ms != math.MaxUint64:
		return StreamID{Ms: id.Ms + 1}
	}
	return id
}

// PrevID returns the highest ID below id, or id itself for 0-0.
func PrevID(id StreamID) StreamID {
	switch {
	case id.Seq != 0:
		return StreamID{Ms: id.Ms, Seq: id.Seq - 1}
	case id.Ms != 0:
		return StreamID{Ms: id.Ms - 1, Seq: math.MaxUint64}
	}
	return id
}

// LapsedVersion is a bit set in the version of a key that has expired but is still stored. It makes that version differ from those
// before the expiry and after the deletion.
const LapsedVersion = 1 << 63

// IDsLeft reports whether at least n stream IDs exist above id.
func IDsLeft(id StreamID, n uint64) bool { return id.Ms < math.MaxUint64 || id.Seq <= math.MaxUint64-n }
