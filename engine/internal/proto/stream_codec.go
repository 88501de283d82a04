package proto

import (
	"encoding/binary"
	"slices"
	"time"

	"tercet.dev/tercet/internal/codec"
)

// Encodings of the stream commands, their results, queries and answers: see DESIGN.md, section Formats.

// Kind implements Command.
func (c *StreamAdd) Kind() Kind { return CmdStreamAdd }

// Kind implements Command.
func (c *Flush) Kind() Kind { return CmdFlush }

// Kind implements Command.
func (c *Exec) Kind() Kind { return CmdExec }

// FieldsLen returns the number of bytes that AppendFields appends.
func FieldsLen(fields [][]byte) int {
	n := codec.UvarintLen(uint64(len(fields)))
	for _, f := range fields {
		n += codec.UvarintLen(uint64(len(f))) + len(f)
	}
	return n
}

// AppendFields appends the body of a stream entry's record: a count, then each length-prefixed field.
func AppendFields(b []byte, fields [][]byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(fields)))
	for _, f := range fields {
		b = codec.AppendBytes(b, f)
	}
	return b
}

// checkFields reports whether body is a well-formed list of alternating names and values.
func checkFields(body []byte) bool {
	r := NewReader(body)
	n := r.Count(1)
	for range n {
		r.Bytes()
	}
	return r.Done() && n%2 == 0
}

// decodeFields decodes a body that passed checkFields. The fields alias body.
func decodeFields(body []byte) [][]byte {
	r := NewReader(body)
	out := make([][]byte, r.Count(1))
	for i := range out {
		out[i] = r.Bytes()
	}
	return out
}

func appendStreamIDs(b []byte, ids []StreamID) []byte {
	b = binary.AppendUvarint(b, uint64(len(ids)))
	for _, id := range ids {
		b = AppendStreamID(b, id)
	}
	return b
}

func (r *Reader) streamIDs() []StreamID {
	n := r.Count(2)
	if n == 0 {
		return nil
	}
	out := make([]StreamID, n)
	for i := range out {
		out[i] = r.StreamID()
	}
	return out
}

// Bit returns flag if on is set, and otherwise 0.
func Bit(on bool, flag byte) byte {
	if on {
		return flag
	}
	return 0
}

func (t *Trim) append(b []byte) []byte {
	b = append(b, byte(t.By)|Bit(t.Approx, 4))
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
	t.Refs, t.MaxLen, t.MinID, t.Limit = r.refs(), r.Uvarint(), r.StreamID(), r.Uvarint()
	if t.By > TrimMinID {
		r.Fail()
	}
	return t
}

func (r *Reader) refs() RefPolicy {
	p := RefPolicy(r.Byte())
	if p > Acked {
		r.Fail()
	}
	return p
}

// AppendTo implements Command.
func (c *StreamAdd) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdStreamAdd), commandVersion)
	b = codec.AppendBytes(b, c.Key)
	b = append(b, byte(c.By)|Bit(c.NoCreate, 4))
	b = AppendStreamID(b, c.ID)
	b = c.Trim.append(b)
	m := NewMessage{Retention: c.Retention, Delay: c.Delay, Key: c.Token, Fields: c.Fields}
	if c.Large != nil {
		l := *c.Large
		l.Fields = true
		m.Large, m.ContentType, m.Fields = &l, c.ContentType, nil
	} else if m.Fields == nil {
		m.Fields = [][]byte{}
	}
	b = AppendRecord(b, &m)
	for _, fields := range c.More {
		b = AppendEntry(b, c.Retention, fields)
	}
	return b
}

// AppendEntry appends one more entry to an encoded StreamAdd: see StreamAdd.More.
func AppendEntry(b []byte, retention time.Duration, fields [][]byte) []byte {
	m := NewMessage{Retention: retention, Fields: fields}
	return AppendRecord(b, &m)
}

// AddView is the header of an encoded StreamAdd, parsed without copying. One record per entry follows it.
type AddView struct {
	Key      []byte
	By       AddID
	NoCreate bool
	ID       StreamID
	Trim     Trim
	// Flags and retention are copied from the record of the command's first stream entry.
	Flags     byte
	retention uint64
}

