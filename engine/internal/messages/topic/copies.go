package topic

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math/bits"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// Bookkeeping for dead-letter copies: the rows in which a checkpoint saves dead letters that outlive their message's retention. There may
// be millions, so each takes one bit of memory, and from feature level 3 the index by message ID is in the store.

// OffsetSet is a sparse bitmap of offsets, stored as a map of non-zero 64-bit words.
type OffsetSet map[uint64]uint64

// WordShift is log2 of the offsets in one word of an OffsetSet.
const WordShift = 6

// OffsetBit returns the bit of an offset within its word.
func OffsetBit(off uint64) uint64 { return 1 << (off % (1 << WordShift)) }

// Has reports whether the set contains off.
func (s OffsetSet) Has(off uint64) bool { return s[off>>WordShift]&OffsetBit(off) != 0 }

// Add sets the bits of mask in a word.
func (s *OffsetSet) Add(word, mask uint64) {
	if *s == nil {
		*s = make(OffsetSet)
	}
	(*s)[word] |= mask
}

// Remove clears the bits of mask in a word.
func (s OffsetSet) Remove(word, mask uint64) {
	if rest := s[word] &^ mask; rest != 0 {
		s[word] = rest
	} else {
		delete(s, word)
	}
}

// OffsetsIn yields the offsets whose bits are set in mask, the value of the given word of an OffsetSet.
func OffsetsIn(word, mask uint64) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for ; mask != 0 && yield(word<<WordShift+uint64(bits.TrailingZeros64(mask))); mask &= mask - 1 {
		}
	}
}

// recheckCopy makes the next checkpoint check whether a removed message's dead-letter copy is still needed.
func (t *Topic) recheckCopy(off uint64) {
	if t.Copied.Has(off) {
		t.recheck.Add(off>>WordShift, OffsetBit(off))
	}
}

// RecheckCopies makes the next checkpoint check which of the offsets in a word need a copy.
func (t *Topic) RecheckCopies(word, mask uint64) { t.recheck.Add(word, mask) }

// TracksCopies reports whether the topic has dead-letter copies, or offsets that may need one.
func (t *Topic) TracksCopies() bool { return len(t.Copied)+len(t.recheck)+len(t.uncopied) > 0 }

// ReviewCopies calls retained, in order, for each word in which a copy may have to be written or
// deleted. retained returns the word's dead letters that outlive their messages. Until those are
// copied, their records count as live.
func (t *Topic) ReviewCopies(retained func(word uint64) uint64) {
	if t.first > t.copiesFrom {
		t.copiesFrom = t.first
		for word, mask := range t.Copied {
			if word<<WordShift < t.first {
				t.recheck.Add(word, mask)
			}
		}
	}
	for _, word := range order.SortedKeys(t.recheck) {
		missing := t.withoutRemoved(word, retained(word)&^t.Copied[word])
		if missing&^t.uncopied[word] != 0 || missing == 0 {
			delete(t.copyDue, word)
		}
		t.uncopied.Remove(word, ^missing)
		if missing != 0 {
			t.uncopied.Add(word, missing)
		}
	}
}

// AwaitsCopy reports whether the message at off is a dead letter that only its block has.
func (t *Topic) AwaitsCopy(off uint64) bool { return t.uncopied.Has(off) }

// DueWords yields the words that may have a dead letter without a copy whose message has expired by now, each with a
// lower bound on that expiry.
func (t *Topic) DueWords(now int64) iter.Seq2[uint64, int64] {
	return func(yield func(uint64, int64) bool) {
		for word := range t.uncopied {
			if due := t.copyDue[word]; due <= now && !yield(word, due) {
				return
			}
		}
	}
}

