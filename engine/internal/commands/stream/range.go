package stream

import (
	"cmp"
	"math"

	"tercet.dev/tercet/engine/internal/messages/topic"
	"tercet.dev/tercet/engine/internal/storage/block"
	"tercet.dev/tercet/engine/proto"
)

// entryLists is the result of rangeRequest and readRequest: the entries found in each stream.
type entryLists []proto.StreamRead

func (l entryLists) put(out *proto.StreamAnswer) { out.Reads = l }

// rangeRequest is XRANGE or XREVRANGE. start and end are inclusive, and a count of 0 is no limit.
type rangeRequest struct {
	key        string
	start, end proto.StreamID
	count      uint64
	reverse    bool
}

func (q rangeRequest) run(r reader) (entryLists, error) {
	read := proto.StreamRead{Key: q.key}
	t, err := r.stream(q.key)
	switch {
	case t == nil || proto.Less(q.end, q.start):
	case q.reverse:
		err = r.backward(t, q.start, q.end, q.count, &read)
	default:
		err = r.forward(t, q.start, q.end, q.count, &read)
	}
	return entryLists{read}, err
}

// readRequest is XREAD. count limits the entries per stream, total those of all streams, and size the reply's bytes. 0 is no limit.
type readRequest struct {
	streams            []proto.StreamPosition
	count, total, size uint64
}

func (q readRequest) run(r reader) (reads entryLists, err error) {
	if q.size > 0 {
		r.room.Left = min(r.room.Left, int64(min(q.size, proto.AnswerBytes)))
	}
	left := cmp.Or(q.total, math.MaxUint64)
	for _, p := range q.streams {
		read := proto.StreamRead{Key: p.Key, From: p.ID}
		t, err := r.stream(p.Key) // check the key's type even if the limit on all entries is reached
		if err == nil && left > 0 {
			err = r.readAfter(t, p, min(left, cmp.Or(q.count, left)), &read)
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

// lengthRequest is XLEN.
type lengthRequest struct{ key string }

type lengthResult uint64

func (n lengthResult) put(out *proto.StreamAnswer) { out.Count = uint64(n) }

func (q lengthRequest) run(r reader) (lengthResult, error) {
	t, err := r.stream(q.key)
	if t == nil {
		return 0, err
	}
	n, err := r.Topics.Length(t, r.now)
	return lengthResult(n), err
}