// Parse reads the body of a StreamAdd up to its records. An error is left in r.
func (v *AddView) Parse(r *Reader) {
	v.Key = r.Bytes()
	f := r.Flags(3)
	v.By, v.NoCreate = AddID(f&3), f&4 != 0
	v.ID = r.StreamID()
	v.Trim = r.trim()
	if v.By > AddExplicit {
		r.Fail()
	}
}

// Record parses the record of the command's n-th stream entry. A command with several entries must use generated IDs, and all its entries
// must have the same retention and no other option.
func (v *AddView) Record(r *Reader, n int, rec *Record) {
	ParseRecord(r, rec)
	if n == 0 {
		v.Flags, v.retention = rec.Flags, rec.Retention
	}
	if rec.Flags&RecordFields == 0 || n > 0 && (v.By != AddAuto || v.Flags|rec.Flags != RecordFields || rec.Retention != v.retention) {
		r.Fail()
	}
}

// walk parses a whole StreamAdd and returns the number of entries; rec is left with the last one's record.
func (v *AddView) walk(r *Reader, rec *Record) (n int) {
	v.Parse(r)
	for ; n == 0 || len(r.Rest) > 0; n++ {
		v.Record(r, n, rec)
	}
	return n
}

func appendPositions(b []byte, list []StreamPosition) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for i := range list {
		p := &list[i]
		b = codec.AppendBytes(b, p.Key)
		b = append(b, Bit(p.New, 1)|Bit(p.Tail, 2))
		b = AppendStreamID(b, p.ID)
	}
	return b
}

func (r *Reader) positions() []StreamPosition {
	n := r.Count(4)
	if n == 0 {
		return nil
	}
	out := make([]StreamPosition, n)
	for i := range out {
		out[i].Key = r.Text()
		f := r.Flags(2)
		out[i].New, out[i].Tail = f&1 != 0, f&2 != 0
		out[i].ID = r.StreamID()
	}
	return out
}

// AppendTo implements Command.
func (c *Flush) AppendTo(b []byte) []byte { return append(b, byte(CmdFlush), commandVersion) }

// AppendTo implements Command.
func (c *Exec) AppendTo(b []byte) []byte {
	b = append(b, byte(CmdExec), commandVersion)
	b = binary.AppendUvarint(b, uint64(len(c.Watches)))
	for i := range c.Watches {
		b = codec.AppendBytes(b, c.Watches[i].Key)
		b = binary.AppendUvarint(b, c.Watches[i].Version)
	}
	b = binary.AppendUvarint(b, uint64(len(c.Ops)))
	var op []byte
	for i := range c.Ops {
		o := &c.Ops[i]
		if o.Query != nil {
			b = append(b, 1)
			op = AppendQuery(op[:0], o.Query)
		} else {
			b = append(b, 0)
			op = o.Command.AppendTo(op[:0])
		}
		b = codec.AppendBytes(b, op)
	}
	return b
}

// ExecItem is one command of an encoded transaction. At is its distance in bytes from the end of the Exec.
type ExecItem struct {
	Read  bool
	Bytes []byte
	At    int
}

// ExecWatches reads an Exec's watched keys, which precede its operations.
func (r *Reader) ExecWatches() []Watch {
	n := r.Count(2)
	var out []Watch
	for range n {
		out = append(out, Watch{Key: r.Text(), Version: r.Uvarint()})
	}
	return out
}

// ExecItem reads the next operation of an Exec without decoding it.
func (r *Reader) ExecItem() ExecItem {
	it := ExecItem{Read: r.Bool()}
	n := r.Uvarint()
	it.At = len(r.Rest)
	it.Bytes = r.Take(n)
	return it
}

