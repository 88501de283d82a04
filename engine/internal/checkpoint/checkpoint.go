package checkpoint

import (
	"cmp"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/messages/dedup"
	"tercet.dev/tercet/engine/internal/shard"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto"
)

// Write makes a checkpoint and waits until it is durable. It blocks Apply only while it encodes the changed state.
func Write(sh *shard.Shard) (proto.Meta, error) {
	sh.Store.CheckpointMu.Lock()
	defer sh.Store.CheckpointMu.Unlock()
	return checkpointLocked(sh)
}

func checkpointLocked(sh *shard.Shard) (proto.Meta, error) {
	if err := sh.Store.Err(); err != nil {
		return proto.Meta{}, err
	}
	if sh.Store.Installed != nil {
		// A snapshot was installed but not yet loaded by Reopen. It supersedes the in-memory state, so there is nothing to checkpoint.
		return sh.Store.Installed.Meta(), nil
	}
	sh.Store.DBMu.RLock()
	defer sh.Store.DBMu.RUnlock()
	sh.Store.Mu.Lock()
	d := sh.Store.Durable.Load()
	current := d != nil && d.Index == sh.Store.Index && !sh.Store.Packs.Damage.RewriteRequested()
	sh.Store.Mu.Unlock()
	if !current {
		if err := write(sh); err != nil {
			sh.Store.Fail(err)
			return proto.Meta{}, err
		}
	}
	return sh.Store.DurableMeta(), nil
}

// write makes a checkpoint, with CheckpointMu and DBMu held. An error is fatal.
func write(sh *shard.Shard) error {
	sh.Store.AwaitCompactions()
	sh.Groups.Large.FoldOverdue(&sh.Store.Mu, "")
	h, err := copyDue(sh.Groups, sh.Delays)
	if err != nil {
		return err
	}
	if err := cmp.Or(h.holdPacks(sh.Topics), h.holdParts(sh.Uploads)); err != nil {
		return err
	}
	batch := sh.Store.DB.NewBatch()
	defer func() { _ = batch.Close() }()
	rewritten, gone, err := rewritePacks(sh.Uploads, batch, h)
	if err != nil {
		return err
	}
	nextKeys := dedup.NewTable(sh.Dedup.KeysTaken) // the next table of new idempotency keys, sized for as many as the previous checkpoint wrote
	sh.Store.Mu.Lock()
	s := sh.Store.CloneState()
	sh.Dedup.NewKeys, sh.Dedup.LeavingKeys = nextKeys, sh.Dedup.NewKeys
	packs, err := sh.Store.CheckpointPacks(batch, h.tick, rewritten)
	var copies CopyWork
	if err == nil {
		copies, err = GatherCopies(sh.Groups, batch)
	}
	settled := sh.Delays.BeginCheckpoint()
	if err == nil {
		err = EncodeDirty(sh, batch)
	}
	removed := sh.Topics.TakeRemoved()
	logBytes, dirt := sh.Store.LogBytes.Load(), sh.Store.DirtyBytes.Load()
	sh.Store.Mu.Unlock()

	if err != nil {
		return err
	}
	if err := sh.Keyspace.Frozen.WriteTo(batch); err != nil {
		return fmt.Errorf("engine: writing the keyspace: %w", err)
	}
	// Idempotency keys are written first, so that a durable checkpoint implies that they are durable.
	releaseKeys, err := sh.Dedup.SaveKeys(s.Stamp.Cluster)
	if err != nil {
		return err
	}
	sh.Store.Mu.Lock()
	err = releaseKeys()
	sh.Uploads.DropLarge(batch, gone)
	sh.Store.Mu.Unlock()
	if err != nil {
		return err
	}
	if err := sh.Delays.RemoveCancelledRows(batch, &s); err != nil {
		return err
	}
	floors, swept, err := Sweep(sh, batch, &s, h, removed, settled)
	if err != nil {
		return err
	}
	if err := packs.Sync(); err != nil {
		return err
	}
	size := batch.Len()
	if err := batch.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("engine: writing the checkpoint of entry %d: %w", s.Index, err)
	}
	// Release the write buffer's copy of the checkpointed keyspace rows. Pebble now has them, and they would otherwise be in memory twice
	// during the flush.
	sh.Store.Mu.Lock()
	sh.Keyspace.Rows.Release()
	sh.Keyspace.Frozen = nil
	sh.Keyspace.Measure()
	sh.Store.Mu.Unlock()
	err = dropCopies(sh.Topics, &copies)
	if err == nil {
		err = sh.Store.FlushBatch(size)
	}
	if err == nil {
		err = sh.Store.WriteDurable(&s)
	}
	if err != nil {
		return err
	}
	sh.Store.Mu.Lock()
	sh.Delays.EndCheckpoint()
	sh.Groups.Pager.Saved()
	sh.Topics.AdvanceFloors(floors)
	sh.Store.Mu.Unlock()
	sh.Store.Swept = swept
	sh.Store.Durable.Store(&s)
	packs.Finish()
	sh.Store.LogBytes.Add(-logBytes)
	sh.Store.DirtyBytes.Add(-dirt)
	if err := sh.Delays.Compact(); err != nil {
		return fmt.Errorf("engine: compacting delayed messages: %w", err)
	}
	if err := compactCopies(sh.Store, copies.obsolete); err != nil {
		return fmt.Errorf("engine: compacting copies of parked messages: %w", err)
	}
	sh.Keyspace.Compact(s.Stamp.Cluster)
	return nil
}

// EncodeDirty adds every changed row to the batch, in sorted order, so that equal histories write equal batches. It blocks Apply, so
// it sorts only the topics and strings that changed, not all of them.
func EncodeDirty(sh *shard.Shard, batch lsm.Batch) (err error) {
	defer sh.Store.RecoverPageFault(&err)
	deleted := sh.Topics.SaveRemoved(batch)
	sh.Groups.SaveRemoved(batch)
	if len(sh.Uploads.DeadParts) > 0 {
		sh.Store.Packs.Loosen()
	}
	w := store.CheckpointWriter{Batch: batch, Keys: sh.Store.Layout, State: &sh.Store.State, Previous: cmp.Or(sh.Store.Durable.Load(), &store.State{})}
	for _, p := range sh.Parts() {
		p.Save(&w)
	}
	purged, err := sh.Topics.Save(batch)
	if err != nil {
		return err
	}
	if deleted || purged {
		sh.Delays.ScheduleCompaction()
	}
	sh.Keyspace.SaveStrings(batch)
	sh.Groups.Save(batch)
	sh.Store.Put(batch, sh.Store.State.AppendRow(sh.Store.RowBuf[:0]), store.RowState)
	return nil
}
