package engine

import (
	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/proto"
	"tercet.dev/tercet/engine/internal/topic"
)

// removeEntry deletes a live entry as XDEL does, updating maxDeleted.
func (gs *groupState) removeEntry(t *topic.Topic, b *block.Block, i uint32) error {
	id := b.StreamOf(i)
	if proto.Less(t.MaxDeleted, id) {
		t.MaxDeleted = id
	}
	gs.NoteKey(t.Name)
	return gs.remove(t, b, b.Base+uint64(i))
}

// remove marks an entry as removed. Whenever that adds a bitmap chunk, it also advances the start
// of the log past expired entries and frees their marks. Otherwise one expired entry that is never
// deleted would keep all later marks forever.
func (gs *groupState) remove(t *topic.Topic, b *block.Block, off uint64) error {
	chunks := len(t.Marks)
	t.Mark(off)
	t.NoteDead(b)
	t.Changed = gs.Index
	gs.DirtyBytes.Add(8)
	if len(t.Marks) <= chunks {
		return nil
	}
	b, i, err := gs.Topics.FirstLive(t, nil, 0, gs.Stamp.Cluster, true)
	if err != nil {
		return err
	}
	first := t.Next
	if b != nil {
		first = b.Base + uint64(i)
	}
	t.RemoveBelow(min(first, gs.firstKept(t)))
	return nil
}