// Decode decodes the operation. A command that is not allowed in a transaction, such as a blocking read, gives ErrMalformed.
func (it *ExecItem) Decode() (ExecOp, error) {
	if it.Read {
		q, err := DecodeQuery(it.Bytes)
		return ExecOp{Query: &q}, err
	}
	if len(it.Bytes) == 0 || !Kinds[it.Bytes[0]].InExec {
		return ExecOp{}, ErrMalformed
	}
	c, err := DecodeCommand(it.Bytes)
	if p, ok := c.(*StreamReadGroup); ok && p.Park {
		return ExecOp{}, ErrMalformed
	}
	return ExecOp{Command: c}, err
}

// Check validates the item as Decode would. For an XADD of a large entry it also returns the upload ID. It does not allocate a StreamAdd,
// because a transaction may hold thousands.
func (it *ExecItem) Check() (upload uint64, large bool, err error) {
	if it.Read || len(it.Bytes) == 0 || Kind(it.Bytes[0]) != CmdStreamAdd {
		_, err := it.Decode()
		return 0, false, err
	}
	_, r, err := OpenCommand(it.Bytes)
	if err != nil {
		return 0, false, err
	}
	var v AddView
	var rec Record
	v.walk(&r, &rec)
	if err := r.Err(); err != nil || v.Flags&RecordLarge == 0 {
		return 0, false, err
	}
	return rec.Large(0).Upload, true, nil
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

// Flags of a StreamResult: which parts follow.
const (
	streamReads = 1 << iota
	streamEntries
	streamDeleted
	streamNext
	streamStatuses
	streamValue
	streamExec
	streamFlags = iota
)

func (s *StreamResult) append(b []byte) []byte {
	flags := Bit(len(s.Reads) > 0, streamReads) | Bit(len(s.Entries) > 0, streamEntries) | Bit(len(s.Deleted) > 0, streamDeleted) |
		Bit(s.Next != StreamID{}, streamNext) | Bit(len(s.Statuses) > 0, streamStatuses) | Bit(s.Value != nil, streamValue) | Bit(len(s.Exec) > 0, streamExec)
	b = append(b, flags)
	if flags&streamReads != 0 {
		b = appendReads(b, s.Reads)
	}
	if flags&streamEntries != 0 {
		b = appendStreamEntries(b, s.Entries)
	}
	if flags&streamDeleted != 0 {
		b = appendStreamIDs(b, s.Deleted)
	}
	if flags&streamNext != 0 {
		b = AppendStreamID(b, s.Next)
	}
	if flags&streamStatuses != 0 {
		b = binary.AppendUvarint(b, uint64(len(s.Statuses)))
		for _, v := range s.Statuses {
			b = append(b, byte(v))
		}
	}
	if flags&streamValue != 0 {
		b = codec.AppendBytes(b, s.Value)
	}
	if flags&streamExec != 0 {
		b = binary.AppendUvarint(b, uint64(len(s.Exec)))
		for i := range s.Exec {
			x := &s.Exec[i]
			b = append(b, Bit(x.unrecorded, 1)|Bit(x.Answer != nil, 2))
			b = codec.AppendBytes(b, AppendResult(nil, &x.Result))
			if x.Answer != nil {
				b = codec.AppendBytes(b, AppendAnswer(nil, x.Answer))
			}
		}
	}
	return b
}

func (r *Reader) streamResult(depth int) *StreamResult {
	flags := r.Flags(streamFlags)
	if depth > 0 && flags&streamExec != 0 {
		r.Fail()
	}
	s := &StreamResult{}
	if flags&streamReads != 0 {
		s.Reads = r.reads()
	}
	if flags&streamEntries != 0 {
		s.Entries = r.streamEntries()
	}
	if flags&streamDeleted != 0 {
		s.Deleted = r.streamIDs()
	}
	if flags&streamNext != 0 {
		s.Next = r.StreamID()
	}
	if flags&streamStatuses != 0 {
		for range r.Count(1) {
			s.Statuses = append(s.Statuses, int8(r.Byte()))
		}
	}
	if flags&streamValue != 0 {
		s.Value = codec.Append([]byte{}, r.Bytes())
	}
	if flags&streamExec != 0 && !r.Failed {
		for range r.Count(2) {
			f := r.Flags(2)
			in := r.nested()
			x := ExecResult{unrecorded: f&1 != 0, Result: in.result(depth + 1)}
			if !in.Done() {
				r.Fail()
			}
			if f&2 != 0 {
				in := r.nested()
				a := in.answer()
				if !in.Done() {
					r.Fail()
				}
				x.Answer = &a
			}
			if r.Failed {
				return nil
			}
			s.Exec = append(s.Exec, x)
		}
	}
	if r.Failed {
		return nil
	}
	return s
}

// WithoutPayloads returns a copy without payloads, to be stored in the client session for retries. It returns nil for nil.
func WithoutPayloads(s *StreamResult) *StreamResult {
	if s == nil {
		return nil
	}
	c := *s
	c.Reads = slices.Clone(s.Reads)
	for i := range c.Reads {
		c.Reads[i].Entries = entriesWithoutPayloads(c.Reads[i].Entries)
	}
	c.Entries = entriesWithoutPayloads(s.Entries)
	c.Exec = slices.Clone(s.Exec)
	for i := range c.Exec {
		if c.Exec[i].unrecorded {
			c.Exec[i].Answer = nil
		}
		c.Exec[i].Result.Stream = WithoutPayloads(c.Exec[i].Result.Stream)
	}
	return &c
}

func entriesWithoutPayloads(list []StreamEntry) []StreamEntry {
	out := slices.Clone(list)
	for i := range out {
		out[i].Fields, out[i].location.loaded, out[i].location.Large = nil, false, nil
	}
	return out
}

func appendReads(b []byte, list []StreamRead) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for i := range list {
		s := &list[i]
		b = codec.AppendBytes(b, s.Key)
		b = AppendStreamID(b, s.From)
		b = codec.AppendBool(b, s.Cut)
		b = appendStreamEntries(b, s.Entries)
	}
	return b
}

