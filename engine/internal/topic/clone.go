package topic

import "maps"

// InitCopy prepares an empty set for copies of the topics in source.
func (ts *Set) InitCopy(source *Set) {
	ts.ByName, ts.ByInc, ts.Dropping, ts.Headers = map[string]*Topic{}, map[uint64]*Topic{}, map[uint64]bool{}, source.Headers
}

// Clone copies a topic without its groups. It shares the removal marks until it changes them.
func (ts *Set) Clone(from *Set, source *Topic) (*Topic, error) {
	ts.RowBuf = source.appendRow(ts.RowBuf[:0])
	t, err := Parse(source.Inc, ts.RowBuf)
	if err != nil {
		return nil, err
	}
	t.ExpireAt, t.front = 0, source.front // expiry is tracked by the key's header instead
	if source.Marked > 0 {
		t.Marks, t.Marked, t.borrowed.marks = source.Marks, source.Marked, source.Marks
	}
	if source.Mixed { // count in the source, where the cache outlives the fork
		if _, err := from.Length(source, ts.Stamp.Cluster); err != nil {
			return nil, err
		}
		from.countMu.Lock()
		t.counts = maps.Clone(source.counts)
		from.countMu.Unlock()
	}
	ts.ByName[t.Name], ts.ByInc[t.Inc] = t, t
	return t, nil
}

// borrowedMarks are the removal marks that a topic of a fork shares with its source.
type borrowedMarks struct {
	marks map[uint64]*markChunk
	// cloned is set once the topic has a map of its own.
	cloned bool
}

// ShareBlocks points a copy of source at the blocks that source has now, cached and stored.
func (t *Topic) ShareBlocks(source *Topic) {
	t.Recent, t.head, t.Floor, t.Gone = source.Recent, source.head, source.Floor, max(t.Gone, source.Gone)
}

// ownMarks copies shared removal marks on write. Call it before modifying, adding or deleting the chunk of marks at key.
func (t *Topic) ownMarks(key uint64) {
	b := &t.borrowed
	if b.marks == nil {
		return
	}
	if !b.cloned {
		t.Marks, b.cloned = maps.Clone(t.Marks), true
	}
	if c := t.Marks[key]; c != nil && c == b.marks[key] {
		own := *c
		t.Marks[key] = &own
	}
}
