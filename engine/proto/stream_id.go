package proto

import (
	"cmp"
	"encoding/binary"
	"math"
)

// StreamIDMin and StreamIDMax are the lowest and highest stream IDs, written "-" and "+" in Valkey ranges.
var (
	StreamIDMin = StreamID{}
	StreamIDMax = StreamID{Ms: math.MaxUint64, Seq: math.MaxUint64}
)

// Compare orders IDs.
func (id StreamID) Compare(o StreamID) int {
	return cmp.Or(cmp.Compare(id.Ms, o.Ms), cmp.Compare(id.Seq, o.Seq))
}

// Less reports whether id comes before o.
func Less(id StreamID, o StreamID) bool { return id.Ms < o.Ms || id.Ms == o.Ms && id.Seq < o.Seq }

// Next returns the lowest ID above id. It returns false for StreamIDMax.
func (id StreamID) Next() (StreamID, bool) { return NextID(id), id != StreamIDMax }

// Prev returns the greatest ID below id. It returns false for 0-0.
func (id StreamID) Prev() (StreamID, bool) { return PrevID(id), id != StreamID{} }

// NextID returns the ID after id, or id itself if it is the maximum.
func NextID(id StreamID) StreamID {
	switch {
	case id.Seq != math.MaxUint64:
		return StreamID{Ms: id.Ms, Seq: id.Seq + 1}
	case id.Ms != math.MaxUint64:
		return StreamID{Ms: id.Ms + 1}
	}
	return id
}

// PrevID returns the highest ID below id, or id itself for 0-0.
func PrevID(id StreamID) StreamID {
	switch {
	case id.Seq != 0:
		return StreamID{Ms: id.Ms, Seq: id.Seq - 1}
	case id.Ms != 0:
		return StreamID{Ms: id.Ms - 1, Seq: math.MaxUint64}
	}
	return id
}

// IDsLeft reports whether at least n stream IDs exist above id.
func IDsLeft(id StreamID, n uint64) bool { return id.Ms < math.MaxUint64 || id.Seq <= math.MaxUint64-n }

// AppendStreamID appends the two numbers of a stream ID.
func AppendStreamID(b []byte, id StreamID) []byte {
	b = binary.AppendUvarint(b, id.Ms)
	return binary.AppendUvarint(b, id.Seq)
}

// StreamID reads what AppendStreamID wrote.
func (r *Reader) StreamID() StreamID { return StreamID{Ms: r.Uvarint(), Seq: r.Uvarint()} }
