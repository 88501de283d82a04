package engine

import (
	"encoding/binary"
	"sort"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/pack"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/codec"
)

// posRun is a run of messages of a block with consecutive positions in the entry.
type posRun struct{ pos, count uint32 }

// block is the header of a stored block: the messages of one topic in one entry. It never changes once its
// entry is applied.
type block struct {
	topic         uint64
	base          uint64
	count         uint32
	uniform       bool // all messages have retention0
	retention0    uint32
	index         uint64
	cluster, wall int64 // the entry's timestamps, in milliseconds
	stream        proto.StreamID
	ids           []proto.StreamID // every message's ID; set only if the IDs are not consecutive from stream
	bytes         uint64           // total size of the records
	lastExpiry    int64            // cluster time at which the last message expires
	retention     []uint32
	runs          []posRun
	run0          [1]posRun
	// sizes holds each message's approximate size, including the parts of large messages. It is set only if a message exceeds sizesFrom.
	sizes []uint32

	// refs is set in a reference block, and points to the delayed messages that became due. retention and runs are then empty.
	refs []refRun
	// deps holds the messages' deployments, or nil if they have none. A reference block keeps them in refs.
	deps []depRun
	// keys holds the messages' keys, or nil if they have none. A reference block keeps them in refs.
	keys []proto.HashedKey

	// at is the payload's location at the time the header was written or read. Reference blocks have no payload.
	at pack.Place

	// data is the log entry while it is cached in memory, and starts holds each record's offset in it. own is set for a block created by
	// COPY, whose data is a separate buffer.
	data   []byte
	starts []uint32
	own    bool
}

func (b *block) end() uint64 { return b.base + uint64(b.count) }

// retentionOf returns the i-th message's retention in seconds, or 0 if it never expires.
func (b *block) retentionOf(i uint32) uint32 {
	if b.refs != nil {
		return b.ref(i).retention
	}
	if b.uniform {
		return b.retention0
	}
	return b.retention[i]
}

// ref returns the run that contains the i-th message of a reference block.
func (b *block) ref(i uint32) *refRun {
	return &b.refs[sort.Search(len(b.refs), func(k int) bool { return b.refs[k].from > i })-1]
}

// id is the i-th message's ID.
func (b *block) id(shard uint16, i uint32) proto.MessageID {
	if b.refs != nil {
		r := b.ref(i)
		return proto.MessageID{Shard: shard, Index: r.index, Pos: r.pos + i - r.from, Kind: proto.KindDelayed}
	}
	return proto.MessageID{Shard: shard, Index: b.index, Pos: b.posOf(i), Kind: proto.KindPlain}
}

// expiry is the cluster time at which the i-th message expires.
func (b *block) expiry(i uint32) int64 {
	if b.refs != nil {
		return b.ref(i).expiry()
	}
	if r := b.retentionOf(i); r != 0 {
		return b.cluster + int64(r)*1000
	}
	return order.Never
}

// wallExpiry returns the i-th message's expiry in wall time, as reported to clients, or 0 if it never expires.
func (b *block) wallExpiry(i uint32) int64 {
	if r := b.retentionOf(i); r != 0 {
		return b.publishedWall(i) + int64(r)*1000
	}
	return 0
}

// publishedAt is the cluster time at which the i-th message was published.
func (b *block) publishedAt(i uint32) int64 {
	if b.refs != nil {
		return b.ref(i).cluster
	}
	return b.cluster
}

// publishedWall is the wall time at which the i-th message was published.
func (b *block) publishedWall(i uint32) int64 {
	if b.refs != nil {
		return b.ref(i).wall
	}
	return b.wall
}

func (b *block) streamOf(i uint32) proto.StreamID {
	if b.ids != nil {
		return b.ids[i]
	}
	return proto.StreamID{Ms: b.stream.Ms, Seq: b.stream.Seq + uint64(i)}
}

// posOf is the i-th message's position among the messages of the entry.
func (b *block) posOf(i uint32) uint32 {
	for _, r := range b.runs {
		if i < r.count {
			return r.pos + i
		}
		i -= r.count
	}
	return 0
}

// byPos is the inverse of posOf: it maps a position in the entry to an index in the block.
func (b *block) byPos(pos uint32) (uint32, bool) {
	i := uint32(0)
	for _, r := range b.runs {
		if pos >= r.pos && pos-r.pos < r.count {
			return i + pos - r.pos, true
		}
		i += r.count
	}
	return 0, false
}

