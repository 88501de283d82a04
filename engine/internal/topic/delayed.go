package topic

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/store"
)

// AddDelayed publishes a delayed message. It gets no offset until it is due.
func (ts *Set) AddDelayed(t *Topic, m *Message) {
	if len(t.Staged) == 0 {
		ts.Delaying = append(ts.Delaying, t)
	}
	t.Staged = append(t.Staged, *m)
	t.Delayed++
	ts.countPublished(t, m)
}

// DrainDelayed calls write for each topic to which the current log entry has added delayed
// messages, and then drops those messages from memory.
func (ts *Set) DrainDelayed(write func(*Topic)) {
	for _, t := range ts.Delaying {
		write(t)
		t.Staged = t.Staged[:0]
	}
	ts.Delaying = ts.Delaying[:0]
}

// discardDelayed drops the delayed messages that the current log entry has added to the topic.
func (ts *Set) discardDelayed(t *Topic) {
	if len(t.Staged) > 0 {
		ts.Delaying = slices.DeleteFunc(ts.Delaying, func(o *Topic) bool { return o == t })
		t.Staged = nil
	}
}

// EndDelay records that n delayed messages are cancelled, have expired or are due.
func (t *Topic) EndDelay(n uint32) {
	t.Delayed -= min(t.Delayed, uint64(n))
	t.Dirty = true
}

// AddDue adds a run of delayed messages to the block that AppendDue appends to the topic.
func (ts *Set) AddDue(t *Topic, run block.RefRun) {
	t.EndDelay(run.Count)
	if t.Maturing == nil {
		now := ts.Stamp
		t.Maturing = &block.Block{Topic: t.Inc, Index: ts.Index, Cluster: now.Cluster, Wall: now.Wall}
		ts.due = append(ts.due, t)
	}
	t.Maturing.AddRefs(run)
}

// AppendDue gives the messages of AddDue their offsets and stream IDs, and writes their rows. It
// calls appended for each topic that has grown.
func (ts *Set) AppendDue(appended func(*Topic)) error {
	topics := ts.due
	ts.due = nil
	if len(topics) == 0 {
		return nil
	}
	batch := ts.DB.NewBatch()
	defer func() { _ = batch.Close() }()
	kept := RecentEntry{}
	for _, t := range topics {
		b := t.Maturing
		t.Maturing = nil
		id, ok := t.NextStreamID(uint64(ts.Stamp.Wall), uint64(b.Count))
		if !ok {
			continue // the stream has run out of IDs
		}
		b.Base, b.Stream = t.Next, id
		ts.PutHeader(batch, b)
		for i := range b.Refs {
			r := &b.Refs[i]
			row := append(ts.RowBuf[:0], store.RowVersion)
			row = binary.AppendUvarint(row, ts.Index)
			row = binary.AppendUvarint(row, b.Base+uint64(r.From))
			row = binary.AppendUvarint(row, uint64(r.Count))
			ts.Put(batch, row, store.RowPlace, t.Inc, r.Index, uint64(r.Pos))
		}
		t.Next += uint64(b.Count)
		t.Last = b.StreamOf(b.Count - 1)
		t.Changed, t.Dirty = ts.Index, true
		for i := range b.Refs {
			for range b.Refs[i].Count {
				t.CountAdded(b.Refs[i].Expiry())
			}
		}
		t.Recent = append(t.Recent, b)
		kept.Blocks = append(kept.Blocks, b)
		kept.Bytes += block.HeaderBytes(b)
		appended(t)
		if ts.Effects != nil {
			ts.Effects.Appended = append(ts.Effects.Appended, t.Name)
		}
	}
	ts.PutExpiries(batch, kept.Blocks, true)
	if err := batch.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("writing matured messages: %w", err)
	}
	ts.Recent = append(ts.Recent, kept)
	ts.RecentBytes += kept.Bytes
	ts.TrimRecent()
	return nil
}
