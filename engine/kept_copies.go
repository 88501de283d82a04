package engine

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math/bits"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/internal/feature"
)

// Bookkeeping for the copies of dead letters (kept.go). There may be millions, so each takes one bit of memory, and from feature level
// 3 the index by message ID is in the store.

// offsetSet is a sparse bitmap of offsets, stored as a map of non-zero 64-bit words.
type offsetSet map[uint64]uint64

const wordShift = 6

func offsetBit(off uint64) uint64 { return 1 << (off % (1 << wordShift)) }

func (s offsetSet) has(off uint64) bool { return s[off>>wordShift]&offsetBit(off) != 0 }

func (s *offsetSet) add(word, mask uint64) {
	if *s == nil {
		*s = make(offsetSet)
	}
	(*s)[word] |= mask
}

func (s offsetSet) remove(word, mask uint64) {
	if rest := s[word] &^ mask; rest != 0 {
		s[word] = rest
	} else {
		delete(s, word)
	}
}

// offsetsIn yields the offsets whose bits are set in mask, the value of the given word of an offsetSet.
func offsetsIn(word, mask uint64) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for ; mask != 0 && yield(word<<wordShift+uint64(bits.TrailingZeros64(mask))); mask &= mask - 1 {
		}
	}
}

// keptCopies tracks the copies of a topic's dead letters.
type keptCopies struct {
	// copied holds the offsets that have a copy. recheck holds those for which the next checkpoint may have to create or delete one.
	copied, recheck offsetSet
	// copiesFrom is the topic's first offset when a checkpoint last looked for copies of trimmed messages.
	copiesFrom uint64
	// unindexed maps IDs to offsets for copies without an index row. That is every copy below feature level 3, and none after the first
	// checkpoint at level 3.
	unindexed map[proto.MessageID]uint64
	// copyUploads are the uploads of the copies of large messages, by offset.
	copyUploads map[uint64]uint64
}

// keep records that the entry at off is retained past its message's expiry.
func (g *group) keep(off uint64) {
	g.kept.add(off>>wordShift, offsetBit(off))
	g.topic.recheck.add(off>>wordShift, offsetBit(off))
}

// unkeep undoes keep for the entries with offsets in [from, to), which have been removed from the group.
func (g *group) unkeep(from, to uint64) {
	for ; from < to && len(g.kept) > 0; from = (from>>wordShift + 1) << wordShift {
		word, mask := from>>wordShift, ^(offsetBit(from) - 1)
		if to>>wordShift == word {
			mask &= offsetBit(to) - 1
		}
		if mask &= g.kept[word]; mask != 0 {
			g.kept.remove(word, mask)
			g.topic.recheck.add(word, mask)
		}
	}
}

// unkeepAll is unkeep for all entries of a deleted group.
func (g *group) unkeepAll() {
	for word, mask := range g.kept {
		g.topic.recheck.add(word, mask)
	}
}

// recheckCopy makes the next checkpoint check whether a removed message's copy is still needed.
func (t *topic) recheckCopy(off uint64) {
	if t.copied.has(off) {
		t.recheck.add(off>>wordShift, offsetBit(off))
	}
}

// noteCopy records that a message has a copy; upload is 0 unless the message is large. The next checkpoint rechecks the copy, because
// the message may have been removed since, or the copy may belong to a checkpoint that a crash interrupted.
func (ts *topicState) noteCopy(t *topic, off, upload uint64) {
	t.copied.add(off>>wordShift, offsetBit(off))
	t.recheck.add(off>>wordShift, offsetBit(off))
	if upload != 0 {
		if t.copyUploads == nil {
			t.copyUploads = make(map[uint64]uint64)
		}
		t.copyUploads[off], ts.keptUploads[upload] = upload, true
	}
}

func (t *topic) noteUnindexed(id proto.MessageID, off uint64) {
	if t.unindexed == nil {
		t.unindexed = make(map[proto.MessageID]uint64)
	}
	t.unindexed[id] = off
}

func appendKeptID(b []byte, off, upload uint64) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(append(b, store.RowVersion), off), upload)
}

func parseKeptID(row []byte) (off, upload uint64, err error) {
	r := proto.NewReader(row)
	if v := r.Byte(); v != store.RowVersion {
		return 0, 0, store.RowError(store.RowKeptID, v)
	}
	off, upload = r.Uvarint(), r.Uvarint()
	return off, upload, r.Err()
}

// copyOf returns the offset of the message with an ID, if there is a copy of it.
func (ts *topicState) copyOf(t *topic, id proto.MessageID) (off uint64, ok bool, err error) {
	if off, ok = t.unindexed[id]; ok || ts.Level < feature.Level3 || len(t.copied) == 0 || id.Shard != ts.Config.Shard {
		return off, ok, nil
	}
	defer ts.RecoverCorruption(&err)
	row, closer, err := ts.DB.Get(ts.Layout.KeptIDKey(t.inc, id))
	if errors.Is(err, pebble.ErrNotFound) {
		return 0, false, nil
	}
	if err != nil {
		return 0, false, fmt.Errorf("engine: looking up a parked message: %w", err)
	}
	off, _, err = parseKeptID(row)
	return off, err == nil, errors.Join(err, closer.Close())
}