// EachDue visits the dead letters of a word that have no copy and whose messages have expired by now.
func (ts *Set) EachDue(t *Topic, word uint64, now int64, visit func(b *block.Block, i uint32)) (err error) {
	missing, due := t.withoutRemoved(word, t.uncopied[word]), int64(order.Never)
	t.uncopied.Remove(word, ^missing)
	var b *block.Block
	for off := range OffsetsIn(word, missing) {
		var i uint32
		if b, i, err = ts.BlockAt(t, b, off); err != nil {
			return err
		}
		due, t.sampled, t.sampledBytes = min(due, b.Expiry(i)), t.sampled+1, t.sampledBytes+b.SizeOf(i)
		if b.Expiry(i) <= now {
			visit(b, i)
		}
	}
	if missing == 0 {
		delete(t.copyDue, word)
		return nil
	}
	if t.copyDue == nil {
		t.copyDue = make(map[uint64]int64)
	}
	t.copyDue[word] = due
	return nil
}

// DeadLetterSize estimates the size of one of the topic's dead letters. It differs between nodes.
func (t *Topic) DeadLetterSize() uint64 {
	if t.sampled > 0 {
		return t.sampledBytes / t.sampled
	}
	return t.Bytes() / max(t.published, 1)
}

// Sampled reports whether DeadLetterSize is based on dead letters, and not on all messages.
func (t *Topic) Sampled() bool { return t.sampled > 0 }

// sampleMax bounds the messages that MeanSize reads.
const sampleMax = 32

// MeanSize estimates the mean size of some dead letters from evenly spaced ones, and counts them all. It leaves out
// those that it cannot read. It needs only the read lock.
func (ts *Set) MeanSize(t *Topic, letters OffsetSet) (mean, n uint64) {
	for _, mask := range letters {
		n += uint64(bits.OnesCount64(mask))
	}
	stride := (n + sampleMax - 1) / sampleMax
	var read, bytes, seen uint64
	for _, word := range order.SortedKeys(letters) {
		for off := range OffsetsIn(word, letters[word]) {
			seen++
			if seen%stride != stride/2 || t.Removed(off) {
				continue
			}
			if size, err := ts.sizeAt(t, off); err == nil && size > 0 {
				read, bytes = read+1, bytes+size
			}
		}
	}
	return bytes / max(read, 1), n
}

// sizeAt returns the size of a message, or of its copy, with the parts of a large one.
func (ts *Set) sizeAt(t *Topic, off uint64) (uint64, error) {
	if t.Copied.Has(off) {
		var d proto.Delivery
		_, size, err := ts.readCopy(t.Inc, off, &d, t.copyUploads[off] != 0)
		if d.Large != nil {
			return uint64(size) + uint64(d.Large.Bytes), err
		}
		return uint64(size), err
	}
	b, i, err := ts.BlockAt(t, nil, off)
	if err != nil {
		return 0, err
	}
	return b.SizeOf(i), nil
}

// Sample bases DeadLetterSize on the dead letters that a node finds when it starts.
func (ts *Set) Sample(t *Topic, letters OffsetSet) {
	if mean, n := ts.MeanSize(t, letters); mean > 0 {
		t.sampled, t.sampledBytes = n, n*mean
	}
}

func (t *Topic) withoutRemoved(word, mask uint64) uint64 {
	for off := range OffsetsIn(word, mask) {
		if t.Removed(off) {
			mask &^= OffsetBit(off)
		}
	}
	return mask
}

// ReleaseCopies ends the review of a word. It forgets the copies that no retained dead letter
// needs, and returns them for the checkpoint to delete.
func (ts *Set) ReleaseCopies(t *Topic, word, retained uint64) (obsolete uint64) {
	delete(t.recheck, word)
	if len(t.recheck) == 0 {
		t.recheck = nil
	}
	obsolete = t.Copied[word] &^ t.withoutRemoved(word, retained)
	t.Copied.Remove(word, obsolete)
	for off := range OffsetsIn(word, obsolete) {
		delete(ts.KeptUploads, t.copyUploads[off])
		delete(t.copyUploads, off)
	}
	return obsolete
}

