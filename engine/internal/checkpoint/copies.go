package checkpoint

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/integrity"
	"tercet.dev/tercet/engine/internal/groups/group"
	"tercet.dev/tercet/engine/internal/messages/delay"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/errs"
)

// A dead letter may outlive its message's retention. The checkpoint that would delete its block therefore copies it
// into a row of its own. A copy takes space until the pack of the original is gone too, so a checkpoint copies only what
// the disk has room for, and holds the blocks of the others for the next. Copies are local to a node: reading from the
// block or from the copy gives the same result.

// copyWord is one word of a topic's bitmap of the offsets that have dead-letter copies.
type copyWord struct {
	topic      *topic.Topic
	word, mask uint64
}

// keptItem is a dead letter to be copied into its own row, so that it can outlive its block.
type keptItem struct {
	topic *topic.Topic
	dep   uint64
	d     proto.Delivery
	// base is the first offset of the message's block.
	base uint64
}

// CopyWork lists the dead-letter copies that a checkpoint must delete or index.
type CopyWork struct {
	// obsolete lists the dead-letter copies that are no longer needed as of the checkpoint.
	obsolete []copyWord
	// indexed is true from feature level 3, where each dead-letter copy has a row that finds it by message ID. migrated lists the topics
	// whose older copies get those rows in this checkpoint.
	indexed  bool
	migrated []*topic.Topic
}

// mayKeep reports whether the topic has, or may need, dead-letter copies. Most topics do not.
func mayKeep(t *topic.Topic) bool {
	if t.TracksCopies() {
		return true
	}
	for _, g := range group.Of(t).ByInc {
		if g.DeadLetters.MayRetain() || len(g.Unacked.Retained()) > 0 {
			return true
		}
	}
	return false
}

// wordsToCheck returns the ranges of 64 offsets in which a dead-letter copy may have to be written or deleted. In each range, mask has a
// bit for each offset that needs a copy now.
func wordsToCheck(gs *group.Set) (words []copyWord, err error) {
	defer gs.Store.RecoverPageFault(&err)
	for _, inc := range order.SortedWhere(gs.Topics.ByInc, mayKeep) {
		t := gs.Topics.ByInc[inc]
		var parking []*group.Group // the groups that retain dead letters past their expiry; usually few
		for _, g := range group.Of(t).ByInc {
			if g.DeadLetters.MayRetain() {
				g.Fold()
			}
			if len(g.Unacked.Retained()) > 0 {
				parking = append(parking, g)
			}
		}
		t.ReviewCopies(func(word uint64) (retained uint64) {
			for _, g := range parking {
				retained |= g.Unacked.Retained()[word]
			}
			words = append(words, copyWord{t, word, retained})
			return retained
		})
	}
	return words, nil
}

// A dueWord has dead letters without a copy, whose messages may have expired.
type dueWord struct {
	topic *topic.Topic
	word  uint64
	due   int64
}

// dueWords returns those of all topics, earliest first, so that whole packs become free. wordsToCheck must have run.
func dueWords(ts *topic.Set, now int64) (words []dueWord) {
	for _, t := range ts.ByInc {
		for word, due := range t.DueWords(now) {
			words = append(words, dueWord{t, word, due})
		}
	}
	slices.SortFunc(words, func(a, b dueWord) int {
		return cmp.Or(cmp.Compare(a.due, b.due), cmp.Compare(a.topic.Inc, b.topic.Inc), cmp.Compare(a.word, b.word))
	})
	return words
}

// WordsPerLock is how many ranges of 64 offsets eachDue examines each time it takes the lock that blocks Apply. A
// settings change or a shared expiry can make millions of dead letters.
const WordsPerLock = 64