// add appends a message to the header of a block under construction. size is the size of its record; whole also includes the parts of
// a large message.
func (b *block) add(pos uint32, retention uint32, size, whole int) {
	i := b.count
	b.count++
	if i == 0 {
		b.uniform, b.retention0 = true, retention
		b.runs = append(b.run0[:0], posRun{pos, 1})
	} else {
		if b.uniform && retention != b.retention0 {
			b.uniform = false
			b.retention = b.retention[:0]
			for range i {
				b.retention = append(b.retention, b.retention0)
			}
		}
		if !b.uniform {
			b.retention = append(b.retention, retention)
		}
		if last := &b.runs[len(b.runs)-1]; last.pos+last.count == pos {
			last.count++
		} else {
			b.runs = append(b.runs, posRun{pos, 1})
		}
	}
	if whole > sizesFrom || b.sizes != nil {
		b.addSize(uint32(whole))
	}
	b.bytes += uint64(size)
	b.lastExpiry = max(b.lastExpiry, b.expiry(i))
}

// sizesFrom is the message size above which a block records individual sizes. With only the block's average, a response that held just
// the large messages could exceed its byte limit.
const sizesFrom = 16 << 10

// addSize records the size of the last added message. Messages before the first large one are given their average size.
func (b *block) addSize(size uint32) {
	for n := b.count - 1; uint32(len(b.sizes)) < n; {
		b.sizes = append(b.sizes, uint32(b.bytes/uint64(n)))
	}
	b.sizes = append(b.sizes, size)
}

// Flags of a block header.
const (
	blockRetentionTable = 1 << 0
	blockRunTable       = 1 << 1
	blockIDTable        = 1 << 2 // the stream IDs are not consecutive
	blockReferences     = 1 << 3
	blockDeployments    = 1 << 4
	blockSizeTable      = 1 << 5
	blockKeys           = 1 << 6
)

// appendRow appends the stored form of the header: the replicated part, then the payload's location unless b is a reference block.
func (b *block) appendRow(dst []byte) []byte {
	dst = b.appendHeader(dst)
	if b.refs == nil {
		dst = b.at.Append(dst)
	}
	return dst
}

// appendHeader appends the part that is the same on every node.
func (b *block) appendHeader(dst []byte) []byte {
	var flags byte
	if b.refs != nil {
		flags |= blockReferences
	}
	if b.deps != nil {
		flags |= blockDeployments
	}
	if !b.uniform && b.refs == nil {
		flags |= blockRetentionTable
	}
	if len(b.runs) > 1 {
		flags |= blockRunTable
	}
	if b.ids != nil {
		flags |= blockIDTable
	}
	if b.sizes != nil {
		flags |= blockSizeTable
	}
	if b.keys != nil || anyKey(b.refs) {
		flags |= blockKeys
	}
	dst = append(dst, store.RowVersion, flags)
	dst = binary.AppendUvarint(dst, b.index)
	dst = binary.AppendUvarint(dst, uint64(b.cluster))
	dst = binary.AppendUvarint(dst, uint64(b.wall))
	dst = proto.AppendStreamID(dst, b.stream)
	dst = binary.AppendUvarint(dst, b.bytes)
	dst = binary.AppendUvarint(dst, uint64(b.count))
	if b.refs != nil {
		return appendRunKeys(b.appendRefs(dst), b.refs)
	}
	if b.deps != nil {
		dst = b.appendDeps(dst)
	}
	if b.uniform {
		dst = binary.AppendUvarint(dst, uint64(b.retention0))
	} else {
		for _, r := range b.retention {
			dst = binary.AppendUvarint(dst, uint64(r))
		}
	}
	if len(b.runs) == 1 {
		dst = binary.AppendUvarint(dst, uint64(b.runs[0].pos))
	} else {
		dst = binary.AppendUvarint(dst, uint64(len(b.runs)))
		for _, r := range b.runs {
			dst = binary.AppendUvarint(dst, uint64(r.pos))
			dst = binary.AppendUvarint(dst, uint64(r.count))
		}
	}
	last := b.stream
	for _, id := range b.ids[min(1, len(b.ids)):] {
		dst = codec.AppendVarint(dst, int64(id.Ms-last.Ms))
		dst = binary.AppendUvarint(dst, id.Seq)
		last = id
	}
	for _, n := range b.sizes {
		dst = binary.AppendUvarint(dst, uint64(n))
	}
	return b.appendKeys(dst)
}

func parseBlock(topic, base uint64, row []byte) (*block, error) {
	b := new(block)
	if err := b.parse(topic, base, row); err != nil {
		return nil, err
	}
	return b, nil
}