// loadCopies rebuilds the in-memory record of stored copies. From feature level 3 it reads only their index rows.
func (ts *topicState) loadCopies() error {
	kind := byte(store.RowKeptID)
	if ts.Level < feature.Level3 {
		kind = store.RowKept
	}
	return ts.Scan(kind, func(key, row []byte) error {
		inc, _ := store.KeyPart(key, 0)
		t := ts.byInc[inc]
		if t == nil {
			return nil // the copy's topic is not in this checkpoint
		}
		if kind == store.RowKeptID {
			off, upload, err := parseKeptID(row)
			ts.noteCopy(t, off, upload)
			return err
		}
		var d proto.Delivery
		off, _ := store.KeyPart(key, 1)
		_, err := parseKept(row, &d, true)
		ts.noteCopy(t, off, proto.UploadOf(&d))
		t.noteUnindexed(d.ID, off)
		return err
	})
}

// copyWord is one word of a topic's offsetSet.
type copyWord struct {
	topic      *topic
	word, mask uint64
}

// keptItem is a message to be copied.
type keptItem struct {
	topic *topic
	dep   uint64
	d     proto.Delivery
}

// copyWork lists the dead-letter copies that a checkpoint must create, delete or index.
type copyWork struct {
	missing []keptItem
	// obsolete lists the copies that are no longer needed as of the checkpoint.
	obsolete []copyWord
	// indexed is set from feature level 3. migrated lists the topics whose unindexed copies get index rows in this checkpoint.
	indexed  bool
	migrated []*topic
}

// mayKeep reports whether the topic has, or may need, dead-letter copies. Most topics do not.
func mayKeep(t *topic) bool {
	if len(t.copied)+len(t.recheck) > 0 {
		return true
	}
	for _, g := range groupsOf(t).byInc {
		if g.settings.ParkedRetention > 0 || len(g.kept) > 0 {
			return true
		}
	}
	return false
}

// wordsToCheck lists the bitmap words in which copies may be missing or obsolete. Each mask holds the offsets that need a copy now.
func wordsToCheck(gs *groupState) (words []copyWord, err error) {
	defer gs.RecoverPageFault(&err)
	for _, inc := range order.SortedWhere(gs.Topics.byInc, mayKeep) {
		t := gs.Topics.byInc[inc]
		var parking []*group // the groups that retain dead letters past their expiry; usually few
		for _, g := range groupsOf(t).byInc {
			if g.settings.ParkedRetention > 0 {
				gs.fold(g)
			}
			if len(g.kept) > 0 {
				parking = append(parking, g)
			}
		}
		if t.first > t.copiesFrom {
			t.copiesFrom = t.first
			for word, mask := range t.copied {
				if word<<wordShift < t.first {
					t.recheck.add(word, mask)
				}
			}
		}
		for _, word := range order.SortedKeys(t.recheck) {
			w := copyWord{topic: t, word: word}
			for _, g := range parking {
				w.mask |= g.kept[word]
			}
			words = append(words, w)
		}
	}
	return words, nil
}

// needed returns w's mask without the offsets of removed messages.
func (w copyWord) needed() uint64 {
	mask := w.mask
	for off := range offsetsIn(w.word, w.mask) {
		if w.topic.removed(off) {
			mask &^= offsetBit(off)
		}
	}
	return mask
}

// missingCopies describes the messages that need a copy and have none.
func missingCopies(gs *groupState, words []copyWord) ([]keptItem, error) {
	n := 0
	for _, w := range words {
		n += bits.OnesCount64(w.mask &^ w.topic.copied[w.word])
	}
	items := make([]keptItem, 0, n)
	for _, w := range words {
		if w.mask &^= w.topic.copied[w.word]; gs.Topics.byInc[w.topic.inc] != w.topic {
			continue
		}
		var b *block.Block
		for off := range offsetsIn(w.word, w.needed()) {
			var i uint32
			var err error
			if b, i, err = gs.Topics.blockAt(w.topic, b, off); err != nil {
				return nil, err
			}
			items = append(items, keptItem{topic: w.topic, dep: b.Dep(i), d: gs.deliveryAt(w.topic, nil, b, i)})
		}
	}
	return items, nil
}

// earlyWords is the number of bitmap words that copyEarly processes per acquisition of the lock that blocks Apply.
const earlyWords = 64

// copyEarly makes most of the copies that the next checkpoint needs, a few thousand at a time, because one settings change can
// dead-letter millions of messages. Their blocks exist until that checkpoint deletes them.
func copyEarly(gs *groupState) error {
	gs.Mu.Lock()
	words, err := wordsToCheck(gs)
	gs.Mu.Unlock()
	for ; err == nil && len(words) > earlyWords; words = words[earlyWords:] {
		var work copyWork
		gs.Mu.Lock()
		work.indexed = gs.Level >= feature.Level3
		work.missing, err = missingCopies(gs, words[:earlyWords])
		gs.Mu.Unlock()
		if err == nil {
			err = writeCopies(gs.Topics, &work)
		}
	}
	return err
}

