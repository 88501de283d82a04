package engine

import (
	"encoding/binary"
	"fmt"

	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/settings"
)

// Row kinds. A key begins with its kind and the shard. Each comment gives the rest of the key, the value, and when the row is written.
const (
	rowBlock        = 'M' // topic, base offset -> block header and payload location; only the location is ever updated
	rowByIndex      = 'I' // topic, raft index -> base offset; written once
	rowByStream     = 'X' // topic, stream ID, base offset -> raft index; written once
	rowExpiry       = 'E' // expiry tick, raft index, 1 for references -> blocks; written once
	rowTopic        = 'T' // topic -> topic; checkpoint
	rowGroup        = 'G' // topic, group -> group; checkpoint
	rowChunk        = 'U' // topic, group, chunk -> unsettled messages; checkpoint
	rowTurn         = 't' // topic, group, key -> the key's last delivery in a fair group; checkpoint
	rowIntake       = 'N' // intake -> intake; checkpoint
	rowState        = 'S' // applied index and other shard-wide state; checkpoint
	rowKey          = 'K' // class, bucket, hash prefix -> idempotency keys; checkpoints merge in new keys
	rowDue          = 'D' // due time, topic, raft index -> delayed messages; checkpoints remove the cancelled and rescheduled ones
	rowStaged       = 'Q' // topic, raft index -> records of delayed messages; written once
	rowStagedIndex  = 'Z' // topic, raft index -> the delayed messages of that entry; updated like rowDue
	rowStagedExpiry = 'W' // expiry tick, topic, raft index; written once
	rowPlace        = 'R' // topic, raft index, position -> offsets of delayed messages that became due; written once
	rowChange       = 'J' // topic, raft index, position -> a rescheduled or cancelled delayed message; checkpoint
	rowPosting      = 'B' // topic, deployment, base offset -> raft index, expiry; written once
	rowKept         = 'p' // topic, offset -> copy of a dead letter that outlives its block; checkpoint, not replicated
	rowKeptID       = 'q' // topic, message ID -> offset of its copy; from level 3 on, written and removed with the copy
	rowPart         = 'L' // topic, upload, number -> location of a large message's part; only the location is ever updated
	rowLargeExpiry  = 'H' // expiry tick, topic, upload; written once
	rowLarge        = 'l' // upload -> the message that it was committed as; written once
	rowUpload       = 'A' // upload -> upload; checkpoint
	rowDocument     = 'O' // table, key -> document; checkpoint
	rowMarks        = 'Y' // topic, chunk -> removed entries; checkpoint
	rowConsumer     = 'C' // topic, group, number -> consumer; checkpoint
	rowString       = 'V' // number of the key -> string; checkpoint
	rowKeyspace     = 'v' // a row of internal/kv; checkpoint, from level 3 on. It sorts last, so other rows never share its tables.
	rowKeyspaceHash = 'u' // rolling hash of the writes to those rows; checkpoint, from level 3 on
	rowPack         = 'k' // pack -> whether it links a WAL segment, size, last expiry; checkpoint, not replicated
	rowFloor        = 'F' // topic -> where its stored blocks begin; checkpoint, not replicated
)

// topicRows are the kinds whose key begins with a topic.
var topicRows = []byte{rowBlock, rowByIndex, rowByStream, rowTopic, rowGroup, rowChunk, rowFloor, rowStaged, rowStagedIndex, rowPlace, rowPart, rowPosting, rowKept,
	rowKeptID, rowTurn, rowMarks, rowConsumer}

const rowVersion = 1

// keyspace builds keys of one shard.
type keyspace struct{ shard uint16 }

func (k keyspace) append(b []byte, kind byte, parts ...uint64) []byte {
	b = append(b, kind)
	b = binary.BigEndian.AppendUint16(b, k.shard)
	for _, p := range parts {
		b = binary.BigEndian.AppendUint64(b, p)
	}
	return b
}

func (k keyspace) key(kind byte, parts ...uint64) []byte {
	return k.append(make([]byte, 0, 3+8*len(parts)), kind, parts...)
}

// keyPart returns the i-th 64-bit component of a key.
func keyPart(key []byte, i int) (uint64, bool) {
	at := 3 + 8*i
	if len(key) < at+8 {
		return 0, false
	}
	return binary.BigEndian.Uint64(key[at:]), true
}

func rowError(kind byte, version byte) error {
	return &proto.UnknownError{What: fmt.Sprintf("version of row kind %c", kind), Value: uint64(version)}
}

func (g *group) appendRow(b []byte) []byte { return g.appendRowWith(b, g.lost) }

func (g *group) appendRowWith(b []byte, lost proto.Lost) []byte {
	more := !defaultSettings(&g.settings)
	levelFour := lost != proto.Lost{} || g.ledger.low > 0 || len(g.ledger.credits) > 0 || g.override != overrideState{}
	b = append(b, rowVersion, proto.Flags(more, len(g.parts) > 0, levelFour))
	b = codec.AppendBytes(b, g.name)
	b = proto.AppendStreamID(b, g.pos)
	b = binary.AppendUvarint(b, g.next)
	b = binary.AppendUvarint(b, g.epoch)
	b = binary.AppendUvarint(b, g.delivered)
	b = binary.AppendUvarint(b, g.redelivered)
	b = binary.AppendUvarint(b, g.acked)
	if more {
		b = settings.AppendGroup(b, &g.settings)
	}
	if byKey(&g.settings) {
		b = binary.LittleEndian.AppendUint64(binary.AppendUvarint(b, g.horizon), g.turns.sum)
	}
	if len(g.parts) > 0 {
		b = g.appendParts(b)
	}
	if levelFour {
		b = g.override.append(g.ledger.append(proto.AppendLost(b, &lost)))
	}
	return g.streamGroup.append(b)
}

func parseGroup(t *topic, inc uint64, row []byte) (*group, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != rowVersion {
		return nil, rowError(rowGroup, v)
	}
	f := r.Flags(3)
	g := newGroup(t, r.Text(), inc)
	g.pos, g.next, g.epoch = r.StreamID(), r.Uvarint(), r.Uvarint()
	g.delivered, g.redelivered, g.acked = r.Uvarint(), r.Uvarint(), r.Uvarint()
	if f&1 != 0 {
		g.settings = r.GroupSettings()
		g.compile()
	}
	if byKey(&g.settings) {
		g.horizon = r.Uvarint()
		r.Uint64() // loadKeyed computes the sum from the turns
	}
	if f&2 != 0 {
		g.parseParts(&r)
	}
	if f&4 != 0 {
		g.lost, g.ledger, g.override = r.Lost(), parseLedger(&r), parseOverride(&r)
	}
	g.streamGroup = parseStreamGroup(&r)
	return g, r.Err()
}

// floor is the start of a topic's stored rows. Everything below it has been deleted.
type floor struct {
	offset, index uint64
	stream        proto.StreamID
}

func (f floor) appendRow(b []byte) []byte {
	b = append(b, rowVersion)
	b = binary.AppendUvarint(b, f.offset)
	b = binary.AppendUvarint(b, f.index)
	return proto.AppendStreamID(b, f.stream)
}

func parseFloor(row []byte) (floor, error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != rowVersion {
		return floor{}, rowError(rowFloor, v)
	}
	f := floor{offset: r.Uvarint(), index: r.Uvarint(), stream: r.StreamID()}
	return f, r.Err()
}
