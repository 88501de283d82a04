package engine

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/dedup"
)

// ErrClosed is returned by calls on an engine that was closed.
var ErrClosed = errors.New("engine: closed")

// Checkpoint writes the changed state, the deletions of dead rows and the applied index in one atomic batch, and waits until it is on
// disk. The log below that index is then no longer needed. It may run concurrently with Apply, which it blocks only while encoding.
// Rows of entries applied meanwhile may reach the disk with it; replay tolerates that (rule 16(a) in DESIGN.md).
func (e *Engine) Checkpoint() (Meta, error) {
	e.cpMu.Lock()
	defer e.cpMu.Unlock()
	return e.checkpoint()
}

func (e *Engine) checkpoint() (Meta, error) {
	if err := e.Err(); err != nil {
		return Meta{}, err
	}
	if e.installed != nil {
		// An installed snapshot supersedes the in-memory state, so there is nothing to write until Reopen.
		return e.installed.meta(), nil
	}
	e.dbMu.RLock()
	defer e.dbMu.RUnlock()
	e.mu.Lock()
	if d := e.durable.Load(); d != nil && d.index == e.index {
		e.mu.Unlock()
		return d.meta(), nil
	}
	e.mu.Unlock()
	if err := e.copyEarly(); err != nil {
		e.fail(err)
		return Meta{}, err
	}
	batch := e.db.NewBatchWithSize(int(e.buffered.Load()))
	defer func() { _ = batch.Close() }()
	rewritten, gone, err := e.rewritePacks(batch)
	if err != nil {
		e.fail(err)
		return Meta{}, err
	}
	nextKeys := dedup.NewTable(e.keysTaken) // sized from the previous checkpoint's key count
	e.mu.Lock()
	s := e.cloneState()
	e.newKeys, e.leavingKeys = nextKeys, e.newKeys
	packs, err := e.takePacks(batch, rewritten)
	var copies copyWork
	if err == nil {
		copies, err = e.gatherCopies(batch)
	}
	settled := e.removedChanges
	e.leaving, e.settled = e.settled, nil
	if err == nil {
		err = e.encodeDirty(batch)
	}
	removed := e.takeRemoved()
	logBytes, dirt := e.logBytes.Load(), e.dirtRough.Load()
	e.mu.Unlock()

	if err != nil {
		e.fail(err)
		return Meta{}, err
	}
	if err := e.frozen.WriteTo(batch); err != nil {
		err = fmt.Errorf("engine: writing the keyspace: %w", err)
		e.fail(err)
		return Meta{}, err
	}
	if err := e.writeCopies(&copies); err != nil {
		e.fail(err)
		return Meta{}, err
	}
	// Idempotency keys are written first, so that a durable checkpoint implies that they are durable.
	if err := e.saveKeys(s.stamp.Cluster); err != nil {
		e.fail(err)
		return Meta{}, err
	}
	e.dropLarge(batch, gone)
	if err := e.takeOut(batch, &s); err != nil {
		e.fail(err)
		return Meta{}, err
	}
	floors, swept, err := e.sweep(batch, &s, removed, settled)
	if err != nil {
		e.fail(err)
		return Meta{}, err
	}
	if err := packs.Sync(); err != nil {
		e.fail(err)
		return Meta{}, err
	}
	if err := batch.Commit(pebble.NoSync); err != nil {
		err = fmt.Errorf("engine: writing the checkpoint of entry %d: %w", s.index, err)
		e.fail(err)
		return Meta{}, err
	}
	err = e.dropCopies(&copies)
	if err == nil {
		err = e.flush()
	}
	if err == nil {
		err = e.writeDurable(&s)
	}
	if err != nil {
		e.fail(err)
		return Meta{}, err
	}
	e.mu.Lock()
	e.leaving, e.asked, e.askedRuns = nil, stagedEntry{}, nil
	e.pager.saved()
	e.rows.Release()
	e.frozen = nil
	for inc, f := range floors {
		if t := e.byInc[inc]; t != nil {
			t.floor = f
			t.gone = max(t.gone, f.offset)
		}
	}
	e.mu.Unlock()
	e.swept = swept
	e.durable.Store(&s)
	packs.Finish()
	e.logBytes.Add(-logBytes)
	e.dirtRough.Add(-dirt)
	if err := e.compactStaged(); err != nil {
		err = fmt.Errorf("engine: compacting delayed messages: %w", err)
		e.fail(err)
		return Meta{}, err
	}
	e.compactKeyspace(s.stamp.Cluster)
	return s.meta(), nil
}

