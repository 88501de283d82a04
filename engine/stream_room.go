package engine

import "tercet.dev/tercet/engine/internal/proto"

func (ts *topicState) streamEntry(b *block, i uint32) proto.StreamEntry {
	if ts.Fork != nil {
		ts.Fork.DependOn(b.expiry(i))
	}
	s := proto.StreamEntry{ID: b.streamOf(i)}
	proto.LocationOf(&s).Topic, proto.LocationOf(&s).Offset = b.topic, b.base+uint64(i)
	if b.refs != nil {
		r := b.ref(i)
		proto.LocationOf(&s).StagedIndex, proto.LocationOf(&s).StagedPos = r.index, r.pos+(i-r.from)
	}
	return s
}
