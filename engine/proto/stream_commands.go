package proto

import (
	"encoding/binary"
	"slices"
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

func (t *Trim) append(b []byte) []byte {
	b = append(b, byte(t.By)|Flags(t.Approx)<<2)
	if t.By == TrimNone {
		return b
	}
	b = append(b, byte(t.Refs))
	b = binary.AppendUvarint(b, t.MaxLen)
	b = AppendStreamID(b, t.MinID)
	return binary.AppendUvarint(b, t.Limit)
}

func (r *Reader) trim() Trim {
	f := r.Flags(3)
	t := Trim{By: TrimBy(f & 3), Approx: f&4 != 0}
	if t.By == TrimNone {
		return t
	}
	t.Refs, t.MaxLen, t.MinID, t.Limit = RefPolicy(r.Byte()), r.Uvarint(), r.StreamID(), r.Uvarint()
	if t.By > TrimMinID || t.Refs > Acked {
		r.Fail()
	}
	return t
}

func (t *Trim) layout(f coder) coder {
	if f.decoding {
		r := f.reader()
		*t = r.trim()
		f = decoder(r)
	} else {
		f.b = t.append(f.b)
	}
	return f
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

func (c *StreamTrim) layout(f coder) coder { return c.Trim.layout(f.text(&c.Key)) }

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
	// OneStep lets GroupDelConsumer stop after a part of a long pending list. Result.Next is then 1, and the command is to be
	// repeated. It needs feature level 8.
	OneStep bool
}

// Kind implements Command.
func (c *StreamGroup) Kind() Kind { return CmdStreamGroup }

// AppendTo implements Command.
func (c *StreamGroup) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamGroup) layout(f coder) coder {
	return f.enum((*uint8)(&c.Op), uint8(GroupCreate), uint8(GroupDelConsumer)).text(&c.Key, &c.Group, &c.Consumer).
		flags(&c.Last, &c.Create, &c.OneStep).id(&c.ID).varint(&c.EntriesRead)
}

// groupOpStores reports whether an encoded XGROUP command creates a group or a consumer.
func groupOpStores(body []byte) bool {
	return len(body) > 0 && (GroupOp(body[0]) == GroupCreate || GroupOp(body[0]) == GroupAddConsumer)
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

func (p *StreamPosition) layout(f coder) coder {
	return f.text(&p.Key).flags(&p.New, &p.Tail).id(&p.ID)
}

// StreamReadGroup is XREADGROUP. Result.Stream.Reads has, in request order, every history read and every ">" read that found entries. If
// there are none, Result.Stream is nil, and with Park, Result.Parked is set. From feature level 5,
// Result.Count is 1 if the limit on the reply's size left entries undelivered.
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
	// RestMiB lets a command outside a transaction deliver that much beyond 4 MiB, in StreamResult.Rest. It needs feature level 7.
	RestMiB uint32
}

// Kind implements Command.
func (c *StreamReadGroup) Kind() Kind { return CmdStreamReadGroup }

// AppendTo implements Command.
func (c *StreamReadGroup) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamReadGroup) layout(f coder) coder {
	f = list(f.text(&c.Group, &c.Consumer), &c.Streams, 4, (*StreamPosition).layout)
	f = f.uvarint(&c.Count, &c.Total, &c.Size).varint(&c.ClaimIdle)
	rest := c.RestMiB > 0
	if rest || f.decoding && len(f.b) > 1 { // the flags stay last, where WithPark and NoAckRead find them
		f = f.restMiB(&c.RestMiB)
	}
	f = f.flags(&c.NoAck, &c.Park, &c.Claim, &rest)
	return f.require(rest == (c.RestMiB > 0) && len(c.Streams) > 0 && (!c.Park || c.canWait()))
}

// canWait reports whether the read can block as a long-poll waiter: it asks only for new entries, from at most ParkStreamsMax streams,
// without CLAIM.
func (c *StreamReadGroup) canWait() bool {
	if len(c.Streams) == 0 || len(c.Streams) > ParkStreamsMax || c.Claim {
		return false
	}
	for i := range c.Streams {
		if !c.Streams[i].New {
			return false
		}
	}
	return true
}

// otherKeys returns the keys of the read's streams after the first, without duplicates.
func (c *StreamReadGroup) otherKeys() []string {
	var out []string
	for i := range c.Streams[1:] {
		if key := c.Streams[i+1].Key; key != c.Streams[0].Key && !slices.Contains(out, key) {
			out = append(out, key)
		}
	}
	return out
}

func inspectStreamReadGroup(r Reader) (info CommandInfo, err error) {
	var g StreamReadGroup
	r = g.layout(decoder(r)).reader()
	if r.Done() && g.canWait() {
		info.Topic, info.Group, info.Consumer = []byte(g.Streams[0].Key), []byte(g.Group), []byte(g.Consumer)
		info.Max, info.Park, info.Others = int(min(g.Count, 1<<20)), g.Park, g.otherKeys()
	}
	return info, r.Err()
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

// StreamClaim is XCLAIM: Result.Stream.Entries are the claimed entries. From feature level 5,
// Result.Count is the number of last IDs that the limit on the reply's size left unprocessed.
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
	// RestMiB is as in StreamReadGroup.
	RestMiB uint32
}

// Kind implements Command.
func (c *StreamClaim) Kind() Kind { return CmdStreamClaim }

// AppendTo implements Command.
func (c *StreamClaim) AppendTo(b []byte) []byte { return c.layout(encoder(b, c.Kind())).b }

func (c *StreamClaim) layout(f coder) coder {
	rest := c.RestMiB > 0
	f = f.text(&c.Key, &c.Group, &c.Consumer).varint(&c.MinIdle).ids(&c.IDs).varint(&c.Idle, &c.Time, &c.RetryCount).
		flags(&c.Force, &c.JustID, &rest).id(&c.LastID)
	if rest {
		f = f.restMiB(&c.RestMiB)
	}
	return f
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
