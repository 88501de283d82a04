package topic

import (
	"encoding/binary"
	"math"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/settings"
)

// Topic is one topic's log. group.Of returns its groups.
type Topic struct {
	Name string
	Inc  uint64
	// Next is the offset of the next message, and Last the highest stream ID assigned.
	Next uint64
	Last proto.StreamID
	// Published and Bytes count everything ever published.
	Published, Bytes uint64
	Dirty            bool
	streamState

	// The following fields are local to this node.

	Open     *block.Block // the block of the entry being applied
	Staged   []Message    // the delayed messages of that entry
	Maturing *block.Block
	Ranges   []pack.Range
	// Recent[head:] are the newest blocks, without gaps. Their entries are cached in memory.
	Recent   []*block.Block
	head     int
	Settings proto.TopicSettings
	// All messages below offset First were explicitly removed, as by a trim or purge. A purge also removed the delayed messages published
	// before Raft index FirstIndex, or at that index before position FirstPos.
	First, FirstIndex uint64
	FirstPos          uint32
	// KeySpace is mixed into the hashes of idempotency keys. If it is 0, the topic's number is used.
	KeySpace uint64
	depth    depthBound
	// Delayed counts messages that are not visible yet.
	Delayed uint64
	// Caches for finding the first live message: every offset below Gone is expired or removed, and front is the block where it was last
	// found.
	Gone  uint64
	front *block.Block
	keptCopies
	// Cut is the position below which all messages were trimmed or purged, so that the next checkpoint may delete their rows. Floor is the
	// position at which the topic's stored rows begin.
	Cut   Floor
	Floor Floor
	// stagedFrom is the Raft index below which checkpoints have deleted the purged delayed messages.
	stagedFrom uint64
	// Attached holds the topic's consumer groups. Only package group knows its type.
	Attached any
	// CreatedByUpload is the Raft index at which an upload implicitly created the topic, or 0 if it was created otherwise.
	CreatedByUpload uint64
	borrowed        borrowedMarks
}

// New returns an empty topic with the unique number inc.
func New(name string, inc uint64) *Topic {
	return &Topic{Name: name, Inc: inc}
}

// Attach stores the list of the topic's consumer groups, for package group.
func (t *Topic) Attach(groups any) { t.Attached = groups }

func (t *Topic) appendRow(b []byte) []byte {
	more := t.hasMore()
	b = append(b, store.RowVersion, proto.Flags(more))
	b = codec.AppendBytes(b, t.Name)
	b = binary.AppendUvarint(b, t.Next)
	b = proto.AppendStreamID(b, t.Last)
	b = binary.AppendUvarint(b, t.Published)
	b = binary.AppendUvarint(b, t.Bytes)
	if more {
		b = t.appendMore(b)
	}
	return t.streamState.append(b)
}

// Parse decodes a topic's checkpoint row.
func Parse(inc uint64, row []byte) (*Topic, error) {
	r := store.ReadRow(store.RowTopic, row)
	f := r.Flags(1)
	t := New(r.Text(), inc)
	t.Next, t.Last, t.Published, t.Bytes = r.Uvarint(), r.StreamID(), r.Uvarint(), r.Uvarint()
	if f&1 != 0 {
		t.parseMore(&r.Reader)
	}
	t.streamState = parseStreamPart(&r.Reader)
	t.Gone = t.First
	return t, r.Err()
}

// DeploymentOf returns the hash of a deployment name. It caches the results, since an application uses few names.
func (ts *Set) DeploymentOf(name []byte) uint64 {
	if len(name) == 0 {
		return 0
	}
	if d, ok := ts.deploymentNames[string(name)]; ok {
		return d
	}
	if ts.deploymentNames == nil || len(ts.deploymentNames) >= 256 {
		ts.deploymentNames = make(map[string]uint64)
	}
	d := proto.Deployment(name)
	ts.deploymentNames[string(name)] = d
	return d
}

// NextStreamID returns the first of n consecutive new stream IDs, or false if the IDs are exhausted.
func (t *Topic) NextStreamID(wall, n uint64) (proto.StreamID, bool) {
	id := proto.StreamID{Ms: wall}
	switch {
	case wall > t.Last.Ms:
	case t.Last.Seq <= math.MaxUint64-n:
		id = proto.StreamID{Ms: t.Last.Ms, Seq: t.Last.Seq + 1}
	case t.Last.Ms < math.MaxUint64:
		id = proto.StreamID{Ms: t.Last.Ms + 1}
	default:
		return id, false
	}
	if id == (proto.StreamID{}) {
		id.Seq = 1 // 0-0 is not a valid ID
	}
	return id, true
}

// HasDeletedAfter reports whether XDEL may have deleted entries between from and the end of the stream.
func (t *Topic) HasDeletedAfter(first, from proto.StreamID, length uint64) bool {
	return length > 0 && t.MaxDeleted != (proto.StreamID{}) && !proto.Less(t.MaxDeleted, first) && !proto.Less(t.MaxDeleted, from)
}

