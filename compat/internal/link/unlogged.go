package link

import (
	"encoding/binary"
	"iter"

	"tercet.dev/tercet/compat/resp"
	"tercet.dev/tercet/internal/codec"
	"tercet.dev/tercet/internal/limits"
)

// unlogged has the replies that are on their way to the connector, and not in the log. Once a later write has been
// applied, their commands cannot run again, so that write carries them. The format is that of proto.Span.Earlier:
//
//	(number | length | reply)*
type unlogged []byte

func (u *unlogged) add(number uint64, reply []byte) {
	if len(*u)+len(reply) <= limits.EarlierRepliesBytesMax {
		*u = codec.AppendBytes(binary.AppendUvarint(*u, number), reply)
	}
}

// dropBelow drops the leading replies that the connector has.
func (u *unlogged) dropBelow(lowest uint64) {
	r := codec.Reader{Rest: *u}
	for len(r.Rest) > 0 && r.Uvarint() < lowest {
		r.Bytes()
		*u = r.Rest
	}
	if len(*u) == 0 {
		*u = nil
	}
}

func (u *unlogged) take() (earlier []byte) {
	earlier, *u = *u, nil
	return earlier
}

func (u *unlogged) putBack(earlier []byte) {
	if len(earlier) > 0 && len(earlier)+len(*u) <= limits.EarlierRepliesBytesMax {
		*u = append(earlier[:len(earlier):len(earlier)], *u...)
	}
}

func (u unlogged) all() iter.Seq2[uint64, []byte] {
	return func(yield func(uint64, []byte) bool) {
		for r := (codec.Reader{Rest: u}); len(r.Rest) > 0; {
			if number, reply := r.Uvarint(), r.Bytes(); r.Failed || !yield(number, reply) {
				return
			}
		}
	}
}

// Replies yields the whole replies at the start of b.
func Replies(b []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		var s resp.Scanner
		for {
			n, err := s.Reply(b)
			if n == 0 || err != nil || !yield(b[:n]) {
				return
			}
			b = b[n:]
		}
	}
}