// NoteCopy records that a message has a dead-letter copy; upload is 0 unless the message is large. The next checkpoint rechecks the copy,
// because the message may have been removed since, or the copy may belong to a checkpoint that a crash interrupted.
func (ts *Set) NoteCopy(t *Topic, off, upload uint64) {
	t.Copied.Add(off>>WordShift, OffsetBit(off))
	t.uncopied.Remove(off>>WordShift, OffsetBit(off))
	t.recheck.Add(off>>WordShift, OffsetBit(off))
	if upload != 0 {
		if t.copyUploads == nil {
			t.copyUploads = make(map[uint64]uint64)
		}
		t.copyUploads[off], ts.KeptUploads[upload] = upload, true
	}
}

// AppendCopyID appends the value of the row that finds a dead letter's copy by message ID.
func AppendCopyID(b []byte, off, upload uint64) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(append(b, store.RowVersion), off), upload)
}

func parseCopyID(row []byte) (off, upload uint64, err error) {
	r := store.ReadRow(store.RowKeptID, row)
	off, upload = r.Uvarint(), r.Uvarint()
	return off, upload, r.Err()
}

// CopyOf returns the offset of the message with an ID, if there is a dead-letter copy of it.
func (ts *Set) CopyOf(t *Topic, id proto.MessageID) (off uint64, ok bool, err error) {
	if off, ok = t.Unindexed[id]; ok || ts.Store.Level < feature.Level3 || len(t.Copied) == 0 || id.Shard != ts.Store.Config.Shard {
		return off, ok, nil
	}
	defer ts.Store.RecoverCorruption(&err)
	ok, err = ts.Store.Get(ts.Store.Layout.KeptIDKey(t.Inc, id), func(row []byte) (err error) {
		off, _, err = parseCopyID(row)
		return err
	})
	return off, ok, err
}

// LoadCopies rebuilds the in-memory record of stored dead-letter copies. From feature level 3 it reads only their index rows.
func (ts *Set) LoadCopies() error {
	kind := byte(store.RowKeptID)
	if ts.Store.Level < feature.Level3 {
		kind = store.RowKept
	}
	return ts.Store.Scan(kind, func(key, row []byte) error {
		inc, _ := store.KeyPart(key, 0)
		t := ts.ByInc[inc]
		if t == nil {
			return nil // the dead-letter copy's topic is not in this checkpoint
		}
		if kind == store.RowKeptID {
			off, upload, err := parseCopyID(row)
			ts.NoteCopy(t, off, upload)
			return err
		}
		var d proto.Delivery
		off, _ := store.KeyPart(key, 1)
		_, err := parseCopy(row, &d, true)
		ts.NoteCopy(t, off, proto.UploadOf(&d))
		t.NoteUnindexed(d.ID, off)
		return err
	})
}

// OffsetOf returns a message's offset by its ID, even if the message has expired and survives only as a dead letter. Such a message is
// found through its block until a checkpoint has copied it, and through the copy afterwards.
func (ts *Set) OffsetOf(t *Topic, id proto.MessageID) (uint64, bool, error) {
	b, i, err := ts.ByID(t, id)
	if b != nil {
		return b.Base + uint64(i), true, nil
	}
	if err != nil {
		return 0, false, err
	}
	return ts.CopyOf(t, id)
}

// AppendCopy encodes the copy of a dead letter: its IDs, publish time, deployment and contents.
func AppendCopy(b []byte, d *proto.Delivery, dep uint64) []byte {
	b = append(b, store.RowVersion)
	b = proto.AppendMessageID(b, d.ID)
	b = proto.AppendStreamID(b, d.Stream)
	b = codec.AppendVarint(b, d.PublishedAt)
	b = binary.AppendUvarint(b, dep)
	m := proto.NewMessage{ContentType: d.ContentType, Headers: d.Headers, Deployment: d.Deployment, Body: d.Body, Large: d.Large, Fields: proto.SourceOf(d).Fields}
	return proto.AppendRecord(b, &m)
}