// EntriesAddedUpTo returns how many entries were ever added up to id, or -1 if that is unknown. first is the ID of the first live entry.
func (t *Topic) EntriesAddedUpTo(id, first proto.StreamID, length uint64) int64 {
	switch cmp := id.Compare(t.Last); {
	case t.Added == 0:
		return 0
	case length == 0 && cmp <= 0, cmp == 0:
		return int64(t.Added)
	case cmp > 0:
		return -1
	case id != proto.StreamID{} && proto.Less(id, t.MaxDeleted):
		return -1
	case t.MaxDeleted == (proto.StreamID{}) || proto.Less(t.MaxDeleted, first):
		switch id.Compare(first) {
		case -1:
			return int64(t.Added - length)
		case 0:
			return int64(t.Added-length) + 1
		}
	}
	return -1
}

// appendMore appends the optional part of a topic's row, for topics with settings, removed messages or delayed messages.
func (t *Topic) appendMore(b []byte) []byte {
	b = settings.AppendTopic(b, &t.Settings)
	b = binary.AppendUvarint(b, t.First)
	b = binary.AppendUvarint(b, t.FirstIndex)
	b = binary.AppendUvarint(b, uint64(t.FirstPos))
	b = binary.AppendUvarint(b, t.KeySpace)
	return binary.AppendUvarint(b, t.Delayed)
}

func (t *Topic) hasMore() bool {
	return t.Settings != (proto.TopicSettings{}) || t.First != 0 || t.FirstIndex != 0 || t.KeySpace != 0 || t.Delayed != 0
}

func (t *Topic) parseMore(r *proto.Reader) {
	t.Settings = r.TopicSettings()
	t.First, t.FirstIndex, t.FirstPos = r.Uvarint(), r.Uvarint(), uint32(r.UpTo(math.MaxUint32))
	t.KeySpace, t.Delayed = r.Uvarint(), r.Uvarint()
}

// keptCopies tracks a topic's dead-letter copies. A checkpoint copies a dead letter's message into a row of its own, so that it survives
// when the message's block expires.
type keptCopies struct {
	// Copied holds the offsets of the dead letters that were copied into their own rows to outlive their blocks. Recheck holds the offsets
	// for which the next checkpoint may have to create or delete such a copy.
	Copied, Recheck OffsetSet
	// Uncopied holds the dead letters that needed a copy when a checkpoint last looked, and have none.
	// Their records count as live after they have expired.
	Uncopied OffsetSet
	// CopiesFrom is the value of Topic.First when a checkpoint last deleted the dead-letter copies of trimmed messages.
	CopiesFrom uint64
	// Unindexed maps IDs to offsets for dead-letter copies without an index row. That is every copy below feature level 3, and none after
	// the first checkpoint at level 3.
	Unindexed map[proto.MessageID]uint64
	// CopyUploads maps the offset of each large message that has a dead-letter copy to the upload that holds its parts.
	CopyUploads map[uint64]uint64
}

// Floor is the start of a topic's stored rows. Everything below it has been deleted.
type Floor struct {
	Offset, Index uint64
	Stream        proto.StreamID
}

// AppendRow appends the row that records where a topic's stored rows start, which ParseFloor decodes.
func (f Floor) AppendRow(b []byte) []byte {
	b = append(b, store.RowVersion)
	b = binary.AppendUvarint(b, f.Offset)
	b = binary.AppendUvarint(b, f.Index)
	return proto.AppendStreamID(b, f.Stream)
}

// ParseFloor decodes the row that records where a topic's stored rows start.
func ParseFloor(row []byte) (Floor, error) {
	r := store.ReadRow(store.RowFloor, row)
	f := Floor{Offset: r.Uvarint(), Index: r.Uvarint(), Stream: r.StreamID()}
	return f, r.Err()
}

// PurgedDelayed reports whether the topic was purged after the delayed message was published.
func (t *Topic) PurgedDelayed(index uint64, pos uint32) bool {
	return index < t.FirstIndex || index == t.FirstIndex && pos < t.FirstPos
}

// AppendHash appends the topic, without its groups, in the canonical encoding that the state hash covers.
func (t *Topic) AppendHash(b []byte) []byte {
	var buf [128]byte
	b = codec.AppendBytes(binary.AppendUvarint(b, t.Inc), t.appendRow(buf[:0]))
	for _, key := range order.SortedKeys(t.Marks) {
		b = t.Marks[key].appendRow(binary.AppendUvarint(b, key+1))
	}
	return append(b, 0)
}

// depthBound records a topic's live message count and its next offset at that moment. Only publishing raises the count, so the pair
// gives an upper bound at any later time.
type depthBound struct{ live, next uint64 }

// StagedEntry identifies the delayed messages that one log entry published to one topic.
type StagedEntry struct{ Topic, Index uint64 }
