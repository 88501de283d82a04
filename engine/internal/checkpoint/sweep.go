package checkpoint

import (
	"slices"

	"tercet.dev/tercet/engine/internal/messages/delay"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// Sweep adds to the checkpoint of s the deletion of every block whose messages have all expired or been removed, and returns each topic's
// new first stored offset (its floor). Such blocks at the head of a topic take one range deletion per row kind; others are deleted one by
// one. Delayed payloads are deleted with the last block that refers to them, or once their last reschedule or cancellation is resolved.
func Sweep(sh *shard.Shard, batch lsm.Batch, s *store.State, h *Horizon, removed map[uint64]topic.RemovedBlocks, settled []delay.MessageRef) (floors map[uint64]topic.Floor, swept int64, err error) {
	defer sh.Store.RecoverCorruption(&err)
	upto := h.tick
	if upto == sh.Store.Swept && len(removed) == 0 && len(settled) == 0 && len(sh.Delays.Leaving) == 0 {
		return nil, sh.Store.Swept, nil
	}
	// byTopic collects, for each topic, the base offsets of the blocks that have no live message.
	byTopic := make(map[uint64][]uint64)
	for inc, r := range removed {
		byTopic[inc] = r.Dead
	}
	from, to := sh.Store.Key(store.RowExpiry, uint64(sh.Store.Swept)), sh.Store.Key(store.RowExpiry, uint64(upto)+1)
	err = sh.Store.ScanRange(from, to, func(_, row []byte) error {
		blocks, err := topic.ParseExpiry(row)
		requeued := false
		for _, x := range blocks {
			if h.blocks[blockID{x.Topic, x.Base}] {
				if !requeued { // under index 0, which no entry has
					sh.Store.Put(batch, row, store.RowExpiry, uint64(upto)+1, 0, x.Topic, x.Base)
				}
				requeued = true
				continue
			}
			byTopic[x.Topic] = append(byTopic[x.Topic], x.Base)
			for _, d := range x.Deps {
				_ = batch.Delete(sh.Store.Key(store.RowPosting, x.Topic, d, x.Base), nil)
			}
		}
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	floors = make(map[uint64]topic.Floor)
	gone := topic.GoneBlocks{Floors: floors, Dead: make(map[uint64]map[uint64]bool), Delayed: make(map[topic.DelayedEntry]bool), Packs: make(map[uint64]bool)}
	for _, k := range settled {
		gone.Delayed[topic.DelayedEntry{Topic: k.Topic, Index: k.Index}] = true
	}
	for inc, entries := range sh.Delays.Leaving {
		for index := range entries {
			gone.Delayed[topic.DelayedEntry{Topic: inc, Index: index}] = true
		}
	}
	for _, inc := range order.SortedKeys(byTopic) {
		set := make(map[uint64]bool, len(byTopic[inc]))
		gone.Dead[inc] = set
		for _, base := range byTopic[inc] {
			set[base] = true
		}
		sh.Store.Mu.RLock()
		t := sh.Topics.ByInc[inc]
		var old topic.Floor
		if t != nil {
			old = t.Floor()
		}
		// A topic that was deleted after this checkpoint's state was captured still exists in the checkpoint, which must keep its blocks
		// and payload files consistent.
		deleted := slices.Contains(sh.Topics.RemovedTopics, inc)
		sh.Store.Mu.RUnlock()
		if t == nil && !deleted {
			continue
		}
		f, err := sh.Topics.RaiseFloor(inc, old, &gone, removed[inc].First, s)
		if err != nil {
			return nil, 0, err
		}
		if f != old {
			floors[inc] = f
			if err := sh.Topics.RemoveBlocks(batch, inc, old, f, removed[inc].Rewound); err != nil {
				return nil, 0, err
			}
		}
		for _, base := range byTopic[inc] {
			if base < f.Offset {
				continue
			}
			if err := sh.Topics.RemoveBlock(batch, inc, base, &gone); err != nil {
				return nil, 0, err
			}
		}
	}
	sh.Store.Mu.Lock()
	sh.Store.Packs.LoosenIn(gone.Packs)
	sh.Store.Mu.Unlock()
	if err := dropDelayed(sh.Delays, batch, &gone, s); err != nil {
		return nil, 0, err
	}
	if err := sh.Delays.SweepExpired(batch, upto, h.delayed); err != nil {
		return nil, 0, err
	}
	if err := sweepLarge(sh.Uploads, batch, upto); err != nil {
		return nil, 0, err
	}
	if upto > sh.Store.Swept {
		_ = batch.DeleteRange(from, to, nil)
	}
	sh.Store.Put(batch, topic.Floor{Offset: uint64(upto)}.AppendRow(nil), store.RowFloor, 0)
	return floors, upto, nil
}

// dropDelayed deletes the stored delayed messages of each log entry in gone.Delayed that no block
// refers to and that has no message still delayed, as of checkpoint s.
func dropDelayed(dq *delay.Set, batch lsm.Batch, gone *topic.GoneBlocks, s *store.State) error {
	if len(gone.Delayed) == 0 {
		return nil
	}
	err := dq.KeepNeeded(gone, s, func(x topic.DelayedEntry, runs []block.RefRun) bool {
		dq.Store.Mu.RLock()
		defer dq.Store.Mu.RUnlock()
		return dq.Waits(x, runs, s)
	})
	if err != nil {
		return err
	}
	dq.Store.Mu.RLock()
	dq.KeepChanged(gone)
	dq.Store.Mu.RUnlock()
	dq.DropEntries(batch, gone)
	return nil
}
