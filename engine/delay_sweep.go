package engine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/proto"
)

// removeCancelledRows rewrites the rows of delayed messages without those in e.leaving, which is forgotten after this checkpoint. A D row is kept
// even if it becomes empty, because the cursor must pass the same rows on every node.
func (dq *delayState) removeCancelledRows(batch *pebble.Batch, s *state) (err error) {
	defer dq.recoverCorruption(&err)
	if len(dq.leaving) == 0 {
		return nil
	}
	staged, err := dq.rowIter(rowStagedIndex)
	if err != nil {
		return err
	}
	defer func() { _ = staged.Close() }()
	due, err := dq.rowIter(rowDue)
	if err != nil {
		return err
	}
	defer func() { _ = due.Close() }()
	rewrite := func(it *pebble.Iterator, kind byte, topic, index uint64, key []byte) error {
		runs, err := runsAt(it, kind, index, key)
		if err == nil && len(runs) > 0 { // no runs means that the row has expired
			_ = batch.Set(key, appendRuns(nil, runs[0].cluster, runs[0].wall, dq.leaving.without(topic, runs)), nil) // a write to an in-memory batch cannot fail
		}
		return err
	}
	for _, topic := range order.SortedKeys(dq.leaving) {
		places := make([]dueKey, 0, len(dq.leaving[topic]))
		for k, due := range dq.leaving[topic] {
			places = append(places, dueKey{due, topic, k.index})
		}
		slices.SortFunc(places, func(a, b dueKey) int { return cmp.Or(cmp.Compare(a.index, b.index), cmp.Compare(a.due, b.due)) })
		for i, at := range slices.Compact(places) {
			if i == 0 || places[i-1].index != at.index {
				if err := rewrite(staged, rowStagedIndex, topic, at.index, dq.key(rowStagedIndex, topic, at.index)); err != nil {
					return err
				}
			}
			if s.matured.before(at) {
				if err := rewrite(due, rowDue, topic, at.index, dq.key(rowDue, uint64(at.due), topic, at.index)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// rowIter returns an iterator over all rows of a kind, for callers that look up many rows in sequence.
func (st *storeState) rowIter(kind byte) (*pebble.Iterator, error) {
	it, err := st.db.NewIter(&pebble.IterOptions{LowerBound: st.key(kind), UpperBound: st.keyEnd(kind)})
	if err != nil {
		return nil, fmt.Errorf("engine: reading rows %c: %w", kind, err)
	}
	return it, nil
}

// runsAt returns the delayed messages in the row with that key, or nil if the row does not exist.
func runsAt(it *pebble.Iterator, kind byte, index uint64, key []byte) ([]refRun, error) {
	if !it.SeekGE(key) || !bytes.Equal(it.Key(), key) {
		return nil, it.Error()
	}
	v, err := it.ValueAndErr()
	if err != nil {
		return nil, fmt.Errorf("engine: reading staged messages: %w", err)
	}
	runs, err := parseRuns(kind, index, v)
	if err != nil {
		return nil, fmt.Errorf("engine: staged messages of entry %d: %w", index, err)
	}
	return runs, nil
}

// sweepStaged deletes expired delayed messages and their index rows.
func (dq *delayState) sweepStaged(batch *pebble.Batch, upto int64) error {
	from, to := dq.key(rowStagedExpiry, uint64(dq.swept)), dq.key(rowStagedExpiry, uint64(upto)+1)
	it, err := dq.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	defer func() { _ = it.Close() }()
	any := false
	for it.First(); it.Valid(); it.Next() {
		inc, _ := keyPart(it.Key(), 1)
		index, ok := keyPart(it.Key(), 2)
		if !ok {
			return fmt.Errorf("engine: expiry row %x: %w", it.Key(), proto.ErrMalformed)
		}
		any = true
		dq.removeStaged(batch, stagedEntry{inc, index}, true)
	}
	if err := it.Error(); err != nil {
		return fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	if any {
		_ = batch.DeleteRange(from, to, nil)
	}
	return nil
}

// stagedEntry identifies the delayed messages that one log entry published to one topic.
type stagedEntry struct{ topic, index uint64 }

func (dq *delayState) removeStaged(batch *pebble.Batch, x stagedEntry, matured bool) {
	dq.stagedDeleted++
	_ = batch.Delete(dq.key(rowStaged, x.topic, x.index), nil)
	_ = batch.Delete(dq.key(rowStagedIndex, x.topic, x.index), nil)
	if matured { // skipped if possible: many range deletions slow Pebble down
		_ = batch.DeleteRange(dq.key(rowPlace, x.topic, x.index), dq.key(rowPlace, x.topic, x.index+1), nil)
	}
}

// dropStaged deletes the delayed-message rows of log entries that have no message left as of checkpoint s.
func (dq *delayState) dropStaged(batch *pebble.Batch, gone *goneBlocks, s *state) error {
	if len(gone.staged) == 0 {
		return nil
	}
	staged, err := dq.rowIter(rowStagedIndex)
	if err != nil {
		return err
	}
	defer func() { _ = staged.Close() }()
	places, err := dq.rowIter(rowPlace)
	if err != nil {
		return err
	}
	defer func() { _ = places.Close() }()
	order := make([]stagedEntry, 0, len(gone.staged))
	for x := range gone.staged {
		order = append(order, x)
	}
	slices.SortFunc(order, func(a, b stagedEntry) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.index, b.index))
	})
	for _, x := range order {
		needed, err := dq.stagedWaits(staged, x, s)
		if err == nil && !needed {
			needed, err = dq.stagedReferenced(places, x, gone, s)
		}
		if err != nil {
			return err
		}
		if needed {
			delete(gone.staged, x)
		}
	}
	dq.mu.RLock()
	for _, k := range dq.removedChanges {
		delete(gone.staged, stagedEntry{k.topic, k.index}) // it may not have matured as of s; the next checkpoint checks again
	}
	dq.mu.RUnlock()
	for x, matured := range gone.staged {
		dq.removeStaged(batch, x, matured)
	}
	return nil
}

// stagedWaits reports whether any delayed message of x may still be waiting to mature.
func (dq *delayState) stagedWaits(staged *pebble.Iterator, x stagedEntry, s *state) (bool, error) {
	runs, err := runsAt(staged, rowStagedIndex, x.index, dq.key(rowStagedIndex, x.topic, x.index))
	if err != nil {
		return false, err
	}
	dq.mu.RLock()
	defer dq.mu.RUnlock()
	for _, r := range dq.leaving.without(x.topic, runs) {
		if s.matured.before(dueKey{r.due, x.topic, x.index}) {
			return true, nil
		}
		changes := dq.changes.of[x.topic]
		for pos := r.pos; len(changes) > 0 && pos < r.pos+r.count; pos++ {
			if changes[delayKey{x.topic, x.index, pos}] != nil {
				return true, nil
			}
		}
	}
	return false, nil
}

// stagedReferenced reports whether any delayed message of x is referenced by a block that this checkpoint keeps.
func (dq *delayState) stagedReferenced(places *pebble.Iterator, x stagedEntry, gone *goneBlocks, s *state) (bool, error) {
	of := dq.key(rowPlace, x.topic, x.index)
	if gone.staged[x] = places.SeekGE(of) && bytes.HasPrefix(places.Key(), of); !gone.staged[x] {
		return false, places.Error()
	}
	blocks, err := dq.db.NewIter(&pebble.IterOptions{LowerBound: dq.key(rowBlock, x.topic), UpperBound: dq.key(rowBlock, x.topic+1)})
	if err != nil {
		return false, fmt.Errorf("engine: reading block headers: %w", err)
	}
	defer func() { _ = blocks.Close() }()
	for ; places.Valid() && bytes.HasPrefix(places.Key(), of); places.Next() {
		v, err := places.ValueAndErr()
		if err != nil {
			return false, fmt.Errorf("engine: reading the offset of a delayed message: %w", err)
		}
		index, off, _, err := parsePlace(v)
		if err != nil {
			return false, err
		}
		if index > s.index {
			return true, nil
		}
		if !blocks.SeekLT(dq.key(rowBlock, x.topic, off+1)) {
			if err := blocks.Error(); err != nil { // check now: the next seek clears the error
				return false, fmt.Errorf("engine: reading block headers: %w", err)
			}
			continue
		}
		base, _ := keyPart(blocks.Key(), 1)
		if base < gone.floors[x.topic].offset || gone.dead[x.topic][base] {
			continue
		}
		if v, err = blocks.ValueAndErr(); err != nil {
			return false, fmt.Errorf("engine: reading a block header: %w", err)
		}
		b, err := parseBlock(x.topic, base, v)
		if err != nil {
			return false, fmt.Errorf("engine: block header at offset %d: %w", base, err)
		}
		if off < b.end() {
			return true, nil
		}
	}
	return false, errors.Join(places.Error(), blocks.Error())
}
