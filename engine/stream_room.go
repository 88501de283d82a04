package engine

import "tercet.dev/tercet/engine/internal/proto"

// replyBudget returns the current command's reply budget. usedUp is set if earlier commands in its
// transaction have spent all of it.
func (st *storeState) replyBudget() (room *proto.ReplyBudget, usedUp bool) {
	if st.giving == nil {
		return &proto.ReplyBudget{Left: proto.AnswerBytes}, false
	}
	return st.giving, st.giving.NonEmpty && st.giving.Left <= 0
}

func (ts *topicState) streamEntry(b *block, i uint32) proto.StreamEntry {
	if ts.fork != nil {
		ts.fork.dependOn(b.expiry(i))
	}
	s := proto.StreamEntry{ID: b.streamOf(i)}
	proto.LocationOf(&s).Topic, proto.LocationOf(&s).Offset = b.topic, b.base+uint64(i)
	if b.refs != nil {
		r := b.ref(i)
		proto.LocationOf(&s).StagedIndex, proto.LocationOf(&s).StagedPos = r.index, r.pos+(i-r.from)
	}
	return s
}