func (r *Reader) reads() []StreamRead {
	var out []StreamRead
	for range r.Count(5) {
		out = append(out, StreamRead{Key: r.Text(), From: r.StreamID(), Cut: r.Bool(), Entries: r.streamEntries()})
		if r.Failed {
			return nil
		}
	}
	return out
}

// Flags of an encoded stream entry.
const (
	entryDeleted = 1 << iota
	entryClaimed
	entryLoaded
	entryStaged
	entryLarge
	entryFlags = iota
)

func appendStreamEntries(b []byte, list []StreamEntry) []byte {
	const entryBytes, lengthBytes = 24, 3 // estimated encoding overhead per entry and per field
	size := len(list) * entryBytes
	for i := range list {
		for _, f := range list[i].Fields {
			size += lengthBytes + len(f)
		}
	}
	b = binary.AppendUvarint(slices.Grow(b, size), uint64(len(list)))
	for i := range list {
		s := &list[i]
		b = AppendStreamID(b, s.ID)
		b = append(b, Bit(s.Deleted, entryDeleted)|Bit(s.Claimed, entryClaimed)|Bit(s.location.loaded, entryLoaded)|Bit(s.location.StagedIndex != 0, entryStaged)|Bit(s.location.Large != nil, entryLarge))
		if s.Claimed {
			b = codec.AppendVarint(b, s.Idle)
			b = binary.AppendUvarint(b, s.Count)
		}
		b = binary.AppendUvarint(b, s.location.Topic)
		b = binary.AppendUvarint(b, s.location.Offset)
		if s.location.StagedIndex != 0 {
			b = binary.AppendUvarint(b, s.location.StagedIndex)
			b = binary.AppendUvarint(b, uint64(s.location.StagedPos))
		}
		if s.location.loaded {
			b = AppendFields(b, s.Fields)
		}
		if s.location.Large != nil {
			b = binary.AppendUvarint(b, s.location.index)
			b = s.location.Large.appendWhole(b)
		}
	}
	return b
}

