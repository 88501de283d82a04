package delay

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/lsm"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/store"
	"tercet.dev/tercet/engine/internal/topic"
)

// BeginCheckpoint hands the cancelled and rescheduled messages to a checkpoint, which removes them
// from their rows. It returns the messages whose change records that checkpoint deletes.
func (dq *Set) BeginCheckpoint() []MessageRef {
	dq.Leaving, dq.Settled = dq.Settled, nil
	return dq.removedChanges
}

// EndCheckpoint forgets those messages, and the cached row, once the checkpoint is durable.
func (dq *Set) EndCheckpoint() {
	dq.Leaving, dq.cachedEntry, dq.cachedRuns = nil, topic.DelayedEntry{}, nil
}

// ScheduleCompaction makes the next Compact measure the garbage, after a range deletion.
func (dq *Set) ScheduleCompaction() { dq.purged = true }

// RemoveCancelledRows rewrites the rows of delayed messages to omit the cancelled and rescheduled ones (Set.Leaving), which memory no
// longer tracks after this checkpoint. A row of the due-time index is kept even if it becomes empty, because every node must process the
// same rows.
func (dq *Set) RemoveCancelledRows(batch lsm.Batch, s *store.State) (err error) {
	defer dq.Store.RecoverCorruption(&err)
	if len(dq.Leaving) == 0 {
		return nil
	}
	staged := dq.Store.Cursor(dq.Store.Key(store.RowStagedIndex), dq.Store.KeyEnd(store.RowStagedIndex))
	defer staged.Close(&err)
	due := dq.Store.Cursor(dq.Store.Key(store.RowDue), dq.Store.KeyEnd(store.RowDue))
	defer due.Close(&err)
	var row []byte
	rewrite := func(c *store.Cursor, kind byte, topic, index uint64, key []byte) error {
		runs, err := runsAt(c, kind, index, key)
		if err == nil && len(runs) > 0 { // an empty list means that the row of delayed messages has expired and was deleted
			row = block.AppendRuns(row[:0], runs[0].Cluster, runs[0].Wall, dq.Leaving.without(topic, runs))
			_ = batch.Set(key, row, nil) // a write to an in-memory batch cannot fail
		}
		return err
	}
	for _, topic := range order.SortedKeys(dq.Leaving) {
		for _, index := range order.SortedKeys(dq.Leaving[topic]) {
			if err := rewrite(&staged, store.RowStagedIndex, topic, index, dq.Store.Key(store.RowStagedIndex, topic, index)); err != nil {
				return err
			}
			for _, at := range dq.Leaving[topic][index].dues {
				if !s.Matured.Before(store.DueKey{Due: at, Topic: topic, Index: index}) {
					continue
				}
				if err := rewrite(&due, store.RowDue, topic, index, dq.Store.Key(store.RowDue, uint64(at), topic, index)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// runsAt returns the delayed messages in the row with that key, or nil if the row does not exist.
func runsAt(c *store.Cursor, kind byte, index uint64, key []byte) ([]block.RefRun, error) {
	if !c.SeekGE(key) || !bytes.Equal(c.Key(), key) {
		return nil, c.Err()
	}
	runs, err := block.ParseRuns(kind, index, c.Value())
	if err != nil {
		return nil, fmt.Errorf("engine: staged messages of entry %d: %w", index, err)
	}
	return runs, nil
}

// SweepExpired deletes expired delayed messages and their index rows.
func (dq *Set) SweepExpired(batch lsm.Batch, upto int64) (err error) {
	replaced := dq.Store.Cursor(dq.Store.Key(store.RowReplaced), dq.Store.KeyEnd(store.RowReplaced))
	defer replaced.Close(&err)
	anyReplaced := replaced.First()
	_, err = dq.Store.SweepExpiries(batch, store.RowStagedExpiry, upto, func(inc, index uint64) {
		x := topic.DelayedEntry{Topic: inc, Index: index}
		dq.removeStaged(batch, x, true)
		if anyReplaced {
			dq.removeReplaced(batch, &replaced, x)
		}
	})
	return err
}

func (dq *Set) removeStaged(batch lsm.Batch, x topic.DelayedEntry, matured bool) {
	dq.stagedDeleted++
	_ = batch.Delete(dq.Store.Key(store.RowStaged, x.Topic, x.Index), nil)
	_ = batch.Delete(dq.Store.Key(store.RowStagedIndex, x.Topic, x.Index), nil)
	if matured { // only messages that became due have offset rows; avoid needless range deletions, which slow Pebble down
		_ = batch.DeleteRange(dq.Store.Key(store.RowPlace, x.Topic, x.Index), dq.Store.Key(store.RowPlace, x.Topic, x.Index+1), nil)
	}
}

// KeepNeeded takes out of gone.Delayed each log entry for whose messages waits is true, or that a
// block of checkpoint s refers to. It reads only rows, and does not need Mu.
func (dq *Set) KeepNeeded(gone *topic.GoneBlocks, s *store.State,
	waits func(topic.DelayedEntry, []block.RefRun) bool) (err error) {
	staged := dq.Store.Cursor(dq.Store.Key(store.RowStagedIndex), dq.Store.KeyEnd(store.RowStagedIndex))
	defer staged.Close(&err)
	places := dq.Store.Cursor(dq.Store.Key(store.RowPlace), dq.Store.KeyEnd(store.RowPlace))
	defer places.Close(&err)
	order := slices.SortedFunc(maps.Keys(gone.Delayed), func(a, b topic.DelayedEntry) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Index, b.Index))
	})
	for _, x := range order {
		runs, err := runsAt(&staged, store.RowStagedIndex, x.Index, dq.Store.Key(store.RowStagedIndex, x.Topic, x.Index))
		needed := waits(x, runs)
		if err == nil && !needed {
			needed, err = dq.stagedReferenced(&places, x, gone, s)
		}
		if err != nil {
			return err
		}
		if needed {
			delete(gone.Delayed, x)
		}
	}
	return nil
}

// KeepChanged takes out of gone.Delayed each log entry with a rescheduled message that was delivered
// or cancelled after the checkpoint began. The checkpoint may still show it as delayed, and the
// next one checks again.
func (dq *Set) KeepChanged(gone *topic.GoneBlocks) {
	for _, k := range dq.removedChanges {
		delete(gone.Delayed, topic.DelayedEntry{Topic: k.Topic, Index: k.Index})
	}
}

// DropEntries deletes the delayed messages of the log entries in gone.Delayed. It does not need Mu.
func (dq *Set) DropEntries(batch lsm.Batch, gone *topic.GoneBlocks) {
	for x, matured := range gone.Delayed {
		dq.removeStaged(batch, x, matured)
	}
}

// Waits reports whether any of the delayed messages of log entry x may not be due in checkpoint s.
func (dq *Set) Waits(x topic.DelayedEntry, runs []block.RefRun, s *store.State) bool {
	for _, r := range dq.Leaving.without(x.Topic, runs) {
		if s.Matured.Before(store.DueKey{Due: r.Due, Topic: x.Topic, Index: x.Index}) {
			return true
		}
		changes := dq.Changes.of[x.Topic]
		for pos := r.Pos; len(changes) > 0 && pos < r.Pos+r.Count; pos++ {
			if changes[MessageRef{x.Topic, x.Index, pos}] != nil {
				return true
			}
		}
	}
	return false
}

// stagedReferenced reports whether any delayed message published by log entry x is referenced by a block that this checkpoint keeps.
func (dq *Set) stagedReferenced(places *store.Cursor, x topic.DelayedEntry, gone *topic.GoneBlocks, s *store.State) (_ bool, err error) {
	of := dq.Store.Key(store.RowPlace, x.Topic, x.Index)
	if gone.Delayed[x] = places.SeekGE(of) && bytes.HasPrefix(places.Key(), of); !gone.Delayed[x] {
		return false, places.Err()
	}
	blocks := dq.Store.Cursor(dq.Store.Key(store.RowBlock, x.Topic), dq.Store.Key(store.RowBlock, x.Topic+1))
	defer blocks.Close(&err)
	for ok := true; ok; ok = places.Next() && bytes.HasPrefix(places.Key(), of) {
		index, off, _, err := topic.ParsePlace(places.Value())
		if err != nil || index > s.Index {
			return true, err
		}
		if !blocks.SeekLT(dq.Store.Key(store.RowBlock, x.Topic, off+1)) {
			continue
		}
		if base := blocks.Part(1); base < gone.Floors[x.Topic].Offset || gone.Dead[x.Topic][base] {
			continue
		}
		if b, err := topic.HeaderAt(&blocks); err != nil || off < b.End() {
			return true, err
		}
	}
	return false, places.Err()
}

// Compact compacts the rows of delayed payloads if most of their disk space is garbage. An idle Pebble would not, because the values
// are in blob files and the tables with the tombstones are tiny. It runs after a checkpoint, with CheckpointMu and DBMu held.
func (dq *Set) Compact() (err error) {
	if !dq.purged && dq.stagedDeleted <= dq.stagedRowCount/4 {
		return nil
	}
	defer dq.Store.RecoverCorruption(&err)
	stored := max(dq.Store.RowBytes(store.RowStaged), dq.Store.DB.Metrics().BlobFiles.ReferencedValueSize)
	if stored < uint64(dq.Store.Config.PackBytes)/4 {
		return nil
	}
	it, err := dq.Store.RowIter(store.RowStaged)
	if err != nil {
		return err
	}
	dq.stagedRowCount, dq.stagedDeleted, dq.purged = 0, 0, false
	live := uint64(0)
	for it.First(); it.Valid(); it.Next() {
		value := it.LazyValue()
		live += uint64(len(it.Key()) + value.Len())
		dq.stagedRowCount++
	}
	if err := it.Close(); err != nil || stored <= 2*live || live > store.FreeBytes(dq.Store.Config.FS, dq.Store.Config.Dir)/2 {
		return err
	}
	return dq.Store.CompactionError(dq.Store.DB.Compact(context.Background(), dq.Store.Key(store.RowStaged), dq.Store.KeyEnd(store.RowStaged), false))
}
