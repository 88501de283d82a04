package topic

import "maps"

// InitCopy prepares an empty set to hold a speculation's private copies of the topics in source.
func (ts *Set) InitCopy(source *Set) {
	ts.ByName, ts.ByInc, ts.Dropping, ts.Headers = map[string]*Topic{}, map[uint64]*Topic{}, map[uint64]bool{}, source.Headers
}

// Clone copies a topic without its groups. It shares the bitmaps of removed messages with the original, copy-on-write.
func (ts *Set) Clone(from *Set, source *Topic) (*Topic, error) {
	ts.Store.RowBuf = source.appendRow(ts.Store.RowBuf[:0])
	t, err := Parse(source.Inc, ts.Store.RowBuf)
	if err != nil {
		return nil, err
	}
	t.expireAt, t.front = 0, source.front // the private copy needs no ExpireAt: the key's header row in the keyspace has the expiry
	if source.marked > 0 {
		t.Marks, t.marked, t.borrowed.marks = source.Marks, source.marked, source.Marks
	}
	// Messages expire out of order, so counting is slow: do it in the original topic, whose cached counts outlive this copy.
	if source.expiresOutOfOrder {
		if _, err := from.Length(source, ts.Store.Stamp.Cluster); err != nil {
			return nil, err
		}
		from.countMu.Lock()
		t.counts = maps.Clone(source.counts)
		from.countMu.Unlock()
	}
	ts.ByName[t.Name], ts.ByInc[t.Inc] = t, t
	return t, nil
}

// borrowedMarks tracks the bitmaps of removed messages that a script's private copy of a topic shares with the original.
type borrowedMarks struct {
	marks map[uint64]*markChunk
	// cloned is set once the private topic has its own map of deletion bitmaps, instead of sharing the original's.
	cloned bool
}

// ShareBlocks points a private copy of topic source at the blocks that source has now, cached and stored.
func (t *Topic) ShareBlocks(source *Topic) {
	t.recent, t.head, t.floor, t.gone = source.recent, source.head, source.floor, max(t.gone, source.gone)
}

// ownMarks performs the copy-on-write of a shared bitmap of removed messages. Call it before modifying, adding or deleting the bitmap with
// that key.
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

// TrackChanges prepares a copy for a command: it clears the dirty mark and the version, which then
// show what the command has changed.
func (t *Topic) TrackChanges() { t.dirty, t.version = false, 0 }
