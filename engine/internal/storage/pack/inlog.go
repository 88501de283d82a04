package pack

import (
	"encoding/binary"
	"fmt"

	"github.com/cespare/xxhash/v2"

	"tercet.dev/tercet/internal/codec"
)

// Log is the write-ahead log; see engine.Log.
type Log interface {
	Link(index, have uint64, link string) (segment uint64, offset int64, err error)
	Recycle(name string) error
}

// Range is a part of an entry that holds consecutive records.
type Range struct{ From, To uint32 }

// Link stores a payload without copying it, by hard-linking the WAL segment that contains it until expiry. region is the part of log entry
// index that holds the records, starting at byte from. head is the payload's header, and ranges locates the records in region. If the
// segment cannot be linked, Link returns false and all later payloads are copied.
func (p *Set) Link(index uint64, region []byte, from uint32, head, ranges string, expiry int64) (at Location, ok bool) {
	if (p.tail == nil || p.linkedIndex != index) && !p.linkEntry(index) {
		return Location{}, false
	}
	k := p.tail
	at = Location{Pack: k.number, offset: p.linkedOffset + uint64(from), Length: uint32(len(region)), InLog: true, sum: xxhash.Sum64(region), head: head, ranges: ranges}
	k.size, k.expiry = max(k.size, at.offset+uint64(at.Length)), max(k.expiry, expiry)
	k.listed = 0 // rewrite the pack's row even if its size is unchanged: the WAL may have moved an entry to a lower offset
	return at, true
}

// linkEntry makes the segment of a log entry the tail pack, and notes where the entry is.
func (p *Set) linkEntry(index uint64) bool {
	next := p.last + 1
	segment, offset, err := p.o.Log.Link(index, p.segment, p.Path(next))
	if err != nil {
		p.copies = true
		p.o.Logger.Warn("cannot hard-link log segments: payloads will be written to disk twice", "error", err)
		return false
	}
	if segment != p.segment {
		p.segment, p.tail = segment, &pack{number: next, inLog: true}
		p.last, p.made, p.list[next] = next, true, p.tail
		if st, err := p.fs.Stat(p.Path(next)); err == nil { // on error, the used size stands in for the file size
			p.tail.room = uint64(st.Size())
		}
	}
	p.linkedIndex, p.linkedOffset = index, uint64(offset)
	return true
}

// Leaves reports whether a payload of this size should be linked from the WAL instead of copied.
func (p *Set) Leaves(bytes uint64) bool {
	return p.o.Log != nil && !p.copies && bytes >= p.o.InLogBytes
}

// leaveSegment forgets the current WAL segment, so that the next Link creates a new hard link.
func (p *Set) leaveSegment() { p.segment, p.tail = 0, nil }

// AppendRanges appends a run-length encoding of the byte ranges that hold records, as (count, gap before, length) triples. A single range,
// which covers the whole region, is encoded as nothing.
func AppendRanges(b []byte, ranges []Range) []byte {
	if len(ranges) == 1 {
		return b
	}
	at := ranges[0].From
	for i := 0; i < len(ranges); {
		gap, size, times := ranges[i].From-at, ranges[i].To-ranges[i].From, uint64(1)
		at = ranges[i].To
		for i++; i < len(ranges) && ranges[i].From-at == gap && ranges[i].To-ranges[i].From == size; i++ {
			at = ranges[i].To
			times++
		}
		for _, v := range []uint64{times, uint64(gap), uint64(size)} {
			b = binary.AppendUvarint(b, v)
		}
	}
	return b
}

// readLog reads a payload from a linked WAL segment and reassembles it in the format of a copied payload.
func (p *Set) readLog(at Location) ([]byte, error) {
	buf := make([]byte, len(at.head)+int(at.Length))
	n := copy(buf, at.head)
	if err := p.readAt(at, buf[n:]); err != nil {
		return nil, err
	}
	if xxhash.Sum64(buf[n:]) != at.sum {
		return nil, p.damaged(at, buf[n:])
	}
	if at.ranges == "" {
		return buf, nil
	}
	rest := buf[n:]
	r := codec.Reader{Rest: []byte(at.ranges)}
	for len(r.Rest) > 0 {
		times, gap, size := r.Uvarint(), r.Uvarint(), r.Uvarint()
		for ; times > 0; times-- {
			if size == 0 || gap > uint64(len(rest)) || size > uint64(len(rest))-gap {
				r.Fail()
				break
			}
			n += copy(buf[n:], rest[gap:gap+size])
			rest = rest[gap+size:]
		}
	}
	if r.Failed {
		return nil, fmt.Errorf("engine: range table of the payload at byte %d of %s: %w", at.offset, Name(at.Pack), codec.ErrMalformed)
	}
	if n < len(buf)/2 {
		return append([]byte(nil), buf[:n]...), nil // copy, so that a cache does not retain the larger buffer
	}
	return buf[:n], nil
}
