package engine

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/dedup"
	"tercet.dev/tercet/internal/codec"
)

// ErrClosed is returned by calls on an engine that was closed.
var ErrClosed = errors.New("engine: closed")

// Checkpoint writes all state that changed since the last one, what became dead, and the applied index in one
// atomic batch, and waits until it is on disk: then the durable point moves, and the log below it is needed
// no more. It may run beside Apply, which it holds up only while it encodes; rows of entries applied in the
// meantime may reach the disk with it, which replay allows for (rule 16(a)).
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
		// What is in memory is already replaced; only Reopen leads on from here.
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
	batch := e.db.NewBatch()
	defer func() { _ = batch.Close() }()
	rewritten, gone, err := e.rewritePacks(batch)
	if err != nil {
		e.fail(err)
		return Meta{}, err
	}
	nextKeys := dedup.NewTable(e.keysTaken) // the last checkpoint says how many to expect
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
	if err := e.writeCopies(&copies); err != nil {
		e.fail(err)
		return Meta{}, err
	}
	// Before the checkpoint itself: if that is on the disk, they are.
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
	return s.meta(), nil
}

// flush waits until everything committed so far is on disk, or the store says that it cannot be.
func (e *Engine) flush() error {
	done, err := e.db.AsyncFlush()
	if err != nil {
		return fmt.Errorf("engine: flushing: %w", err)
	}
	select {
	case <-done:
		// A flush that failed for good does not end, but one failure may have preceded success: it counts.
		return e.Err()
	case <-e.failure:
		return e.Err()
	}
}

// encodeDirty puts every changed row into the batch. The order within the batch is that of names and numbers,
// so that equal histories write equal batches. Apply waits meanwhile: of a million topics and strings only those that
// changed are sorted.
func (e *Engine) encodeDirty(batch *pebble.Batch) error {
	for _, inc := range e.removedStrings {
		_ = batch.Delete(e.keys.key(rowString, inc), nil) // a batch in memory takes everything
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
			continue // it went with its topic
		}
		_ = batch.Delete(e.keys.key(rowGroup, ids[0], ids[1]), nil)
		for _, kind := range []byte{rowChunk, rowConsumer} {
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
	}
	e.put(batch, e.state.appendRow(e.rowBuf[:0]), rowState)
	return nil
}

// removedRanges joins the numbers of the topics that were removed into ranges in which none exists: Pebble takes few long ranges far more
// easily than many short ones, which FLUSHALL would leave.
func (e *Engine) removedRanges() (ranges [][2]uint64) {
	if len(e.removedTopics) == 0 {
		return nil
	}
	slices.Sort(e.removedTopics)
	exist, last := sortedKeys(e.byInc), -1
	for _, inc := range e.removedTopics {
		next, _ := slices.BinarySearch(exist, inc)
		if next != last {
			ranges = append(ranges, [2]uint64{inc})
			last = next
		}
		ranges[len(ranges)-1][1] = inc + 1
	}
	return ranges
}

// removePurged removes what was delayed before a topic's last purge.
func (e *Engine) removePurged(batch *pebble.Batch, t *topic) {
	if t.firstIndex <= t.stagedFrom {
		return
	}
	t.stagedFrom, e.stagedPurged = t.firstIndex, true
	for _, kind := range []byte{rowStaged, rowStagedIndex, rowPlace} {
		_ = batch.DeleteRange(e.keys.key(kind, t.inc), e.keys.key(kind, t.inc, t.firstIndex), nil)
	}
}

// removeBelow removes the rows of all blocks of a topic below f, which something explicit has emptied.
func (e *Engine) removeBelow(batch *pebble.Batch, t *topic, f floor) error {
	old := t.floor
	if err := e.removeBlocks(batch, t.inc, old, f, t.rewound); err != nil {
		return err
	}
	t.floor = f
	e.put(batch, f.appendRow(nil), rowFloor, t.inc)
	return nil
}

