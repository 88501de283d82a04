package pack

import (
	"encoding/binary"

	"tercet.dev/tercet/internal/codec"
)

// A Location says where a block's payload is stored. Length is 0 if the block has none: it only refers to delayed messages, or all its messages
// were dead when its pack was rewritten.
type Location struct {
	Pack, offset uint64
	Length       uint32
	// InLog is set if the bytes are part of an entry in a linked WAL segment. Then sum is their xxHash64, head is the payload header to
	// prepend, and ranges says which bytes are records; see AppendRanges.
	InLog        bool
	sum          uint64
	head, ranges string
}

// Append appends the encoded payload location.
func (at Location) Append(b []byte) []byte {
	if at.InLog {
		b = append(b, 0) // marks a payload in a linked WAL segment; pack numbers start at 1
	}
	b = binary.AppendUvarint(b, at.Pack)
	b = binary.AppendUvarint(b, at.offset)
	b = binary.AppendUvarint(b, uint64(at.Length))
	if at.InLog {
		b = binary.LittleEndian.AppendUint64(b, at.sum)
		b = codec.AppendBytes(b, at.head)
		b = codec.AppendBytes(b, at.ranges)
	}
	return b
}

// ReadLocation decodes what Location.Append wrote.
func ReadLocation(r *codec.Reader) Location {
	at := Location{Pack: r.Uvarint(), offset: r.Uvarint()}
	if at.Pack == 0 && at.offset != 0 {
		at.InLog, at.Pack, at.offset = true, at.offset, r.Uvarint()
	}
	at.Length = uint32(r.UpTo(1<<32 - 1))
	if at.InLog {
		at.sum, at.head, at.ranges = r.Uint64(), r.Text(), r.Text()
	}
	return at
}
