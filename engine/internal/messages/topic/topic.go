package topic

import (
	"encoding/binary"
	"math"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/pack"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/origin"
	"tercet.dev/tercet/engine/settings"
	"tercet.dev/tercet/internal/codec"
)

// Topic is one topic's log. group.Of returns its groups.
type Topic struct {
	Name string
	Inc  uint64
	// next is the offset of the next message, and lastID the highest stream ID assigned.
	next   uint64
	lastID proto.StreamID
	// published and bytes count everything ever published.
	published, bytes uint64
	unclaimedAt      int64 // from feature level 10
	dirty            bool
	streamState

	// The following fields are local to this node.

	openBlock  *block.Block   // the block of the entry being applied
	appender   origin.Command // the command that added all of it, if one did
	newDelayed []Message      // the delayed messages of that entry
	dueBlock   *block.Block
	ranges     []pack.Range
	// recent[head:] are the newest blocks, without gaps. Their entries are cached in memory.
	recent   []*block.Block
	head     int
	Settings proto.TopicSettings
	// All messages below offset first were explicitly removed, as by a trim or purge. A purge also removed the delayed messages published
	// before Raft index firstIndex, or at that index before position firstPos.
	first, firstIndex uint64
	firstPos          uint32
	// idempotencySalt is mixed into the hashes of idempotency keys. If it is 0, the topic's number is used.
	idempotencySalt uint64
	depth           depthBound
	// delayed counts messages that are not visible yet.
	delayed uint64
	// Caches for finding the first live message: every offset below gone is expired or removed, and front is the block where it was last
	// found.
	gone  uint64
	front *block.Block
	spans expirySpans
	deadLetterCopies
	// cut is the position below which all messages were trimmed or purged, so that the next checkpoint may delete their rows. floor is the
	// position at which the topic's stored rows begin.
	cut   Floor
	floor Floor
	// stagedFrom is the Raft index below which checkpoints have deleted the purged delayed messages.
	stagedFrom uint64
	// attached holds the topic's consumer groups. Only package group knows its type.
	attached any
	// createdByUpload is the Raft index at which an upload implicitly created the topic, or 0 if it was created otherwise.
	createdByUpload uint64
	borrowed        borrowedMarks
}

// New returns an empty topic with the unique number inc.
func New(name string, inc uint64) *Topic {
	return &Topic{Name: name, Inc: inc}
}

// Attach stores the list of the topic's consumer groups, for package group.
func (t *Topic) Attach(groups any) { t.attached = groups }

func (t *Topic) appendRow(b []byte) []byte {
	more := t.hasMore()
	b = append(b, store.RowVersion, proto.Flags(more, t.unclaimedAt != 0))
	b = codec.AppendBytes(b, t.Name)
	b = binary.AppendUvarint(b, t.next)
	b = proto.AppendStreamID(b, t.lastID)
	b = binary.AppendUvarint(b, t.published)
	b = binary.AppendUvarint(b, t.bytes)
	if more {
		b = t.appendMore(b)
	}
	if t.unclaimedAt != 0 {
		b = binary.AppendUvarint(b, uint64(t.unclaimedAt))
	}
	return t.streamState.append(b)
}

// Parse decodes a topic's checkpoint row.
func Parse(inc uint64, row []byte) (*Topic, error) {
	r := store.ReadRow(store.RowTopic, row)
	f := r.Flags(2)
	t := New(r.Text(), inc)
	t.next, t.lastID, t.published, t.bytes = r.Uvarint(), r.StreamID(), r.Uvarint(), r.Uvarint()
	if f&1 != 0 {
		t.parseMore(&r.Reader)
	}
	if f&2 != 0 {
		t.unclaimedAt = int64(r.UpTo(1 << 61))
	}
	t.streamState = parseStreamPart(&r.Reader)
	t.gone = t.first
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
	case wall > t.lastID.Ms:
	case t.lastID.Seq <= math.MaxUint64-n:
		id = proto.StreamID{Ms: t.lastID.Ms, Seq: t.lastID.Seq + 1}
	case t.lastID.Ms < math.MaxUint64:
		id = proto.StreamID{Ms: t.lastID.Ms + 1}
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
	return length > 0 && t.maxDeleted != (proto.StreamID{}) && !proto.Less(t.maxDeleted, first) && !proto.Less(t.maxDeleted, from)
}