func parseCopy(row []byte, d *proto.Delivery, contents bool) (dep uint64, err error) {
	r := store.ReadRow(store.RowKept, row)
	id, stream, published := r.MessageID(), r.StreamID(), r.Varint()
	dep = r.Uvarint()
	var rec proto.Record
	proto.ParseRecord(&r.Reader, &rec)
	if err := r.Err(); err != nil {
		return 0, err
	}
	d.ID, d.Stream, d.PublishedAt, proto.SourceOf(d).Key = id, stream, published, rec.MessageKey()
	proto.SourceOf(d).Priority = rec.Priority()
	if contents {
		proto.FillDelivery(d, &rec)
		detach(d)
	}
	return dep, nil
}

// FillFromCopy fills d from another store's dead-letter copy, if that is a copy of the same message.
func FillFromCopy(d *proto.Delivery, row []byte) bool {
	filled := *d
	if _, err := parseCopy(row, &filled, true); err != nil || filled.ID != d.ID {
		return false
	}
	*d = filled
	return true
}

// PackOf returns the pack that now holds the payload of a stored block, or 0.
func (ts *Set) PackOf(topic, base uint64) (number uint64, err error) {
	defer ts.Store.RecoverCorruption(&err)
	b, err := ts.storedHeader(topic, base)
	if b == nil {
		return 0, err
	}
	return b.At.Pack, nil
}

// LoadCopy fills a delivery from its message's dead-letter copy, if there is one.
func (ts *Set) LoadCopy(topic, off uint64, d *proto.Delivery, contents bool) (ok bool, err error) {
	read := func() error {
		_, size, err := ts.readCopy(topic, off, d, contents)
		ok = size > 0
		return err
	}
	if contents {
		err = ts.Store.Reads.PassRow(read)
	} else {
		err = read()
	}
	return ok, err
}

// readCopy reads a dead-letter copy into d, and returns the message's deployment and the copy's size, which is 0 if there is none.
func (ts *Set) readCopy(topic, off uint64, d *proto.Delivery, contents bool) (dep uint64, size uint32, err error) {
	defer ts.Store.RecoverCorruption(&err)
	_, err = ts.Store.Get(ts.Store.Key(store.RowKept, topic, off), func(row []byte) (err error) {
		size = uint32(len(row))
		dep, err = parseCopy(row, d, contents)
		return err
	})
	return dep, size, err
}

// blockFromCopy builds a one-message block from a dead letter's copy, for use after the original block was deleted.
func (ts *Set) blockFromCopy(t *Topic, off uint64) (*block.Block, error) {
	var d proto.Delivery
	dep, size, err := ts.readCopy(t.Inc, off, &d, false)
	if err != nil {
		return nil, err
	}
	if size == 0 {
		return nil, fmt.Errorf("engine: message at offset %d of topic %q is not stored", off, t.Name)
	}
	b := &block.Block{Topic: t.Inc, Base: off, Index: d.ID.Index, Wall: d.PublishedAt, Stream: d.Stream, Count: 1, Bytes: uint64(size)}
	if d.ID.Kind == proto.KindDelayed {
		b.Refs = []block.RefRun{{Index: d.ID.Index, Pos: d.ID.Pos, Count: 1, Wall: d.PublishedAt, Bytes: size, Dep: dep, Key: proto.SourceOf(&d).Key,
			Priority: proto.SourceOf(&d).Priority}}
	} else {
		b.Uniform, b.Runs = true, []block.PosRun{{Pos: d.ID.Pos, Count: 1}}
		b.AddKey(proto.SourceOf(&d).Key)
		b.AddPriority(proto.SourceOf(&d).Priority)
		if dep != 0 {
			b.Deps = []block.DepRun{{Dep: dep}}
		}
	}
	b.LastExpiry = order.Never
	return b, nil
}