// eachDue passes the dead letters whose messages have expired by the horizon to write, a few thousand at a time and
// without Mu, as far as they fit. It holds the blocks of the others.
func eachDue(gs *group.Set, h *Horizon, fits func(size uint64) bool, write func([]keptItem) error) (err error) {
	gs.Store.Mu.Lock()
	words := dueWords(gs.Topics, h.expired())
	gs.Store.Mu.Unlock()
	var items []keptItem
	for words := range slices.Chunk(words, WordsPerLock) {
		items = items[:0]
		gs.Store.Mu.Lock()
		for _, w := range words {
			if err != nil || gs.Topics.ByInc[w.topic.Inc] != w.topic {
				continue
			}
			err = gs.Topics.EachDue(w.topic, w.word, h.expired(), func(b *block.Block, i uint32) {
				if fits(b.SizeOf(i)) {
					items = append(items, keptItem{w.topic, b.Dep(i), gs.DeliveryAt(w.topic, nil, b, i), b.Base})
				} else {
					h.hold(blockID{w.topic.Inc, b.Base}, b.ID(gs.Store.Config.Shard, i))
				}
			})
		}
		gs.Store.Mu.Unlock()
		if err == nil {
			err = write(items)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// copyBudget is what one checkpoint may still copy.
type copyBudget struct {
	bytes    uint64
	messages int
}

// newCopyBudget leaves half of the disk's reserve alone, and most of the rest to Pebble's compactions and to publishes.
// With many more messages a checkpoint would take so long that Apply might have to wait for it.
func newCopyBudget(st *store.Store) copyBudget {
	free, untouched := store.FreeBytes(st.Config.FS, st.Config.Dir), uint64(st.Reserve.Load()/2)
	return copyBudget{(free - min(free, untouched)) / 4, st.Config.ScanLimit}
}

func (b *copyBudget) take(size uint64) bool {
	size = proto.RecordSize(size) + copyOverhead
	if b.messages == 0 || size > b.bytes {
		return false
	}
	b.messages, b.bytes = b.messages-1, b.bytes-size
	return true
}

// copyOverhead is about what the two rows of a copy take besides its record.
const copyOverhead = 96

// copyDue copies the dead letters whose messages have expired, and returns what the checkpoint may reclaim.
func copyDue(gs *group.Set, delays *delay.Set) (*Horizon, error) {
	gs.Store.Mu.Lock()
	h := NewHorizon(gs.Store)
	if gs.Parking.Active() {
		h.holdDelayed(delays.DelayNext, gs.Store.Swept)
	}
	_, err := wordsToCheck(gs)
	indexed := gs.Store.Level >= feature.Level3
	gs.Store.Mu.Unlock()
	if err != nil {
		return nil, err
	}
	budget := newCopyBudget(gs.Store)
	return h, eachDue(gs, h, budget.take, func(items []keptItem) error { return writeCopies(gs.Topics, items, indexed, h) })
}

// GatherCopies finds the dead-letter copies that are obsolete as of the checkpoint. Mu is held.
func GatherCopies(gs *group.Set, batch lsm.Batch) (work CopyWork, err error) {
	work.indexed = gs.Store.Level >= feature.Level3
	words, err := wordsToCheck(gs)
	if err != nil {
		return work, err
	}
	for _, w := range words {
		w.mask = gs.Topics.ReleaseCopies(w.topic, w.word, w.mask)
		if w.mask != 0 {
			work.obsolete = append(work.obsolete, w)
		}
	}
	if work.indexed {
		work.migrated = gs.Topics.IndexCopies(batch)
	}
	return work, nil
}

// keptBatchBytes bounds a batch of dead-letter copies, or of their deletions.
const keptBatchBytes = 8 << 20

func commitCopies(batch lsm.Batch, last bool) error {
	if batch.Empty() || !last && batch.Len() < keptBatchBytes {
		return nil
	}
	if err := batch.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("engine: writing copies of parked messages: %w", err)
	}
	batch.Reset()
	return nil
}

// loadItems loads dead letters from their blocks, or else from other nodes' copies, and returns
// those that it has loaded. It adds the others to h, for a later checkpoint.
func loadItems(ts *topic.Set, items []keptItem, h *Horizon) (loaded []keptItem, err error) {
	for len(items) > 0 {
		n := 1
		for n < len(items) && items[n].block() == items[0].block() {
			n++
		}
		ds := make([]proto.Delivery, n)
		for i := range ds {
			ds[i] = items[i].d
			proto.SourceOf(&ds[i]).Keep = true
		}
		if !h.unreadable[items[0].block()] {
			// A record is not found if the payload came from a node that has copied and dropped it.
			err := ts.LoadAll(ds)
			waits := errors.Is(err, integrity.ErrUnavailable) || errs.CodeOf(err) == errs.MessageNotFound
			if err != nil && (!waits || ts.Store.Config.Peers == nil) {
				return nil, err
			}
		}
		for i, k := range items[:n] {
			k.d = ds[i]
			if k.d.Body != nil || !h.unreadable[k.block()] && fetchCopy(ts.Store.Config.Peers, &k.d) {
				loaded = append(loaded, k)
			} else {
				h.hold(k.block(), k.d.ID)
				h.unreadable[k.block()] = true
			}
		}
		items = items[n:]
	}
	return loaded, nil
}

// fetchCopy fills a dead letter from the copy on another node, which may have deleted the block.
func fetchCopy(peers integrity.Peers, d *proto.Delivery) bool {
	id := integrity.DeadLetterID(d.Receipt.Topic, d.Receipt.Offset)
	_, err := peers.Fetch(id, func(row []byte) bool { return topic.FillFromCopy(d, row) })
	return err == nil
}

func (k *keptItem) block() blockID { return blockID{k.topic.Inc, k.base} }

// put adds the rows of a loaded dead letter's copy to a batch, which is in memory and cannot fail.
func (k *keptItem) put(st *store.Store, batch lsm.Batch, indexed bool) {
	off := k.d.Receipt.Offset
	_ = batch.Set(st.Key(store.RowKept, k.topic.Inc, off), topic.AppendCopy(nil, &k.d, k.dep), nil)
	if indexed {
		_ = batch.Set(st.Layout.KeptIDKey(k.topic.Inc, k.d.ID), topic.AppendCopyID(nil, off, proto.UploadOf(&k.d)), nil)
	}
}

// writeCopies writes the missing dead-letter copies, without holding Mu. Its batches precede the checkpoint's, so they are durable if the
// checkpoint is.
func writeCopies(ts *topic.Set, missing []keptItem, indexed bool, h *Horizon) error {
	if len(missing) == 0 {
		return nil
	}
	batch := ts.Store.DB.NewBatch()
	defer func() { _ = batch.Close() }()
	for items := range slices.Chunk(missing, 64) {
		items, err := loadItems(ts, items, h)
		if err != nil {
			return fmt.Errorf("engine: copying parked messages: %w", err)
		}
		ts.Store.Mu.Lock()
		for _, k := range items {
			if ts.ByInc[k.topic.Inc] != k.topic {
				continue
			}
			ts.NoteCopy(k.topic, k.d.Receipt.Offset, proto.UploadOf(&k.d))
			if !indexed {
				k.topic.NoteUnindexed(k.d.ID, k.d.Receipt.Offset)
			}
		}
		ts.Store.Mu.Unlock()
		for i := range items {
			items[i].put(ts.Store, batch, indexed)
		}
		if err := commitCopies(batch, false); err != nil {
			return err
		}
	}
	return commitCopies(batch, true)
}

// dropCopies deletes the obsolete dead-letter copies, without holding Mu. Its batches follow the checkpoint's, so they are durable only if
// the checkpoint is. Copies left behind by a crash are found at the next start.
func dropCopies(ts *topic.Set, work *CopyWork) error {
	ts.Store.Mu.Lock()
	for _, t := range work.migrated {
		t.CopiesIndexed()
	}
	ts.Store.Mu.Unlock()
	batch := ts.Store.DB.NewBatch()
	defer func() { _ = batch.Close() }()
	for _, w := range work.obsolete {
		var ids []proto.MessageID
		for off := range topic.OffsetsIn(w.word, w.mask) {
			var d proto.Delivery
			found, err := ts.LoadCopy(w.topic.Inc, off, &d, false)
			if err != nil {
				return err
			}
			if found {
				ids = append(ids, d.ID)
				_ = batch.Delete(ts.Store.Key(store.RowKept, w.topic.Inc, off), nil)
				// Delete the row that indexes the dead-letter copy by message ID at every feature level: a level 3 checkpoint that a crash
				// interrupted may have left one.
				_ = batch.Delete(ts.Store.Layout.KeptIDKey(w.topic.Inc, d.ID), nil)
			}
		}
		if !work.indexed {
			ts.Store.Mu.Lock()
			w.topic.DropUnindexed(ids)
			ts.Store.Mu.Unlock()
		}
		if err := commitCopies(batch, false); err != nil {
			return err
		}
	}
	return commitCopies(batch, true)
}
