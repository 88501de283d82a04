package engine

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/dedup"
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
)

// ErrClosed is returned by calls on an engine that was closed.
var ErrClosed = errors.New("engine: closed")

// writeCheckpoint implements Engine.Checkpoint.
func writeCheckpoint(sh *shardState) (proto.Meta, error) {
	sh.cpMu.Lock()
	defer sh.cpMu.Unlock()
	return checkpointLocked(sh)
}

func checkpointLocked(sh *shardState) (proto.Meta, error) {
	if err := sh.Err(); err != nil {
		return proto.Meta{}, err
	}
	if sh.installed != nil {
		// An installed snapshot supersedes the in-memory state, so there is nothing to write until Reopen.
		return sh.installed.meta(), nil
	}
	sh.dbMu.RLock()
	defer sh.dbMu.RUnlock()
	sh.mu.Lock()
	if d := sh.durable.Load(); d != nil && d.index == sh.index {
		sh.mu.Unlock()
		return d.meta(), nil
	}
	sh.mu.Unlock()
	if err := copyEarly(sh.Groups); err != nil {
		sh.fail(err)
		return proto.Meta{}, err
	}
	batch := sh.db.NewBatchWithSize(int(sh.Keyspace.buffered.Load()))
	defer func() { _ = batch.Close() }()
	rewritten, gone, err := rewritePacks(sh.Uploads, batch)
	if err != nil {
		sh.fail(err)
		return proto.Meta{}, err
	}
	nextKeys := dedup.NewTable(sh.Dedup.keysTaken) // sized from the previous checkpoint's key count
	sh.mu.Lock()
	s := sh.cloneState()
	sh.Dedup.newKeys, sh.Dedup.leavingKeys = nextKeys, sh.Dedup.newKeys
	packs, err := sh.checkpointPacks(batch, rewritten)
	var copies copyWork
	if err == nil {
		copies, err = gatherCopies(sh.Groups, batch)
	}
	settled := sh.Delays.removedChanges
	sh.Delays.leaving, sh.Delays.settled = sh.Delays.settled, nil
	if err == nil {
		err = encodeDirty(sh, batch)
	}
	removed := sh.Topics.takeRemoved()
	logBytes, dirt := sh.logBytes.Load(), sh.dirtRough.Load()
	sh.mu.Unlock()

	if err != nil {
		sh.fail(err)
		return proto.Meta{}, err
	}
	if err := sh.Keyspace.frozen.WriteTo(batch); err != nil {
		err = fmt.Errorf("engine: writing the keyspace: %w", err)
		sh.fail(err)
		return proto.Meta{}, err
	}
	if err := writeCopies(sh.Topics, &copies); err != nil {
		sh.fail(err)
		return proto.Meta{}, err
	}
	// Idempotency keys are written first, so that a durable checkpoint implies that they are durable.
	if err := sh.Dedup.saveKeys(s.stamp.Cluster); err != nil {
		sh.fail(err)
		return proto.Meta{}, err
	}
	sh.Uploads.dropLarge(batch, gone)
	if err := sh.Delays.removeCancelledRows(batch, &s); err != nil {
		sh.fail(err)
		return proto.Meta{}, err
	}
	floors, swept, err := sweep(sh, batch, &s, removed, settled)
	if err != nil {
		sh.fail(err)
		return proto.Meta{}, err
	}
	if err := packs.Sync(); err != nil {
		sh.fail(err)
		return proto.Meta{}, err
	}
	if err := batch.Commit(pebble.NoSync); err != nil {
		err = fmt.Errorf("engine: writing the checkpoint of entry %d: %w", s.index, err)
		sh.fail(err)
		return proto.Meta{}, err
	}
	err = dropCopies(sh.Topics, &copies)
	if err == nil {
		err = sh.flush()
	}
	if err == nil {
		err = sh.writeDurable(&s)
	}
	if err != nil {
		sh.fail(err)
		return proto.Meta{}, err
	}
	sh.mu.Lock()
	sh.Delays.leaving, sh.Delays.asked, sh.Delays.askedRuns = nil, stagedEntry{}, nil
	sh.Groups.pager.saved()
	sh.Keyspace.rows.Release()
	sh.Keyspace.frozen = nil
	for inc, f := range floors {
		if t := sh.Topics.byInc[inc]; t != nil {
			t.floor = f
			t.gone = max(t.gone, f.offset)
		}
	}
	sh.mu.Unlock()
	sh.swept = swept
	sh.durable.Store(&s)
	packs.Finish()
	sh.logBytes.Add(-logBytes)
	sh.dirtRough.Add(-dirt)
	if err := sh.Delays.compactStaged(); err != nil {
		err = fmt.Errorf("engine: compacting delayed messages: %w", err)
		sh.fail(err)
		return proto.Meta{}, err
	}
	sh.Keyspace.compactKeyspace(s.stamp.Cluster)
	return s.meta(), nil
}