// removeBlocks removes the rows of all blocks of a topic between two floors.
func (e *Engine) removeBlocks(batch *pebble.Batch, inc uint64, from, to floor, rewound bool) error {
	switch {
	case rewound:
		// IDs do not rise with the offsets: a range of them may hold those of others.
		if err := e.removeIDs(batch, inc, from.offset, to.offset); err != nil {
			return err
		}
	case from.stream.less(to.stream):
		_ = batch.DeleteRange(e.keys.key(rowByStream, inc, from.stream.Ms, from.stream.Seq), e.keys.key(rowByStream, inc, to.stream.Ms, to.stream.Seq), nil)
	}
	_ = batch.DeleteRange(e.keys.key(rowBlock, inc, from.offset), e.keys.key(rowBlock, inc, to.offset), nil)
	_ = batch.DeleteRange(e.keys.key(rowByIndex, inc, from.index), e.keys.key(rowByIndex, inc, to.index), nil)
	return nil
}

// sweep adds to the checkpoint of s the removal of all blocks whose last message had expired or was removed by
// then. Dead blocks at the head of a topic go with one range deletion per kind, from where the last one ended;
// others one by one. What was staged goes with the last block that refers to it, or when the last of its changes is settled. It returns the
// floors that move with the checkpoint.
func (e *Engine) sweep(batch *pebble.Batch, s *state, removed map[uint64]removedBlocks, settled []delayKey) (floors map[uint64]floor, swept int64, err error) {
	defer e.damaged(&err)
	now := s.stamp.Cluster
	upto := max(now/expiryUnit, e.swept)
	if upto == e.swept && len(removed) == 0 && len(settled) == 0 && len(e.leaving) == 0 {
		return nil, e.swept, nil
	}
	// The base offsets of dead blocks.
	byTopic := make(map[uint64][]uint64)
	for inc, r := range removed {
		byTopic[inc] = r.dead
	}
	it, err := e.db.NewIter(&pebble.IterOptions{
		LowerBound: e.keys.key(rowExpiry, uint64(e.swept)), UpperBound: e.keys.key(rowExpiry, uint64(upto)+1)})
	if err != nil {
		return nil, 0, fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	defer func() { _ = it.Close() }()
	for it.First(); it.Valid(); it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return nil, 0, fmt.Errorf("engine: reading the expiry index: %w", err)
		}
		blocks, err := parseExpiry(v)
		if err != nil {
			return nil, 0, fmt.Errorf("engine: expiry row %x: %w", it.Key(), err)
		}
		for _, x := range blocks {
			byTopic[x.topic] = append(byTopic[x.topic], x.base)
			for _, d := range x.deps {
				_ = batch.Delete(e.keys.key(rowPosting, x.topic, d, x.base), nil)
			}
		}
	}
	if err := it.Error(); err != nil {
		return nil, 0, fmt.Errorf("engine: reading the expiry index: %w", err)
	}
	floors = make(map[uint64]floor)
	gone := goneBlocks{floors: floors, dead: make(map[uint64]map[uint64]bool), staged: make(map[stagedEntry]bool), packs: make(map[uint64]bool)}
	for _, k := range settled {
		gone.staged[stagedEntry{k.topic, k.index}] = true
	}
	for _, of := range e.leaving {
		for k := range of {
			gone.staged[stagedEntry{k.topic, k.index}] = true
		}
	}
	for _, inc := range sortedKeys(byTopic) {
		set := make(map[uint64]bool, len(byTopic[inc]))
		gone.dead[inc] = set
		for _, base := range byTopic[inc] {
			set[base] = true
		}
		e.mu.RLock()
		t := e.byInc[inc]
		var old floor
		if t != nil {
			old = t.floor
		}
		deleted := slices.Contains(e.removedTopics, inc) // after s, for which its blocks have to agree with the packs
		e.mu.RUnlock()
		if t == nil && !deleted {
			continue
		}
		f, err := e.raiseFloor(inc, old, &gone, removed[inc].first, s)
		if err != nil {
			return nil, 0, err
		}
		if f != old {
			floors[inc] = f
			if err := e.removeBlocks(batch, inc, old, f, removed[inc].rewound); err != nil {
				return nil, 0, err
			}
			e.put(batch, f.appendRow(nil), rowFloor, inc)
		}
		for _, base := range byTopic[inc] {
			if base < f.offset {
				continue
			}
			if err := e.removeBlock(batch, inc, base, &gone); err != nil {
				return nil, 0, err
			}
		}
	}
	e.mu.Lock()
	e.packs.LoosenIn(gone.packs)
	e.mu.Unlock()
	if err := e.dropStaged(batch, &gone, s); err != nil {
		return nil, 0, err
	}
	if err := e.sweepStaged(batch, upto); err != nil {
		return nil, 0, err
	}
	if err := e.sweepLarge(batch, upto); err != nil {
		return nil, 0, err
	}
	if upto > e.swept {
		_ = batch.DeleteRange(e.keys.key(rowExpiry, uint64(e.swept)), e.keys.key(rowExpiry, uint64(upto)+1), nil)
	}
	e.put(batch, floor{offset: uint64(upto)}.appendRow(nil), rowFloor, 0)
	return floors, upto, nil
}

