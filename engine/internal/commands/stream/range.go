package stream

import (
	"cmp"
	"math"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/engine/proto/query"
)

func xrange(r reader, q query.StreamRange) (proto.StreamRead, error) {
	read := proto.StreamRead{Key: q.Key}
	t, err := r.stream(q.Key)
	switch {
	case t == nil || proto.Less(q.End, q.Start):
	case q.Reverse:
		err = r.backward(t, q.Start, q.End, q.Count, &read)
	default:
		err = r.forward(t, q.Start, q.End, q.Count, &read)
	}
	return read, err
}

func xread(r reader, q query.StreamRead) (reads []proto.StreamRead, err error) {
	if q.Size > 0 {
		r.room.Left = min(r.room.Left, int64(min(q.Size, proto.AnswerBytes)))
	}
	left := cmp.Or(q.Total, math.MaxUint64)
	for _, p := range q.Streams {
		read := proto.StreamRead{Key: p.Key, From: p.ID}
		t, err := r.stream(p.Key) // check the key's type even if the limit on all entries is reached
		if err == nil && left > 0 {
			err = r.readAfter(t, p, min(left, cmp.Or(q.Count, left)), &read)
		}
		if err != nil {
			return nil, err
		}
		left -= uint64(len(read.Entries))
		reads = append(reads, read)
	}
	return reads, nil
}

// readAfter is XREAD of one stream. t is nil if the key does not exist.
func (r reader) readAfter(t *topic.Topic, p proto.StreamPosition, count uint64, read *proto.StreamRead) error {
	switch {
	case t == nil && (p.New || p.Tail):
		read.From = proto.StreamID{}
	case t == nil:
	case p.New:
		read.From = t.LastID()
	case p.Tail:
		read.From = t.LastID()
		b, i, err := r.Topics.LastLive(t, nil, t.Next(), r.now)
		if err != nil || b == nil {
			return err
		}
		read.Entries = []proto.StreamEntry{r.Topics.StreamEntry(b, i)}
		r.room.ChargeEntry(b.SizeOf(i), true)
	case proto.Less(p.ID, t.LastID()):
		return r.forward(t, proto.NextID(p.ID), proto.StreamIDMax, count, read)
	}
	return nil
}

// forward adds the stream entries of an ID range to a reply in ascending order, at most count (0: all).
func (r reader) forward(t *topic.Topic, start, end proto.StreamID, count uint64, read *proto.StreamRead) error {
	b, i, err := r.Topics.FirstFromID(t, start, r.now)
	for b != nil && !proto.Less(end, b.StreamOf(i)) && r.add(read, b, i, count) {
		b, i, err = r.Topics.FirstLive(t, b, b.Base+uint64(i)+1, r.now, false)
	}
	return err
}

// backward adds the stream entries of an ID range to a reply in descending order, at most count (0: all).
func (r reader) backward(t *topic.Topic, start, end proto.StreamID, count uint64, read *proto.StreamRead) error {
	off := t.Next()
	if proto.Less(end, t.LastID()) {
		b, i, err := r.Topics.FirstFromID(t, proto.NextID(end), r.now)
		if err != nil {
			return err
		}
		if b != nil {
			off = b.Base + uint64(i)
		}
	}
	b, i, err := r.Topics.LastLive(t, nil, off, r.now)
	for b != nil && !proto.Less(b.StreamOf(i), start) && r.add(read, b, i, count) {
		b, i, err = r.Topics.LastLive(t, b, b.Base+uint64(i), r.now)
	}
	return err
}

// add appends the i-th message of b to a reply. It returns false instead if the reply has count entries or the budget is used up.
func (r reader) add(read *proto.StreamRead, b *block.Block, i uint32, count uint64) bool {
	if count > 0 && uint64(len(read.Entries)) == count {
		return false
	}
	read.Cut = !r.room.ChargeEntry(b.SizeOf(i), !r.room.NonEmpty)
	if !read.Cut {
		read.Entries = append(read.Entries, r.Topics.StreamEntry(b, i))
	}
	return !read.Cut
}

func xlen(r reader, q query.StreamLen) (uint64, error) {
	t, err := r.stream(q.Key)
	if t == nil {
		return 0, err
	}
	return r.Topics.Length(t, r.now)
}