func (r *Reader) streamEntries() []StreamEntry {
	n := r.Count(5)
	if n == 0 {
		return nil
	}
	out := make([]StreamEntry, 0, n)
	for range n {
		s := StreamEntry{ID: r.StreamID()}
		f := r.Flags(entryFlags)
		s.Deleted, s.Claimed, s.location.loaded = f&entryDeleted != 0, f&entryClaimed != 0, f&entryLoaded != 0
		if s.Claimed {
			s.Idle, s.Count = r.Varint(), r.Uvarint()
		}
		s.location.Topic, s.location.Offset = r.Uvarint(), r.Uvarint()
		if f&entryStaged != 0 {
			s.location.StagedIndex, s.location.StagedPos = r.Uvarint(), uint32(r.UpTo(1<<32-1))
		}
		if s.location.loaded {
			k := r.Count(1)
			if k > 0 {
				s.Fields = make([][]byte, k)
			}
			for i := range s.Fields {
				s.Fields[i] = r.Bytes()
			}
		}
		if f&entryLarge != 0 {
			s.location.index = r.Uvarint()
			s.location.Large = r.large()
		}
		if r.Failed {
			return nil
		}
		out = append(out, s)
	}
	return out
}

// append encodes the stream part of a query. q may be nil.
func (q *StreamQuery) append(b []byte) []byte {
	if q == nil {
		return append(b, 0)
	}
	b = append(b, 1, Bit(q.Reverse, 1)|Bit(q.Full, 2))
	b = codec.AppendBytes(b, q.Consumer)
	b = AppendStreamID(b, q.Start)
	b = AppendStreamID(b, q.End)
	b = binary.AppendUvarint(b, q.Count)
	b = binary.AppendUvarint(b, q.Total)
	b = binary.AppendUvarint(b, q.Size)
	b = codec.AppendVarint(b, q.MinIdle)
	b = appendPositions(b, q.Streams)
	b = appendStrings(b, q.Keys)
	b = binary.AppendUvarint(b, q.Cursor)
	b = codec.AppendBytes(b, q.Match)
	return codec.AppendBytes(b, q.Type)
}

func (r *Reader) streamQuery() *StreamQuery {
	if !r.Bool() {
		return nil
	}
	f := r.Flags(2)
	return &StreamQuery{Reverse: f&1 != 0, Full: f&2 != 0, Consumer: r.Text(), Start: r.StreamID(), End: r.StreamID(), Count: r.Uvarint(), Total: r.Uvarint(), Size: r.Uvarint(), MinIdle: r.Varint(),
		Streams: r.positions(), Keys: r.strings(), Cursor: r.Uvarint(), Match: r.Text(), Type: r.Text()}
}

// Flags of a StreamAnswer.
const (
	answerInfo = 1 << iota
	answerPending
	answerValue
	answerFlags = iota
)

// append encodes the stream part of an answer. a may be nil.
func (a *StreamAnswer) append(b []byte) []byte {
	if a == nil {
		return append(b, 0)
	}
	b = append(b, 1, Bit(a.Info != nil, answerInfo)|Bit(a.Pending != nil, answerPending)|Bit(a.Value != nil, answerValue))
	b = appendReads(b, a.Reads)
	b = binary.AppendUvarint(b, a.Count)
	if a.Info != nil {
		b = a.Info.append(b)
	}
	if p := a.Pending; p != nil {
		b = binary.AppendUvarint(b, p.Total)
		b = AppendStreamID(b, p.Min)
		b = AppendStreamID(b, p.Max)
		b = appendConsumers(b, p.Consumers)
		b = appendPendingEntries(b, p.Entries)
	}
	b = binary.AppendUvarint(b, uint64(len(a.Keys)))
	for i := range a.Keys {
		k := &a.Keys[i]
		b = codec.AppendBytes(b, k.Name)
		b = append(b, byte(k.Type))
		b = codec.AppendVarint(b, k.TTL)
		b = codec.AppendVarint(b, k.ExpiresAt)
		b = binary.AppendUvarint(b, k.Version)
	}
	b = binary.AppendUvarint(b, a.Next)
	if a.Value != nil {
		b = codec.AppendBytes(b, a.Value)
	}
	entries := make([]StreamEntry, 0, len(a.Parked))
	for i := range a.Parked {
		entries = append(entries, a.Parked[i].Entry)
	}
	b = appendStreamEntries(b, entries)
	for i := range a.Parked {
		b = codec.AppendBytes(b, a.Parked[i].Error)
	}
	return b
}