// takeOut writes the rows of what is staged without the delayed messages that were settled as of the checkpoint of s: nothing else will
// remember them. The row of a due time stays though nothing may be left in it, since the cursor passes it on every node.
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
		if err == nil && len(runs) > 0 { // else all of it has expired
			_ = batch.Set(key, appendRuns(nil, runs[0].cluster, runs[0].wall, e.leaving.without(topic, runs)), nil) // a batch in memory takes everything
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

// inOrder returns an iterator over all rows of a kind, for who looks for many of them one after the other.
func (e *Engine) inOrder(kind byte) (*pebble.Iterator, error) {
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: e.keys.key(kind), UpperBound: keyspaceEnd(e.keys, kind)})
	if err != nil {
		return nil, fmt.Errorf("engine: reading rows %c: %w", kind, err)
	}
	return it, nil
}

// runsAt returns the delayed messages that the row of a key lists, nil if there is none.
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

// sweepStaged removes delayed messages that have expired, with the rows that lead to them.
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

// stagedEntry names what an entry of the log staged for a topic.
type stagedEntry struct{ topic, index uint64 }

// goneBlocks are the blocks that go with a checkpoint: those below the floors that move, and the dead ones by topic and base offset.
type goneBlocks struct {
	floors map[uint64]floor
	dead   map[uint64]map[uint64]bool
	// staged is what they refer to, and what else may be needed no more; true if messages of it may have matured.
	staged map[stagedEntry]bool
	// packs are those that had their payloads.
	packs map[uint64]bool
}

func (g *goneBlocks) note(b *block) {
	g.packs[b.at.Pack] = true
	for i := range b.refs {
		g.staged[stagedEntry{b.topic, b.refs[i].index}] = true
	}
}

func (e *Engine) removeStaged(batch *pebble.Batch, x stagedEntry, matured bool) {
	e.stagedDeleted++
	_ = batch.Delete(e.keys.key(rowStaged, x.topic, x.index), nil)
	_ = batch.Delete(e.keys.key(rowStagedIndex, x.topic, x.index), nil)
	if matured { // many ranges are hard on Pebble
		_ = batch.DeleteRange(e.keys.key(rowPlace, x.topic, x.index), e.keys.key(rowPlace, x.topic, x.index+1), nil)
	}
}

// dropStaged removes what was staged by entries of which no message is left as of the checkpoint of s.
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
		delete(gone.staged, stagedEntry{k.topic, k.index}) // it waited as of s: the next checkpoint looks again
	}
	e.mu.RUnlock()
	for x, matured := range gone.staged {
		e.removeStaged(batch, x, matured)
	}
	return nil
}

// stagedWaits reports whether a message of a staged entry has not matured, or may not have.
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