// flush waits until all committed batches are on disk, or the store fails.
func (e *Engine) flush() error {
	// A batch that exceeds the memtables starts a flush of its own. Until that ends, AsyncFlush would wait with Pebble's commit lock held,
	// and Apply behind it.
	for e.db.Metrics().MemTable.Size >= uint64(memTablesMax*e.o.MemTableBytes) {
		select {
		case <-e.flushed:
		case <-e.failure:
			return e.Err()
		}
	}
	done, err := e.db.AsyncFlush()
	if err != nil {
		return fmt.Errorf("engine: flushing: %w", err)
	}
	select {
	case <-done:
		// Pebble retries a failed flush, so it may have failed before it succeeded. That failure is still fatal.
		return e.Err()
	case <-e.failure:
		return e.Err()
	}
}

// encodeDirty adds every changed row to the batch, in sorted order, so that equal histories write equal batches. It blocks Apply, so
// it sorts only the topics and strings that changed, not all of them.
func (e *Engine) encodeDirty(batch *pebble.Batch) error {
	for _, inc := range e.removedStrings {
		_ = batch.Delete(e.keys.key(rowString, inc), nil) // a write to an in-memory batch cannot fail
	}
	e.removedStrings = nil
	for _, incs := range e.removedRanges() {
		e.stagedPurged = true
		e.packs.Loosen()
		for _, kind := range topicRows {
			_ = batch.DeleteRange(e.keys.key(kind, incs[0]), e.keys.key(kind, incs[1]), nil)
		}
	}
	for _, ids := range e.removedGroups {
		if e.byInc[ids[0]] == nil {
			continue // its rows were deleted with its topic
		}
		_ = batch.Delete(e.keys.key(rowGroup, ids[0], ids[1]), nil)
		for _, kind := range []byte{rowChunk, rowConsumer, rowTurn} {
			_ = batch.DeleteRange(e.keys.key(kind, ids[0], ids[1]), e.keys.key(kind, ids[0], ids[1]+1), nil)
		}
	}
	e.removedTopics, e.removedGroups = nil, nil
	if len(e.deadParts) > 0 {
		e.packs.Loosen()
	}
	w := checkpointWriter{batch: batch, keys: e.keys, state: &e.state, previous: cmp.Or(e.durable.Load(), &state{})}
	for _, p := range e.parts() {
		p.save(&w)
	}
	for _, inc := range sortedWhere(e.byInc, func(t *topic) bool { return t.dirty || t.cut.offset > t.floor.offset }) {
		t := e.byInc[inc]
		if t.dirty {
			t.dirty = false
			e.put(batch, t.appendRow(e.rowBuf[:0]), rowTopic, inc)
			e.encodeMarks(batch, t)
			e.removePurged(batch, t)
		}
		if t.cut.offset > t.floor.offset {
			e.packs.Loosen()
			if err := e.removeBelow(batch, t, t.cut); err != nil {
				return err
			}
		}
	}
	e.encodeStrings(batch)
	for _, g := range e.groups {
		if g == nil {
			continue
		}
		tinc := g.topic.inc
		g.foldDirty(e.stamp.Cluster)
		for _, key := range g.gone {
			_ = batch.Delete(e.keys.key(rowChunk, tinc, g.inc, key), nil)
		}
		g.gone = nil
		if !g.dirty {
			continue
		}
		g.dirty = false
		e.put(batch, g.appendRow(e.rowBuf[:0]), rowGroup, tinc, g.inc)
		e.encodeConsumers(batch, g)
		e.encodeChunks(batch, g)
		e.encodeTurns(batch, g)
	}
	e.put(batch, e.state.appendRow(e.rowBuf[:0]), rowState)
	return nil
}