func (r *Reader) streamAnswer() *StreamAnswer {
	if !r.Bool() {
		return nil
	}
	f := r.Flags(answerFlags)
	a := &StreamAnswer{Reads: r.reads(), Count: r.Uvarint()}
	if f&answerInfo != 0 {
		a.Info = r.streamInfo()
	}
	if f&answerPending != 0 {
		a.Pending = &PendingInfo{Total: r.Uvarint(), Min: r.StreamID(), Max: r.StreamID(), Consumers: r.consumers(), Entries: r.pendingEntries()}
	}
	for range r.Count(5) {
		a.Keys = append(a.Keys, KeyInfo{Name: r.Text(), Type: KeyType(r.Byte()), TTL: r.Varint(), ExpiresAt: r.Varint(), Version: r.Uvarint()})
	}
	a.Next = r.Uvarint()
	if f&answerValue != 0 {
		a.Value = codec.Append([]byte{}, r.Bytes())
	}
	for _, e := range r.streamEntries() {
		a.Parked = append(a.Parked, ParkedEntry{Entry: e, Error: r.Text()})
	}
	return a
}

func (s *StreamInfo) append(b []byte) []byte {
	b = binary.AppendUvarint(b, s.Length)
	b = AppendStreamID(b, s.Last)
	b = AppendStreamID(b, s.MaxDeleted)
	b = binary.AppendUvarint(b, s.EntriesAdded)
	b = AppendStreamID(b, s.FirstID)
	b = binary.AppendUvarint(b, uint64(s.GroupCount))
	b = binary.AppendUvarint(b, s.RadixKeys)
	b = binary.AppendUvarint(b, s.RadixNodes)
	var ends []StreamEntry
	if s.First != nil && s.Final != nil {
		ends = []StreamEntry{*s.First, *s.Final}
	}
	b = appendStreamEntries(b, ends)
	b = appendStreamEntries(b, s.Entries)
	b = binary.AppendUvarint(b, uint64(len(s.Groups)))
	for i := range s.Groups {
		g := &s.Groups[i]
		b = codec.AppendBytes(b, g.Name)
		b = AppendStreamID(b, g.LastDelivered)
		b = codec.AppendVarint(b, g.EntriesRead)
		b = codec.AppendVarint(b, g.Lag)
		b = binary.AppendUvarint(b, g.Pending)
		b = binary.AppendUvarint(b, uint64(g.ConsumerCount))
		b = appendPendingEntries(b, g.Entries)
		b = appendConsumers(b, g.Consumers)
	}
	return b
}

func (r *Reader) streamInfo() *StreamInfo {
	s := &StreamInfo{Length: r.Uvarint(), Last: r.StreamID(), MaxDeleted: r.StreamID(), EntriesAdded: r.Uvarint(), FirstID: r.StreamID(),
		GroupCount: int(r.UpTo(1 << 31)), RadixKeys: r.Uvarint(), RadixNodes: r.Uvarint()}
	switch ends := r.streamEntries(); len(ends) {
	case 0:
	case 2:
		s.First, s.Final = &ends[0], &ends[1]
	default:
		r.Fail()
	}
	s.Entries = r.streamEntries()
	for range r.Count(9) {
		s.Groups = append(s.Groups, StreamGroupInfo{Name: r.Text(), LastDelivered: r.StreamID(), EntriesRead: r.Varint(), Lag: r.Varint(), Pending: r.Uvarint(),
			ConsumerCount: int(r.UpTo(1 << 31)), Entries: r.pendingEntries(), Consumers: r.consumers()})
		if r.Failed {
			return nil
		}
	}
	return s
}

func appendConsumers(b []byte, list []ConsumerInfo) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for i := range list {
		c := &list[i]
		b = codec.AppendBytes(b, c.Name)
		b = binary.AppendUvarint(b, c.Pending)
		b = codec.AppendVarint(b, c.SeenAt)
		b = codec.AppendVarint(b, c.ActiveAt)
		b = codec.AppendVarint(b, c.Idle)
		b = codec.AppendVarint(b, c.Inactive)
		b = appendPendingEntries(b, c.Entries)
	}
	return b
}

