package checkpoint

import (
	"errors"
	"fmt"
	"math/bits"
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

// Dead letters may outlive their block. Each checkpoint copies every dead letter that is retained past its message's expiry into its own
// row, so that the block can be deleted on time. A message is dead-lettered before it expires, so the copy is always written no later than
// the block is deleted. Copies are local to a node: reading from the block or from the copy gives the same result.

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

// CopyWork lists the dead-letter copies that a checkpoint must create, delete or index.
type CopyWork struct {
	// Missing lists the dead letters that have no copy.
	Missing []copyWord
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

// missingCopies describes the messages that need a dead-letter copy and have none.
func missingCopies(gs *group.Set, words []copyWord) ([]keptItem, error) {
	n := 0
	for _, w := range words {
		n += bits.OnesCount64(w.topic.MissingCopies(w.word, w.mask))
	}
	items := make([]keptItem, 0, n)
	for _, w := range words {
		if gs.Topics.ByInc[w.topic.Inc] != w.topic {
			continue
		}
		var b *block.Block
		for off := range topic.OffsetsIn(w.word, w.topic.MissingCopies(w.word, w.mask)) {
			var i uint32
			var err error
			if b, i, err = gs.Topics.BlockAt(w.topic, b, off); err != nil {
				return nil, err
			}
			items = append(items, keptItem{topic: w.topic, dep: b.Dep(i), d: gs.DeliveryAt(w.topic, nil, b, i), base: b.Base})
		}
	}
	return items, nil
}

// EarlyWords is how many ranges of 64 offsets copyWords checks for missing dead-letter copies each time it takes the lock that blocks
// Apply.
const EarlyWords = 64

// copyEarly makes the dead-letter copies that are needed now, and returns what the checkpoint may reclaim.
func copyEarly(gs *group.Set, delays *delay.Set) (*Horizon, error) {
	gs.Store.Mu.Lock()
	h := NewHorizon(gs.Store)
	if gs.Parking.Active() {
		h.holdDelayed(delays.DelayNext, gs.Store.Swept)
	}
	words, err := wordsToCheck(gs)
	indexed := gs.Store.Level >= feature.Level3
	gs.Store.Mu.Unlock()
	if err != nil {
		return nil, err
	}
	return h, copyWords(gs, words, indexed, h)
}

// copyWords makes the copies that some words lack. It makes a few thousand at a time, because a settings
// change or a shared expiry can dead-letter millions.
func copyWords(gs *group.Set, words []copyWord, indexed bool, h *Horizon) error {
	for words := range slices.Chunk(words, EarlyWords) {
		gs.Store.Mu.Lock()
		missing, err := missingCopies(gs, words)
		gs.Store.Mu.Unlock()
		if err == nil {
			err = writeCopies(gs.Topics, missing, indexed, h)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// GatherCopies finds the dead-letter copies that are missing or obsolete as of the checkpoint. Mu is held.
func GatherCopies(gs *group.Set, batch lsm.Batch) (work CopyWork, err error) {
	work.indexed = gs.Store.Level >= feature.Level3
	words, err := wordsToCheck(gs)
	if err != nil {
		return work, err
	}
	for _, w := range words {
		if w.topic.MissingCopies(w.word, w.mask) != 0 {
			work.Missing = append(work.Missing, w)
		}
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
		if !h.blocks[items[0].block()] {
			// A record is not found if the payload came from a node that has copied and dropped it.
			err := ts.LoadAll(ds)
			waits := errors.Is(err, integrity.ErrUnavailable) || errs.CodeOf(err) == errs.MessageNotFound
			if err != nil && (!waits || ts.Store.Config.Peers == nil) {
				return nil, err
			}
		}
		for i, k := range items[:n] {
			k.d = ds[i]
			if k.d.Body != nil || !h.blocks[k.block()] && fetchCopy(ts.Store.Config.Peers, &k.d) {
				loaded = append(loaded, k)
			} else {
				h.hold(&k)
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
