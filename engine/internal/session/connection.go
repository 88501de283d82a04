package session

import (
	"cmp"
	"container/list"
	"encoding/binary"
	"slices"

	"tercet.dev/tercet/engine/proto"
	"tercet.dev/tercet/internal/codec"
)

// connection is the record of one connection of a connector.
type connection struct {
	id    proto.ConnectionID
	epoch uint64
	// knownFrom is proto.Resumed.KnownFrom. results are in ascending order, and bytes is the sum of their sizes.
	knownFrom uint64
	results   []kept
	bytes     int
	// use is Connections.uses at the last use.
	use              uint64
	used             Now
	inAll, inKeeping *list.Element
}

// kept is the result of one or more commands.
type kept struct {
	proto.Span
	// upload holds a large result, to which encoded only refers.
	upload  uint64
	encoded []byte
}

// newKept keeps what a Session does.
func newKept(span proto.Span, r *proto.Result) kept {
	var o Outcome
	o.set(r)
	k := kept{Span: span, encoded: proto.AppendResult(make([]byte, 0, 32+len(o.value)), new(o.Result()))}
	if r.Wrapped() {
		k.upload = r.Upload
	}
	return k
}

// keptOverhead is about the memory of a result beside its bytes.
const keptOverhead = 128

func (k *kept) size() int { return keptOverhead + len(k.Earlier) + len(k.encoded) }

func (c *connection) find(number uint64) (int, bool) {
	return slices.BinarySearchFunc(c.results, number, func(k kept, n uint64) int { return cmp.Compare(k.Number, n) })
}

// end returns the number after the commands of the i-th result.
func (c *connection) end(i int) uint64 { return c.results[i].Number + c.results[i].Count }

// remove takes constant time for each result at the front, and keeps no large array for an idle connection.
func (c *connection) remove(from, to int) {
	switch {
	case from > 0 || cap(c.results) == 1:
		c.results = slices.Delete(c.results, from, to)
	case to == len(c.results):
		c.results = nil
	default:
		clear(c.results[:to])
		c.results = c.results[to:]
	}
}

// appendRow appends the record as a checkpoint stores it:
//
//	epoch | known from | use | index | cluster ms | (number | count | form u8 | earlier | upload | result)*
func (c *connection) appendRow(b []byte) []byte {
	for _, n := range [...]uint64{c.epoch, c.knownFrom, c.use, c.used.Index} {
		b = binary.AppendUvarint(b, n)
	}
	b = codec.AppendVarint(b, c.used.Time)
	for i := range c.results {
		k := &c.results[i]
		b = append(binary.AppendUvarint(binary.AppendUvarint(b, k.Number), k.Count), k.Form)
		b = codec.AppendBytes(binary.AppendUvarint(codec.AppendBytes(b, k.Earlier), k.upload), k.encoded)
	}
	return b
}

func readConnection(r *proto.Reader, id proto.ConnectionID) *connection {
	c := &connection{id: id, epoch: r.Uvarint(), knownFrom: r.Uvarint(), use: r.Uvarint(), used: Now{r.Uvarint(), r.Varint()}}
	for len(r.Rest) > 0 && !r.Failed {
		span := proto.Span{Number: r.Uvarint(), Count: r.Uvarint(), Form: r.Byte(), Earlier: slices.Clone(r.Bytes())}
		k := kept{Span: span, upload: r.Uvarint(), encoded: slices.Clone(r.Bytes())}
		c.results, c.bytes = append(c.results, k), c.bytes+k.size()
	}
	return c
}