func (r *Reader) consumers() []ConsumerInfo {
	var out []ConsumerInfo
	for range r.Count(7) {
		out = append(out, ConsumerInfo{Name: r.Text(), Pending: r.Uvarint(), SeenAt: r.Varint(), ActiveAt: r.Varint(), Idle: r.Varint(), Inactive: r.Varint(), Entries: r.pendingEntries()})
		if r.Failed {
			return nil
		}
	}
	return out
}

func appendPendingEntries(b []byte, list []PendingEntry) []byte {
	b = binary.AppendUvarint(b, uint64(len(list)))
	for i := range list {
		p := &list[i]
		b = AppendStreamID(b, p.ID)
		b = codec.AppendBytes(b, p.Consumer)
		b = codec.AppendVarint(b, p.Idle)
		b = codec.AppendVarint(b, p.DeliveredAt)
		b = binary.AppendUvarint(b, p.Count)
	}
	return b
}

func (r *Reader) pendingEntries() []PendingEntry {
	n := r.Count(6)
	if n == 0 {
		return nil
	}
	out := make([]PendingEntry, 0, n)
	for range n {
		out = append(out, PendingEntry{ID: r.StreamID(), Consumer: r.Text(), Idle: r.Varint(), DeliveredAt: r.Varint(), Count: r.Uvarint()})
	}
	return out
}

func decodeStreamAdd(r *Reader) Command {
	var v AddView
	v.Parse(r)
	var rec Record
	v.Record(r, 0, &rec)
	m := rec.message()
	add := &StreamAdd{Key: string(v.Key), By: v.By, ID: v.ID, NoCreate: v.NoCreate, Trim: v.Trim, Token: m.Key, Delay: m.Delay, Retention: m.Retention, Fields: m.Fields,
		Large: m.Large, ContentType: m.ContentType}
	for len(r.Rest) > 0 {
		if v.Record(r, 1, &rec); !r.Failed {
			add.More = append(add.More, decodeFields(rec.Body))
		}
	}
	return add
}

func decodeFlush(_ *Reader) Command { return &Flush{} }

func decodeExec(r *Reader) Command {
	x := &Exec{Watches: r.ExecWatches()}
	for range r.Count(2) {
		it := r.ExecItem()
		if r.Failed {
			break
		}
		op, err := it.Decode()
		if err != nil {
			r.Fail()
			break
		}
		x.Ops = append(x.Ops, op)
	}
	return x
}

func inspectStreamAdd(r Reader) (CommandInfo, error) {
	var v AddView
	var rec Record
	n := v.walk(&r, &rec)
	return CommandInfo{Topic: v.Key, Messages: n}, r.Err()
}

func inspectStreamReadGroup(r Reader) (info CommandInfo, err error) {
	if g := new(StreamReadGroup); g.layout(coder{r: &r}).r.Done() && g.canWait() {
		info.Topic, info.Group, info.Consumer = []byte(g.Streams[0].Key), []byte(g.Group), []byte(g.Consumer)
		info.Max, info.Park, info.Others = int(min(g.Count, 1<<20)), g.Park, g.otherKeys()
	}
	return info, r.Err()
}

func inspectExec(r Reader) (info CommandInfo, err error) {
	r.ExecWatches()
	for range r.Count(2) {
		it := r.ExecItem()
		if _, _, err := it.Check(); err != nil {
			return info, err
		}
		info.Stores = info.Stores || !it.Read && Stores(it.Bytes)
		info.WritesKeys = info.WritesKeys || !it.Read && Kinds[it.Bytes[0]].writesKeys
	}
	return info, r.Err()
}

// groupOpStores reports whether an encoded XGROUP command creates a group or a consumer.
func groupOpStores(body []byte) bool {
	return len(body) > 0 && (GroupOp(body[0]) == GroupCreate || GroupOp(body[0]) == GroupAddConsumer)
}
