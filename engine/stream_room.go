package engine

import (
	"tercet.dev/tercet/engine/internal/block"
	"tercet.dev/tercet/engine/internal/proto"
)

func (ts *topicState) streamEntry(b *block.Block, i uint32) proto.StreamEntry {
	if ts.Fork != nil {
		ts.Fork.DependOn(b.Expiry(i))
	}
	s := proto.StreamEntry{ID: b.StreamOf(i)}
	proto.LocationOf(&s).Topic, proto.LocationOf(&s).Offset = b.Topic, b.Base+uint64(i)
	if b.Refs != nil {
		r := b.Ref(i)
		proto.LocationOf(&s).StagedIndex, proto.LocationOf(&s).StagedPos = r.Index, r.Pos+(i-r.From)
	}
	return s
}
