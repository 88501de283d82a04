package engine

import (
	"encoding/binary"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/codec"
)

// topic is one topic's log and groups.
type topic struct {
	name string
	inc  uint64
	// next is the offset of the next message, and last the highest stream ID assigned.
	next uint64
	last proto.StreamID
	// published and bytes count everything ever published.
	published, bytes uint64
	dirty            bool
	streamPart

	// The following fields are local to this node.

	open     *block.Block // the block of the entry being applied
	staged   []stagedMessage
	maturing *block.Block
	ranges   []pack.Range
	// recent[head:] are the newest blocks, without gaps. Their entries are cached in memory.
	recent   []*block.Block
	head     int
	settings proto.TopicSettings
	// first is the offset below which all messages were explicitly removed. So were the delayed
	// messages published before Raft index firstIndex, or at that index before position firstPos.
	first, firstIndex uint64
	firstPos          uint32
	// keySpace is mixed into the hashes of idempotency keys. If it is 0, the incarnation is used.
	keySpace uint64
	depth    depthBound
	// delayed counts messages that are not visible yet.
	delayed uint64
	// Caches for finding the first live message: every offset below gone is expired or removed, and
	// front is the block where it was last found.
	gone  uint64
	front *block.Block
	keptCopies
	// cut is the position up to which the next checkpoint may delete rows, after an explicit
	// removal.
	cut   floor
	floor floor
	// stagedFrom is the Raft index below which checkpoints have deleted the purged delayed
	// messages.
	stagedFrom uint64
	// attached holds the topic's consumer groups. Only package group knows its type.
	attached any
	// made is the Raft index at which an upload implicitly created the topic, or 0 if it was
	// created otherwise.
	made     uint64
	borrowed borrowedMarks
}

func newTopic(name string, inc uint64) *topic {
	return &topic{name: name, inc: inc}
}

// markChanged gives t a new version, which aborts the transactions that watch it.
func (ts *topicState) markChanged(t *topic) {
	t.changed, t.dirty = ts.Index, true
	ts.NoteKey(t.name)
	ts.DirtyBytes.Add(64)
}

func (gs *groupState) add(t *topic, g *group) {
	if t.attached == nil {
		t.attached = &topicGroups{groups: make(map[string]*group), byInc: make(map[uint64]*group)}
	}
	groupsOf(t).groups[g.name] = g
	groupsOf(t).byInc[g.inc] = g
	g.pool, g.crowd, g.past, g.level = &gs.slots, &gs.crowd, &gs.past, &gs.Level
	g.pager, g.shift, g.fork = &gs.pager, gs.chunkShift(), gs.Fork
	gs.crowd.held += g.unsettled()
	g.rekey(&proto.GroupSettings{})
	if n := len(gs.freeGroups); n > 0 {
		g.number = gs.freeGroups[n-1]
		gs.freeGroups = gs.freeGroups[:n-1]
		gs.groups[g.number] = g
		return
	}
	g.number = uint64(len(gs.groups))
	gs.groups = append(gs.groups, g)
}

func (t *topic) appendRow(b []byte) []byte {
	more := t.hasMore()
	b = append(b, store.RowVersion, proto.Flags(more))
	b = codec.AppendBytes(b, t.name)
	b = binary.AppendUvarint(b, t.next)
	b = proto.AppendStreamID(b, t.last)
	b = binary.AppendUvarint(b, t.published)
	b = binary.AppendUvarint(b, t.bytes)
	if more {
		b = t.appendMore(b)
	}
	return t.streamPart.append(b)
}

func parseTopic(inc uint64, row []byte) (*topic, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return nil, store.RowError(store.RowTopic, v)
	}
	f := r.Flags(1)
	t := newTopic(r.Text(), inc)
	t.next, t.last, t.published, t.bytes = r.Uvarint(), r.StreamID(), r.Uvarint(), r.Uvarint()
	if f&1 != 0 {
		t.parseMore(&r)
	}
	t.streamPart = parseStreamPart(&r)
	t.gone = t.first
	return t, r.Err()
}