// flush waits until all committed batches are on disk, or the store fails.
func (st *storeState) flush() error {
	// A batch that exceeds the memtables starts a flush of its own. Until that ends, AsyncFlush would wait with Pebble's commit lock held,
	// and Apply behind it.
	for st.db.Metrics().MemTable.Size >= uint64(memTablesMax*st.o.MemTableBytes) {
		select {
		case <-st.flushed:
		case <-st.failure:
			return st.Err()
		}
	}
	done, err := st.db.AsyncFlush()
	if err != nil {
		return fmt.Errorf("engine: flushing: %w", err)
	}
	select {
	case <-done:
		// Pebble retries a failed flush, so it may have failed before it succeeded. That failure is still fatal.
		return st.Err()
	case <-st.failure:
		return st.Err()
	}
}

// encodeDirty adds every changed row to the batch, in sorted order, so that equal histories write equal batches. It blocks Apply, so
// it sorts only the topics and strings that changed, not all of them.
func encodeDirty(sh *shardState, batch *pebble.Batch) error {
	for _, inc := range sh.Keyspace.removedStrings {
		_ = batch.Delete(sh.key(rowString, inc), nil) // a write to an in-memory batch cannot fail
	}
	sh.Keyspace.removedStrings = nil
	for _, incs := range sh.Topics.removedRanges() {
		sh.Delays.stagedPurged = true
		sh.packs.Loosen()
		for _, kind := range topicRows {
			_ = batch.DeleteRange(sh.key(kind, incs[0]), sh.key(kind, incs[1]), nil)
		}
	}
	sh.Topics.removedTopics = nil
	sh.Groups.saveRemoved(batch)
	if len(sh.Uploads.deadParts) > 0 {
		sh.packs.Loosen()
	}
	w := checkpointWriter{batch: batch, keys: sh.keys, state: &sh.state, previous: cmp.Or(sh.durable.Load(), &state{})}
	for _, p := range sh.parts() {
		p.Save(&w)
	}
	purged, err := sh.Topics.save(batch)
	if err != nil {
		return err
	}
	sh.Delays.stagedPurged = sh.Delays.stagedPurged || purged
	sh.Keyspace.encodeStrings(batch)
	sh.Groups.save(batch)
	sh.put(batch, sh.state.appendRow(sh.rowBuf[:0]), rowState)
	return nil
}

// save adds the changed topics to a checkpoint, and reports whether that deletes purged delayed messages.
func (ts *topicState) save(batch *pebble.Batch) (purged bool, err error) {
	for _, inc := range order.SortedWhere(ts.byInc, func(t *topic) bool { return t.dirty || t.cut.offset > t.floor.offset }) {
		t := ts.byInc[inc]
		if t.dirty {
			t.dirty = false
			ts.put(batch, t.appendRow(ts.rowBuf[:0]), rowTopic, inc)
			ts.encodeMarks(batch, t)
			purged = ts.removePurged(batch, t) || purged
		}
		if t.cut.offset > t.floor.offset {
			ts.packs.Loosen()
			if err := ts.removeBelow(batch, t, t.cut); err != nil {
				return false, err
			}
		}
	}
	return purged, nil
}

// saveRemoved deletes the rows of deleted groups.
func (gs *groupState) saveRemoved(batch *pebble.Batch) {
	for _, ids := range gs.removedGroups {
		if gs.Topics.byInc[ids[0]] == nil {
			continue // its rows were deleted with its topic
		}
		_ = batch.Delete(gs.key(rowGroup, ids[0], ids[1]), nil)
		for _, kind := range []byte{rowChunk, rowConsumer, rowTurn} {
			_ = batch.DeleteRange(gs.key(kind, ids[0], ids[1]), gs.key(kind, ids[0], ids[1]+1), nil)
		}
	}
	gs.removedGroups = nil
}

// save adds the changed groups to a checkpoint.
func (gs *groupState) save(batch *pebble.Batch) {
	for _, g := range gs.groups {
		if g == nil {
			continue
		}
		tinc := g.topic.inc
		g.foldDirty(gs.stamp.Cluster)
		for _, key := range g.gone {
			_ = batch.Delete(gs.key(rowChunk, tinc, g.inc, key), nil)
		}
		g.gone = nil
		if !g.dirty {
			continue
		}
		g.dirty = false
		gs.put(batch, g.appendRow(gs.rowBuf[:0]), rowGroup, tinc, g.inc)
		gs.encodeConsumers(batch, g)
		gs.encodeChunks(batch, g)
		gs.encodeTurns(batch, g)
	}
}