// parse overwrites b with the header in a row.
func (b *block) parse(topic, base uint64, row []byte) error {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return store.RowError(store.RowBlock, v)
	}
	flags := r.Byte()
	if flags&^(blockRetentionTable|blockRunTable|blockIDTable|blockReferences|blockDeployments|blockSizeTable|blockKeys) != 0 || flags&blockReferences != 0 && flags&^(blockReferences|blockKeys) != 0 {
		return &proto.UnknownError{What: "block header flags", Value: uint64(flags)}
	}
	*b = block{topic: topic, base: base, index: r.Uvarint(), cluster: int64(r.UpTo(1 << 60)), wall: int64(r.UpTo(1 << 60)), stream: r.StreamID(), bytes: r.Uvarint()}
	n := r.Uvarint()
	if r.Failed || n == 0 || n > b.bytes {
		return proto.ErrMalformed
	}
	b.count = uint32(n)
	if flags&blockReferences != 0 {
		return b.parseRefs(&r, flags&blockKeys != 0)
	}
	if flags&blockDeployments != 0 {
		b.parseDeps(&r)
	}
	if flags&blockRetentionTable == 0 {
		b.uniform, b.retention0 = true, uint32(r.UpTo(1<<32-1))
		b.lastExpiry = b.expiry(0)
	} else {
		if n > uint64(len(r.Rest)) {
			return proto.ErrMalformed
		}
		b.retention = make([]uint32, n)
		for i := range b.retention {
			b.retention[i] = uint32(r.UpTo(1<<32 - 1))
			b.lastExpiry = max(b.lastExpiry, b.expiry(uint32(i)))
		}
	}
	if flags&blockRunTable == 0 {
		b.runs = append(b.run0[:0], posRun{uint32(r.UpTo(1<<32 - 1)), b.count})
	} else {
		total := uint64(0)
		for range r.Count(2) {
			run := posRun{uint32(r.UpTo(1<<32 - 1)), uint32(r.UpTo(1<<32 - 1))}
			b.runs = append(b.runs, run)
			total += uint64(run.count)
		}
		if total != n {
			return proto.ErrMalformed
		}
	}
	if flags&blockIDTable != 0 {
		if n > uint64(len(r.Rest))/2+1 {
			return proto.ErrMalformed
		}
		b.ids = make([]proto.StreamID, n)
		b.ids[0] = b.stream
		for i := 1; i < len(b.ids); i++ {
			b.ids[i] = proto.StreamID{Ms: b.ids[i-1].Ms + uint64(r.Varint()), Seq: r.Uvarint()}
		}
	}
	if flags&blockSizeTable != 0 {
		if n > uint64(len(r.Rest)) {
			return proto.ErrMalformed
		}
		b.sizes = make([]uint32, n)
		for i := range b.sizes {
			b.sizes[i] = uint32(r.UpTo(1<<32 - 1))
		}
	}
	if flags&blockKeys != 0 {
		b.parseKeys(&r)
	}
	b.at = pack.ReadPlace(&r.Reader)
	return r.Err()
}

// appendRefs appends the runs of a block of references.
func (b *block) appendRefs(dst []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(b.refs)))
	for i := range b.refs {
		r := &b.refs[i]
		for _, v := range []uint64{r.index, uint64(r.pos), uint64(r.count), uint64(r.cluster), uint64(r.wall), uint64(r.due), uint64(r.retention), uint64(r.bytes), r.dep} {
			dst = binary.AppendUvarint(dst, v)
		}
	}
	return dst
}

func (b *block) parseRefs(r *proto.Reader, keyed bool) error {
	from, bytes := uint64(0), uint64(0)
	for range r.Count(9) {
		run := refRun{index: r.Uvarint(), pos: uint32(r.UpTo(1<<32 - 1)), count: uint32(r.UpTo(1<<32 - 1)), cluster: int64(r.UpTo(1 << 60)), wall: int64(r.UpTo(1 << 60)),
			due: int64(r.UpTo(1 << 61)), retention: uint32(r.UpTo(1<<32 - 1)), bytes: uint32(r.UpTo(1<<32 - 1)), dep: r.Uvarint(), from: uint32(from)}
		if run.count == 0 {
			return proto.ErrMalformed
		}
		from += uint64(run.count)
		bytes += uint64(run.bytes)
		if from > uint64(b.count) {
			return proto.ErrMalformed
		}
		b.refs = append(b.refs, run)
		b.lastExpiry = max(b.lastExpiry, run.expiry())
	}
	if keyed {
		parseRunKeys(r, b.refs)
	}
	if r.Failed || from != uint64(b.count) || bytes != b.bytes {
		return proto.ErrMalformed
	}
	return r.Err()
}
