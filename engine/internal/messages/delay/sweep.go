package delay

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"

	"tercet.dev/tercet/engine/feature"
	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
)

// BeginCheckpoint hands the cancelled and rescheduled messages to a checkpoint, which removes them
// from their rows. It returns the messages whose change records that checkpoint deletes.
func (dq *Set) BeginCheckpoint() []MessageRef {
	dq.Leaving, dq.Settled = dq.Settled, nil
	return dq.removedChanges
}

// EndCheckpoint forgets those messages, and the cached row, once the checkpoint is durable. Those that it has postponed
// are left for the next.
func (dq *Set) EndCheckpoint() {
	for _, x := range dq.postponed {
		if t := dq.Topics.ByInc[x.Topic]; t != nil && !t.PurgedDelayed(x.Index, math.MaxUint32) {
			dq.Settled.addStored(x.Topic, x.Index, dq.Leaving[x.Topic][x.Index])
		}
	}
	dq.postponed = nil
	dq.Leaving, dq.cachedEntry, dq.cachedRuns = nil, topic.DelayedEntry{}, nil
}

// ScheduleCompaction makes the next Compact measure the garbage, after a range deletion.
func (dq *Set) ScheduleCompaction() { dq.purged = true }

// rewriteBytesPerMessage is the size of a rewritten row, for each message removed from it, up to which the rewrite is never postponed.
// It doubles with every postponedPerDoubling rows that are, which bounds their memory.
const rewriteBytesPerMessage, postponedPerDoubling = 16, 1 << 14

// RemoveCancelledRows rewrites the rows of delayed messages to omit the cancelled and rescheduled ones (Set.Leaving), which memory no
// longer tracks after this checkpoint. A row of the due-time index is kept even if it becomes empty, because every node must process the
// same rows.
//
// A few scattered cancellations can touch every row. From feature level 8 the batch therefore has a budget, beyond which costly
// rewrites are postponed, and only the positions are stored.
func (dq *Set) RemoveCancelledRows(batch lsm.Batch, s *store.State) (err error) {
	defer dq.Store.RecoverCorruption(&err)
	if len(dq.Leaving) == 0 {
		return nil
	}
	staged := dq.Store.Cursor(dq.Store.Key(store.RowStagedIndex), dq.Store.KeyEnd(store.RowStagedIndex))
	defer staged.Close(&err)
	due := dq.Store.Cursor(dq.Store.Key(store.RowDue), dq.Store.KeyEnd(store.RowDue))
	defer due.Close(&err)
	full := batch.Len() + int(dq.Store.Config.CheckpointDirtyBytes/2)
	for _, inc := range order.SortedKeys(dq.Leaving) {
		for _, index := range order.SortedKeys(dq.Leaving[inc]) {
			x, e := topic.DelayedEntry{Topic: inc, Index: index}, dq.Leaving[inc][index]
			row, err := dq.rewritten(&staged, dq.Store.Key(store.RowStagedIndex, inc, index), x)
			if err != nil {
				return err
			}
			cheap := rewriteBytesPerMessage * len(e.positions) << (len(dq.postponed) / postponedPerDoubling)
			if s.Level >= feature.Level8 && batch.Len() > full && len(row) > cheap {
				dq.Store.Put(batch, e.appendRow(row[:0]), store.RowSettled, inc, index)
				dq.postponed = append(dq.postponed, x)
				continue
			}
			if row != nil {
				dq.Store.Put(batch, row, store.RowStagedIndex, inc, index)
			}
			if e.stored {
				_ = batch.Delete(dq.Store.Key(store.RowSettled, inc, index), nil) // a write to an in-memory batch cannot fail
			}
			if err := dq.rewriteDue(batch, &due, x, s); err != nil {
				return err
			}
		}
	}
	return nil
}

// rewriteDue rewrites the rows of log entry x in the due-time index that checkpoint s has not processed.
func (dq *Set) rewriteDue(batch lsm.Batch, rows *store.Cursor, x topic.DelayedEntry, s *store.State) error {
	for _, due := range dq.Leaving[x.Topic][x.Index].dues {
		if !s.Matured.Before(store.DueKey{Due: due, Topic: x.Topic, Index: x.Index}) {
			continue
		}
		key := dq.Store.Key(store.RowDue, uint64(due), x.Topic, x.Index)
		row, err := dq.rewritten(rows, key, x)
		if err != nil {
			return err
		}
		if row != nil {
			_ = batch.Set(key, row, nil)
		}
	}
	return nil
}