// gatherCopies finds the copies that are missing or obsolete as of the checkpoint. mu is held.
func gatherCopies(gs *groupState, batch *pebble.Batch) (work copyWork, err error) {
	work.indexed = gs.Level >= feature.Level3
	words, err := wordsToCheck(gs)
	if err != nil {
		return work, err
	}
	for _, w := range words {
		t := w.topic
		t.recheck = nil
		if w.mask = t.copied[w.word] &^ w.needed(); w.mask == 0 {
			continue
		}
		t.copied.remove(w.word, w.mask)
		work.obsolete = append(work.obsolete, w)
		for off := range offsetsIn(w.word, w.mask) {
			delete(gs.Topics.keptUploads, t.copyUploads[off])
			delete(t.copyUploads, off)
		}
	}
	for _, inc := range order.SortedWhere(gs.Topics.byInc, func(t *topic) bool { return work.indexed && len(t.unindexed) > 0 }) {
		t := gs.Topics.byInc[inc]
		work.migrated = append(work.migrated, t)
		for id, off := range t.unindexed {
			_ = batch.Set(gs.Layout.KeptIDKey(inc, id), appendKeptID(nil, off, t.copyUploads[off]), nil) // a write to an in-memory batch cannot fail
		}
	}
	work.missing, err = missingCopies(gs, words)
	return work, err
}

// keptBatchBytes bounds a batch of copies, or of their deletions.
const keptBatchBytes = 8 << 20

// commitCopies commits and resets the batch if it is full or last is set.
func commitCopies(batch *pebble.Batch, last bool) error {
	if batch.Empty() || !last && batch.Len() < keptBatchBytes {
		return nil
	}
	if err := batch.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("engine: writing copies of parked messages: %w", err)
	}
	batch.Reset()
	return nil
}

// writeCopies writes the missing copies, without holding mu. Its batches precede the checkpoint's, so they are durable if the
// checkpoint is.
func writeCopies(ts *topicState, work *copyWork) error {
	if len(work.missing) == 0 {
		return nil
	}
	batch := ts.DB.NewBatch()
	defer func() { _ = batch.Close() }()
	for items := range slices.Chunk(work.missing, 64) {
		ds := make([]proto.Delivery, len(items))
		for i := range items {
			ds[i] = items[i].d
			proto.SourceOf(&ds[i]).Keep = true
		}
		if err := ts.loadAll(ds); err != nil {
			return fmt.Errorf("engine: copying parked messages: %w", err)
		}
		ts.Mu.Lock()
		for i, k := range items {
			if ts.byInc[k.topic.inc] != k.topic {
				continue
			}
			if ts.noteCopy(k.topic, k.d.Receipt.Offset, proto.UploadOf(&ds[i])); !work.indexed {
				k.topic.noteUnindexed(k.d.ID, k.d.Receipt.Offset)
			}
		}
		ts.Mu.Unlock()
		for i, k := range items {
			off := k.d.Receipt.Offset
			_ = batch.Set(ts.Key(store.RowKept, k.topic.inc, off), appendKept(nil, &ds[i], k.dep), nil)
			if work.indexed {
				_ = batch.Set(ts.Layout.KeptIDKey(k.topic.inc, k.d.ID), appendKeptID(nil, off, proto.UploadOf(&ds[i])), nil)
			}
		}
		if err := commitCopies(batch, false); err != nil {
			return err
		}
	}
	return commitCopies(batch, true)
}

// dropCopies deletes the obsolete copies, without holding mu. Its batches follow the checkpoint's, so they are durable only if the
// checkpoint is. Copies left behind by a crash are found at the next start.
func dropCopies(ts *topicState, work *copyWork) error {
	ts.Mu.Lock()
	for _, t := range work.migrated {
		t.unindexed = nil
	}
	ts.Mu.Unlock()
	batch := ts.DB.NewBatch()
	defer func() { _ = batch.Close() }()
	for _, w := range work.obsolete {
		var ids []proto.MessageID
		for off := range offsetsIn(w.word, w.mask) {
			var d proto.Delivery
			found, err := ts.loadKept(w.topic.inc, off, &d, false)
			if err != nil {
				return err
			}
			if found {
				ids = append(ids, d.ID)
				_ = batch.Delete(ts.Key(store.RowKept, w.topic.inc, off), nil)
				// Also below level 3: a level 3 checkpoint interrupted by a crash may have left an index row.
				_ = batch.Delete(ts.Layout.KeptIDKey(w.topic.inc, d.ID), nil)
			}
		}
		if !work.indexed {
			ts.Mu.Lock()
			for _, id := range ids {
				delete(w.topic.unindexed, id)
			}
			ts.Mu.Unlock()
		}
		if err := commitCopies(batch, false); err != nil {
			return err
		}
	}
	return commitCopies(batch, true)
}