// EntriesAddedUpTo returns how many entries were ever added up to id, or -1 if that is unknown. first is the ID of the first live entry.
func (t *Topic) EntriesAddedUpTo(id, first proto.StreamID, length uint64) int64 {
	switch cmp := id.Compare(t.lastID); {
	case t.added == 0:
		return 0
	case length == 0 && cmp <= 0, cmp == 0:
		return int64(t.added)
	case cmp > 0:
		return -1
	case id != proto.StreamID{} && proto.Less(id, t.maxDeleted):
		return -1
	case t.maxDeleted == (proto.StreamID{}) || proto.Less(t.maxDeleted, first):
		switch id.Compare(first) {
		case -1:
			return int64(t.added - length)
		case 0:
			return int64(t.added-length) + 1
		}
	}
	return -1
}

// appendMore appends the optional part of a topic's row, for topics with settings, removed messages or delayed messages.
func (t *Topic) appendMore(b []byte) []byte {
	b = settings.AppendTopic(b, &t.Settings)
	b = binary.AppendUvarint(b, t.first)
	b = binary.AppendUvarint(b, t.firstIndex)
	b = binary.AppendUvarint(b, uint64(t.firstPos))
	b = binary.AppendUvarint(b, t.idempotencySalt)
	return binary.AppendUvarint(b, t.delayed)
}

func (t *Topic) hasMore() bool {
	return t.Settings != (proto.TopicSettings{}) || t.first != 0 || t.firstIndex != 0 || t.idempotencySalt != 0 || t.delayed != 0
}

func (t *Topic) parseMore(r *proto.Reader) {
	t.Settings = r.TopicSettings()
	t.first, t.firstIndex, t.firstPos = r.Uvarint(), r.Uvarint(), uint32(r.UpTo(math.MaxUint32))
	t.idempotencySalt, t.delayed = r.Uvarint(), r.Uvarint()
}

// deadLetterCopies tracks a topic's dead-letter copies. A checkpoint copies a dead letter's message into a row of its own, so that it survives
// when the message's block expires.
type deadLetterCopies struct {
	// Copied holds the offsets of the dead letters that were copied into their own rows to outlive their blocks. recheck holds the offsets
	// for which the next checkpoint may have to create or delete such a copy.
	Copied, recheck OffsetSet
	// uncopied holds the dead letters that needed a copy when a checkpoint last looked, and have none.
	// Their records count as live after they have expired.
	uncopied OffsetSet
	// copyDue has, for a word of uncopied, a time before which none of its messages expires.
	copyDue map[uint64]int64
	// sampledBytes is the size of the sampled dead letters: those that the node started with, and those that checkpoints have looked at.
	sampled, sampledBytes uint64
	// copiesFrom is the value of Topic.First when a checkpoint last deleted the dead-letter copies of trimmed messages.
	copiesFrom uint64
	// Unindexed maps IDs to offsets for dead-letter copies without an index row. That is every copy below feature level 3, and none after
	// the first checkpoint at level 3.
	Unindexed map[proto.MessageID]uint64
	// copyUploads maps the offset of each large message that has a dead-letter copy to the upload that holds its parts.
	copyUploads map[uint64]uint64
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
	return index < t.firstIndex || index == t.firstIndex && pos < t.firstPos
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

// DelayedEntry identifies the delayed messages that one log entry published to one topic.
type DelayedEntry struct{ Topic, Index uint64 }
