package query

import (
	"cmp"

	"tercet.dev/tercet/engine/proto"
)

// The errors of stream queries have the codes that are listed at proto.CmdStreamAdd.

// StreamRange is XRANGE or XREVRANGE. A missing key has no entries.
type StreamRange struct {
	Key string
	// Start and End are inclusive.
	Start, End proto.StreamID
	// Count is 0 for no limit.
	Count   uint64
	Reverse bool
}

func (r StreamRange) Pack() proto.Query {
	s := &proto.StreamQuery{Start: r.Start, End: r.End, Count: r.Count, Reverse: r.Reverse}
	return proto.Query{Kind: proto.QueryStreamRange, Topic: r.Key, Stream: s}
}

func (StreamRange) Unpack(q proto.Query) (StreamRange, error) {
	s := arguments(&q)
	return StreamRange{Key: q.Topic, Start: s.Start, End: s.End, Count: s.Count, Reverse: s.Reverse}, nil
}

func (StreamRange) PackAnswer(read proto.StreamRead) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Reads: []proto.StreamRead{read}}}
}

func (StreamRange) UnpackAnswer(a proto.Answer) (proto.StreamRead, error) {
	return orZero(first(results(&a).Reads)), nil
}

// StreamRead is XREAD. Its answer has an element for each of Streams, in their order, even without entries.
type StreamRead struct {
	Streams []proto.StreamPosition
	// Count limits the entries per stream, Total those of all streams, and Size the reply's bytes. 0 is no limit.
	Count, Total, Size uint64
}

func (r StreamRead) Pack() proto.Query {
	s := &proto.StreamQuery{Streams: r.Streams, Count: r.Count, Total: r.Total, Size: r.Size}
	return proto.Query{Kind: proto.QueryStreamRead, Stream: s}
}

func (StreamRead) Unpack(q proto.Query) (StreamRead, error) {
	s := arguments(&q)
	return StreamRead{Streams: s.Streams, Count: s.Count, Total: s.Total, Size: s.Size}, nil
}

func (StreamRead) PackAnswer(reads []proto.StreamRead) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Reads: reads}}
}

func (StreamRead) UnpackAnswer(a proto.Answer) ([]proto.StreamRead, error) {
	return results(&a).Reads, nil
}

// StreamRest loads the fields of a page of a proto.StreamRest. It also finds entries that have left their stream since
// their delivery, until a checkpoint deletes them and they become Deleted. It needs feature level 7.
type StreamRest struct {
	Key     string
	Entries []proto.StreamEntry
}

func (r StreamRest) Pack() proto.Query {
	s := &proto.StreamQuery{Entries: r.Entries}
	return proto.Query{Kind: proto.QueryStreamRest, Topic: r.Key, Stream: s}
}

func (StreamRest) Unpack(q proto.Query) (StreamRest, error) {
	s := arguments(&q)
	return StreamRest{Key: q.Topic, Entries: s.Entries}, nil
}

func (StreamRest) PackAnswer(entries []proto.StreamEntry) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Reads: []proto.StreamRead{{Entries: entries}}}}
}

func (StreamRest) UnpackAnswer(a proto.Answer) ([]proto.StreamEntry, error) {
	return orZero(first(results(&a).Reads)).Entries, nil
}

// StreamLen is XLEN.
type StreamLen struct{ Key string }

func (r StreamLen) Pack() proto.Query { return proto.Query{Kind: proto.QueryStreamLen, Topic: r.Key} }

func (StreamLen) Unpack(q proto.Query) (StreamLen, error) { return StreamLen{Key: q.Topic}, nil }

func (StreamLen) PackAnswer(n uint64) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Count: n}}
}

func (StreamLen) UnpackAnswer(a proto.Answer) (uint64, error) { return results(&a).Count, nil }

// StreamInfo is XINFO STREAM.
type StreamInfo struct {
	Key string
	// Full adds the groups and consumers, and up to Count entries and pending entries. 0 is no limit.
	Full  bool
	Count uint64
}

func (r StreamInfo) Pack() proto.Query {
	s := &proto.StreamQuery{Full: r.Full, Count: r.Count}
	return proto.Query{Kind: proto.QueryStreamInfo, Topic: r.Key, Stream: s}
}

func (StreamInfo) Unpack(q proto.Query) (StreamInfo, error) {
	s := arguments(&q)
	return StreamInfo{Key: q.Topic, Full: s.Full, Count: s.Count}, nil
}

func (StreamInfo) PackAnswer(info *proto.StreamInfo) proto.Answer {
	return proto.Answer{Stream: &proto.StreamAnswer{Info: info}}
}

func (StreamInfo) UnpackAnswer(a proto.Answer) (*proto.StreamInfo, error) {
	return results(&a).Info, nil
}

// These stand in for a missing part, and are only read.
var (
	noArguments proto.StreamQuery
	noResults   proto.StreamAnswer
)

// arguments returns the fields that only stream and key queries have.
func arguments(q *proto.Query) *proto.StreamQuery { return cmp.Or(q.Stream, &noArguments) }

// results returns the fields that only their answers have.
func results(a *proto.Answer) *proto.StreamAnswer { return cmp.Or(a.Stream, &noResults) }