// rewritten returns a row of log entry x without the messages in Leaving, or nil if the row is already empty or deleted.
func (dq *Set) rewritten(rows *store.Cursor, key []byte, x topic.DelayedEntry) ([]byte, error) {
	runs, err := runsAt(rows, key[0], x.Index, key)
	if err != nil || len(runs) == 0 {
		return nil, err
	}
	left := dq.Leaving.without(x.Topic, runs)
	return block.AppendRuns(make([]byte, 0, 64*len(left)), runs[0].Cluster, runs[0].Wall, left), nil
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

// SweepExpired deletes expired delayed messages and their index rows. It leaves those of the held entries to the next
// sweep.
func (dq *Set) SweepExpired(batch lsm.Batch, upto int64, held map[topic.DelayedEntry]bool) (err error) {
	replaced := dq.Store.Cursor(dq.Store.Key(store.RowReplaced), dq.Store.KeyEnd(store.RowReplaced))
	defer replaced.Close(&err)
	anyReplaced := replaced.First()
	extensions := dq.Extensions()
	defer extensions.Close(&err)
	anyExtended := extensions.First()
	_, err = dq.Store.SweepExpiries(batch, store.RowStagedExpiry, upto, func(inc, index uint64) {
		x := topic.DelayedEntry{Topic: inc, Index: index}
		if held[x] {
			dq.Store.Put(batch, nil, store.RowStagedExpiry, uint64(upto)+1, inc, index)
			return
		}
		if anyExtended {
			if until := dq.ExtendedUntil(&extensions, x); until > upto {
				return
			} else if until > 0 {
				_ = batch.DeleteRange(dq.Store.Key(store.RowExtended, inc, index), dq.Store.Key(store.RowExtended, inc, index+1), nil)
			}
		}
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
		_ = batch.DeleteRange(dq.Store.Key(store.RowDelayedOffsets, x.Topic, x.Index), dq.Store.Key(store.RowDelayedOffsets, x.Topic, x.Index+1), nil)
	}
}

// KeepNeeded takes out of gone.Delayed each log entry for whose messages waits is true, or that a
// block of checkpoint s refers to. It reads only rows, and does not need Mu.
func (dq *Set) KeepNeeded(gone *topic.GoneBlocks, s *store.State,
	waits func(topic.DelayedEntry, []block.RefRun) bool) (err error) {
	staged := dq.Store.Cursor(dq.Store.Key(store.RowStagedIndex), dq.Store.KeyEnd(store.RowStagedIndex))
	defer staged.Close(&err)
	offsets := dq.Store.Cursor(dq.Store.Key(store.RowDelayedOffsets), dq.Store.KeyEnd(store.RowDelayedOffsets))
	defer offsets.Close(&err)
	order := slices.SortedFunc(maps.Keys(gone.Delayed), func(a, b topic.DelayedEntry) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Index, b.Index))
	})
	for _, x := range order {
		runs, err := runsAt(&staged, store.RowStagedIndex, x.Index, dq.Store.Key(store.RowStagedIndex, x.Topic, x.Index))
		needed := waits(x, runs)
		if err == nil && !needed {
			needed, err = dq.stagedReferenced(&offsets, x, gone, s)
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
func (dq *Set) stagedReferenced(offsets *store.Cursor, x topic.DelayedEntry, gone *topic.GoneBlocks, s *store.State) (_ bool, err error) {
	of := dq.Store.Key(store.RowDelayedOffsets, x.Topic, x.Index)
	gone.Delayed[x] = offsets.SeekGE(of) && bytes.HasPrefix(offsets.Key(), of)
	if !gone.Delayed[x] {
		return false, offsets.Err()
	}
	blocks := dq.Store.Cursor(dq.Store.Key(store.RowBlock, x.Topic), dq.Store.Key(store.RowBlock, x.Topic+1))
	defer blocks.Close(&err)
	for ok := true; ok; ok = offsets.Next() && bytes.HasPrefix(offsets.Key(), of) {
		index, off, _, err := topic.ParseDelayedOffsets(offsets.Value())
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
	return false, offsets.Err()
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
