package engine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
)

// takeOut rewrites the rows of delayed messages without those in e.leaving, which is forgotten after this checkpoint. A D row is kept
// even if it becomes empty, because the cursor must pass the same rows on every node.
func (e *Engine) takeOut(batch *pebble.Batch, s *state) (err error) {
	defer e.damaged(&err)
	if len(e.leaving) == 0 {
		return nil
	}
	staged, err := e.inOrder(rowStagedIndex)
	if err != nil {
		return err
	}
	defer func() { _ = staged.Close() }()
	due, err := e.inOrder(rowDue)
	if err != nil {
		return err
	}
	defer func() { _ = due.Close() }()
	rewrite := func(it *pebble.Iterator, kind byte, topic, index uint64, key []byte) error {
		runs, err := runsAt(it, kind, index, key)
		if err == nil && len(runs) > 0 { // no runs means that the row has expired
			_ = batch.Set(key, appendRuns(nil, runs[0].cluster, runs[0].wall, e.leaving.without(topic, runs)), nil) // a write to an in-memory batch cannot fail
		}
		return err
	}
	for _, topic := range sortedKeys(e.leaving) {
		places := make([]dueKey, 0, len(e.leaving[topic]))
		for k, due := range e.leaving[topic] {
			places = append(places, dueKey{due, topic, k.index})
		}
		slices.SortFunc(places, func(a, b dueKey) int { return cmp.Or(cmp.Compare(a.index, b.index), cmp.Compare(a.due, b.due)) })
		for i, at := range slices.Compact(places) {
			if i == 0 || places[i-1].index != at.index {
				if err := rewrite(staged, rowStagedIndex, topic, at.index, e.keys.key(rowStagedIndex, topic, at.index)); err != nil {
					return err
				}
			}
			if s.matured.before(at) {
				if err := rewrite(due, rowDue, topic, at.index, e.keys.key(rowDue, uint64(at.due), topic, at.index)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// inOrder returns an iterator over all rows of a kind, for callers that look up many rows in sequence.
func (e *Engine) inOrder(kind byte) (*pebble.Iterator, error) {
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: e.keys.key(kind), UpperBound: keyspaceEnd(e.keys, kind)})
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
func (e *Engine) sweepStaged(batch *pebble.Batch, upto int64) error {
	from, to := e.keys.key(rowStagedExpiry, uint64(e.swept)), e.keys.key(rowStagedExpiry, uint64(upto)+1)
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: from, UpperBound: to})
	if err != nil {
		return fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	defer func() { _ = it.Close() }()
	any := false
	for it.First(); it.Valid(); it.Next() {
		inc, _ := keyPart(it.Key(), 1)
		index, ok := keyPart(it.Key(), 2)
		if !ok {
			return fmt.Errorf("engine: expiry row %x: %w", it.Key(), errMalformed)
		}
		any = true
		e.removeStaged(batch, stagedEntry{inc, index}, true)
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

func (e *Engine) removeStaged(batch *pebble.Batch, x stagedEntry, matured bool) {
	e.stagedDeleted++
	_ = batch.Delete(e.keys.key(rowStaged, x.topic, x.index), nil)
	_ = batch.Delete(e.keys.key(rowStagedIndex, x.topic, x.index), nil)
	if matured { // skipped if possible: many range deletions slow Pebble down
		_ = batch.DeleteRange(e.keys.key(rowPlace, x.topic, x.index), e.keys.key(rowPlace, x.topic, x.index+1), nil)
	}
}

// dropStaged deletes the delayed-message rows of log entries that have no message left as of checkpoint s.
func (e *Engine) dropStaged(batch *pebble.Batch, gone *goneBlocks, s *state) error {
	if len(gone.staged) == 0 {
		return nil
	}
	staged, err := e.inOrder(rowStagedIndex)
	if err != nil {
		return err
	}
	defer func() { _ = staged.Close() }()
	places, err := e.inOrder(rowPlace)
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
		needed, err := e.stagedWaits(staged, x, s)
		if err == nil && !needed {
			needed, err = e.stagedStands(places, x, gone, s)
		}
		if err != nil {
			return err
		}
		if needed {
			delete(gone.staged, x)
		}
	}
	e.mu.RLock()
	for _, k := range e.removedChanges {
		delete(gone.staged, stagedEntry{k.topic, k.index}) // it may not have matured as of s; the next checkpoint checks again
	}
	e.mu.RUnlock()
	for x, matured := range gone.staged {
		e.removeStaged(batch, x, matured)
	}
	return nil
}

// stagedWaits reports whether any delayed message of x may still be waiting to mature.
func (e *Engine) stagedWaits(staged *pebble.Iterator, x stagedEntry, s *state) (bool, error) {
	runs, err := runsAt(staged, rowStagedIndex, x.index, e.keys.key(rowStagedIndex, x.topic, x.index))
	if err != nil {
		return false, err
	}
	e.mu.RLock()
	defer e.mu.RUnlock()
	for _, r := range e.leaving.without(x.topic, runs) {
		if s.matured.before(dueKey{r.due, x.topic, x.index}) {
			return true, nil
		}
		changes := e.changes.of[x.topic]
		for pos := r.pos; len(changes) > 0 && pos < r.pos+r.count; pos++ {
			if changes[delayKey{x.topic, x.index, pos}] != nil {
				return true, nil
			}
		}
	}
	return false, nil
}

// stagedStands reports whether any delayed message of x is referenced by a block that this checkpoint keeps.
func (e *Engine) stagedStands(places *pebble.Iterator, x stagedEntry, gone *goneBlocks, s *state) (bool, error) {
	of := e.keys.key(rowPlace, x.topic, x.index)
	if gone.staged[x] = places.SeekGE(of) && bytes.HasPrefix(places.Key(), of); !gone.staged[x] {
		return false, places.Error()
	}
	blocks, err := e.db.NewIter(&pebble.IterOptions{LowerBound: e.keys.key(rowBlock, x.topic), UpperBound: e.keys.key(rowBlock, x.topic+1)})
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
		if !blocks.SeekLT(e.keys.key(rowBlock, x.topic, off+1)) {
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
