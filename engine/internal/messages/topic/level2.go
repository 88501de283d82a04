package topic

import (
	"tercet.dev/tercet/engine/internal/order"
	"tercet.dev/tercet/engine/internal/storage/lsm"
	"tercet.dev/tercet/engine/kv"
	"tercet.dev/tercet/engine/proto"
)

// Below feature level 3, dead-letter copies have no row by message ID, and topic names have no
// database. This file has the index in memory and the migration of both.

// NoteUnindexed remembers the offset of a dead letter's copy that has no row by message ID.
func (t *Topic) NoteUnindexed(id proto.MessageID, off uint64) {
	if t.Unindexed == nil {
		t.Unindexed = make(map[proto.MessageID]uint64)
	}
	t.Unindexed[id] = off
}

// DropUnindexed forgets such copies after a checkpoint has deleted them.
func (t *Topic) DropUnindexed(ids []proto.MessageID) {
	for _, id := range ids {
		delete(t.Unindexed, id)
	}
}

// IndexCopies adds the missing rows by message ID to a checkpoint, and returns their topics.
func (ts *Set) IndexCopies(batch lsm.Batch) (topics []*Topic) {
	for _, inc := range order.SortedWhere(ts.ByInc, func(t *Topic) bool { return len(t.Unindexed) > 0 }) {
		t := ts.ByInc[inc]
		topics = append(topics, t)
		for id, off := range t.Unindexed {
			row := AppendCopyID(nil, off, t.copyUploads[off])
			_ = batch.Set(ts.Store.Layout.KeptIDKey(inc, id), row, nil) // a write to an in-memory batch cannot fail
		}
	}
	return topics
}

// CopiesIndexed frees the index in memory once the rows of IndexCopies are committed.
func (t *Topic) CopiesIndexed() { t.Unindexed = nil }

// QualifyNames renames the topics that would be mistaken for keys of a database other than 0. They
// keep their versions.
func (ts *Set) QualifyNames() {
	ts.ByName = make(map[string]*Topic, len(ts.ByInc))
	for _, t := range ts.ByInc {
		if kv.Qualified(t.Name) {
			t.Name, t.dirty = kv.Qualify(0, t.Name), true
		}
		ts.ByName[t.Name] = t
	}
}