// stagedStands reports whether a message of a staged entry is in a block that stays.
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
			return false, fmt.Errorf("engine: reading the place of a message: %w", err)
		}
		index, off, _, err := parsePlace(v)
		if err != nil {
			return false, err
		}
		if index > s.index {
			return true, nil
		}
		if !blocks.SeekLT(e.keys.key(rowBlock, x.topic, off+1)) {
			if err := blocks.Error(); err != nil { // the next seek forgets it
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

// raiseFloor walks the stored headers of a topic from its floor over dead ones, and those that end at first or
// below, and returns where the first other block begins.
func (e *Engine) raiseFloor(inc uint64, old floor, gone *goneBlocks, first uint64, s *state) (floor, error) {
	it, err := e.db.NewIter(&pebble.IterOptions{LowerBound: e.keys.key(rowBlock, inc, old.offset), UpperBound: e.keys.key(rowBlock, inc+1)})
	if err != nil {
		return old, fmt.Errorf("engine: reading block headers: %w", err)
	}
	defer func() { _ = it.Close() }()
	f := old
	for it.First(); it.Valid(); it.Next() {
		base, _ := keyPart(it.Key(), 1)
		v, err := it.ValueAndErr()
		if err != nil {
			return old, fmt.Errorf("engine: reading a block header: %w", err)
		}
		b, err := parseBlock(inc, base, v)
		if err != nil {
			return old, fmt.Errorf("engine: block header at offset %d: %w", base, err)
		}
		if !gone.dead[inc][base] && b.end() > first || b.index > s.index {
			if f == old {
				return old, nil
			}
			return floor{offset: base, index: b.index, stream: b.stream}, nil
		}
		gone.note(b)
		f = floor{offset: b.end(), index: b.index + 1, stream: b.streamOf(b.count - 1).next()}
	}
	return f, it.Error()
}

// removeBlock removes the rows of one block.
func (e *Engine) removeBlock(batch *pebble.Batch, inc, base uint64, gone *goneBlocks) error {
	key := e.keys.key(rowBlock, inc, base)
	v, closer, err := e.db.Get(key)
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("engine: reading a block header: %w", err)
	}
	b, err := parseBlock(inc, base, v)
	_ = closer.Close()
	if err != nil {
		return fmt.Errorf("engine: block header at offset %d: %w", base, err)
	}
	gone.note(b)
	_ = batch.Delete(key, nil)
	if b.refs == nil {
		_ = batch.Delete(e.keys.key(rowByIndex, inc, b.index), nil)
	}
	_ = batch.Delete(e.keys.key(rowByStream, inc, b.stream.Ms, b.stream.Seq, base), nil)
	return nil
}

// appendCanonical appends the replicated state in memory in its one form: what has expired is left out.
func (e *Engine) appendCanonical(b []byte) []byte {
	now := e.stamp.Cluster
	b = e.state.appendRest(b)
	for _, p := range e.parts() {
		b = p.appendHash(b)
	}
	b = e.appendStrings(b)
	var row []byte
	b = binary.AppendUvarint(b, uint64(len(e.byInc)))
	for _, inc := range sortedKeys(e.byInc) {
		t := e.byInc[inc]
		b = binary.AppendUvarint(b, inc)
		row = t.appendRow(row[:0])
		b = codec.AppendBytes(b, row)
		for _, key := range sortedKeys(t.marks) {
			b = binary.AppendUvarint(b, key+1)
			b = t.marks[key].appendRow(b)
		}
		b = append(b, 0)
		b = binary.AppendUvarint(b, uint64(len(t.byInc)))
		for _, ginc := range sortedKeys(t.byInc) {
			g := t.byInc[ginc]
			b = binary.AppendUvarint(b, ginc)
			row = g.appendRow(row[:0])
			b = codec.AppendBytes(b, row)
			b = g.appendConsumers(b)
			b = g.appendChunks(b, now)
			b = append(b, 0)
		}
	}
	return b
}
