package topic

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/internal/storage/store"
	"tercet.dev/tercet/engine/proto/origin"
)

// AddDelayed publishes a delayed message. It gets no offset until it is due.
func (ts *Set) AddDelayed(t *Topic, m *Message) {
	if len(t.newDelayed) == 0 {
		ts.Delaying = append(ts.Delaying, t)
	}
	t.newDelayed = append(t.newDelayed, *m)
	t.delayed++
	ts.countPublished(t, m)
}

// DrainDelayed calls write for each topic to which the current log entry has added delayed
// messages, and then drops those messages from memory.
func (ts *Set) DrainDelayed(write func(*Topic)) {
	for _, t := range ts.Delaying {
		write(t)
		t.newDelayed = t.newDelayed[:0]
	}
	ts.Delaying = ts.Delaying[:0]
}

// discardDelayed drops the delayed messages that the current log entry has added to the topic.
func (ts *Set) discardDelayed(t *Topic) {
	if len(t.newDelayed) > 0 {
		ts.Delaying = slices.DeleteFunc(ts.Delaying, func(o *Topic) bool { return o == t })
		t.newDelayed = nil
	}
}

// EndDelay records that n delayed messages are cancelled, have expired or are due.
func (t *Topic) EndDelay(n uint32) {
	t.delayed -= min(t.delayed, uint64(n))
	t.dirty = true
}

// AddDue adds a run of delayed messages to the block that AppendDue appends to the topic.
func (ts *Set) AddDue(t *Topic, run block.RefRun) {
	t.EndDelay(run.Count)
	if t.dueBlock == nil {
		now := ts.Store.Stamp
		t.dueBlock = &block.Block{Topic: t.Inc, Index: ts.Store.Index, Cluster: now.Cluster, Wall: now.Wall}
		ts.due = append(ts.due, t)
	}
	t.dueBlock.AddRefs(run)
}

// AppendDue gives the messages of AddDue their offsets and stream IDs, and writes their rows. It
// calls appended for each topic that has grown.
func (ts *Set) AppendDue(appended func(*Topic, *block.Block)) error {
	topics := ts.due
	ts.due = nil
	if len(topics) == 0 {
		return nil
	}
	batch := ts.Store.DB.NewBatch()
	defer func() { _ = batch.Close() }()
	kept := recentEntry{}
	for _, t := range topics {
		b := t.dueBlock
		t.dueBlock = nil
		id, ok := t.NextStreamID(uint64(ts.Store.Stamp.Wall), uint64(b.Count))
		if !ok {
			continue // the stream has run out of IDs
		}
		b.Base, b.Stream = t.next, id
		ts.putHeader(batch, b)
		for i := range b.Refs {
			r := &b.Refs[i]
			row := append(ts.Store.RowBuf[:0], store.RowVersion)
			row = binary.AppendUvarint(row, ts.Store.Index)
			row = binary.AppendUvarint(row, b.Base+uint64(r.From))
			row = binary.AppendUvarint(row, uint64(r.Count))
			ts.Store.Put(batch, row, store.RowDelayedOffsets, t.Inc, r.Index, uint64(r.Pos))
		}
		t.next += uint64(b.Count)
		t.lastID = b.StreamOf(b.Count - 1)
		t.version, t.watched, t.dirty = ts.Store.Index, 0, true
		for i := range b.Refs {
			for range b.Refs[i].Count {
				t.countAdded(b.Refs[i].Expiry())
			}
		}
		t.recent = append(t.recent, b)
		kept.blocks = append(kept.blocks, b)
		kept.bytes += block.HeaderBytes(b)
		appended(t, b)
		ts.Store.NoteAppended(t.Name, origin.Command{})
	}
	ts.putExpiries(batch, kept.blocks, true)
	if err := batch.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("writing matured messages: %w", err)
	}
	ts.recent = append(ts.recent, kept)
	ts.RecentBytes += kept.bytes
	ts.trimRecent(ts.Store.Config.RecentBytes)
	return nil
}
