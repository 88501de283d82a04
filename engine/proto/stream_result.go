package proto

import (
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/internal/codec"
)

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
	// Rest continues the Reads or Entries of a command with RestMiB. It is nil if they are complete.
	Rest *StreamRest
}

// layout has only the fields that are set. If nested is set, decoding rejects the results of a transaction.
func (s *StreamResult) layout(f coder, nested bool) coder {
	reads, entries, deleted, next := len(s.Reads) > 0, len(s.Entries) > 0, len(s.Deleted) > 0, s.Next != StreamID{}
	statuses, value, exec, rest := len(s.Statuses) > 0, s.Value != nil, len(s.Exec) > 0, s.Rest != nil
	f = f.flags(&reads, &entries, &deleted, &next, &statuses, &value, &exec, &rest)
	f = f.require(!nested || !exec)
	if reads {
		f = f.reads(&s.Reads)
	}
	if entries {
		f = f.entries(&s.Entries)
	}
	if deleted {
		f = f.ids(&s.Deleted)
	}
	if next {
		f = f.id(&s.Next)
	}
	if statuses {
		f = list(f, &s.Statuses, 1, statusLayout)
	}
	if value {
		f = f.bytes(&s.Value)
	}
	if exec {
		f = list(f, &s.Exec, 2, (*ExecResult).layout)
	}
	if rest {
		f = allocate(&s.Rest).layout(f)
	}
	return f
}

func statusLayout(status *int8, f coder) coder {
	b := uint8(*status)
	f = f.byte(&b)
	if f.decoding {
		*status = int8(b)
	}
	return f
}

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

func (f coder) reads(v *[]StreamRead) coder {
	return list(f, v, 5, func(s *StreamRead, f coder) coder {
		return f.text(&s.Key).id(&s.From).flags(&s.Cut).entries(&s.Entries)
	})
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

// entries encodes or decodes a list of stream entries. Every stream read has one, so each direction is written out for speed.
func (f coder) entries(v *[]StreamEntry) coder {
	if f.decoding {
		r := f.reader()
		*v = r.streamEntries()
		f = decoder(r)
	} else {
		f.b = appendStreamEntries(f.b, *v)
	}
	return f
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
		b = append(b, Flags(s.Deleted, s.Claimed, s.location.loaded, s.location.StagedIndex != 0, s.location.Large != nil))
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

// HasContents reports whether the result has payloads for LoadResult to load.
func (r *Result) HasContents() bool {
	return len(r.Deliveries) > 0 || r.Stream != nil && (len(r.Stream.Reads) > 0 || len(r.Stream.Entries) > 0 || len(r.Stream.Exec) > 0)
}

// Loaded reports whether the deliveries and stream entries of a result all have their payloads. Loading leaves an
// empty or large message with a Body that is not nil.
func Loaded(ds []Delivery, s *StreamResult) bool {
	for i := range ds {
		if ds[i].Body == nil || ds[i].Gone {
			return false
		}
	}
	if s == nil {
		return true
	}
	for i := range s.Reads {
		if !entriesLoaded(s.Reads[i].Entries) {
			return false
		}
	}
	for i := range s.Exec {
		if !Loaded(nil, s.Exec[i].Result.Stream) {
			return false
		}
	}
	return entriesLoaded(s.Entries)
}

func entriesLoaded(list []StreamEntry) bool {
	for i := range list {
		if list[i].needsLoad() {
			return false
		}
	}
	return true
}

func (s *StreamEntry) needsLoad() bool {
	return s.location.Topic != 0 && !s.location.loaded && !s.Deleted
}

// Given counts the messages and stream entries in the result.
func (r *Result) Given() int {
	n := len(r.Deliveries)
	if r.Stream != nil {
		n += len(r.Stream.Entries)
		for i := range r.Stream.Reads {
			n += len(r.Stream.Reads[i].Entries)
		}
		n += r.Stream.Rest.entries()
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
